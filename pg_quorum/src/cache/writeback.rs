//! The choice of which written pages to send to the disk early.
//!
//! Left to itself, the kernel writes half a minute of dirty pages at once, and whatever else uses that disk waits: reads from
//! the cache, and the logs of nodes on the same machine. PostgreSQL avoids that by asking for write-back in small pieces
//! (`bgwriter_flush_after`, `checkpoint_flush_after`). No session waits for a sync of the cache, so it follows only while that is cheap.

use crate::os::clock::Tick;

/// Most pages of one process in [`PERIOD`]: 20 MB/s. A checkpoint that somebody waits for writes many more, and would
/// otherwise be as slow as the disk.
const MOST_PAGES: u32 = 256;
const PERIOD: u32 = Tick::PER_SECOND / 10;
/// How long to leave pages to the kernel after the cache has dropped some. Blocks that were never written are freed much faster.
const PAUSE_AFTER_DROP: u32 = 60 * Tick::PER_SECOND;

/// What one process has written back lately.
#[derive(Debug, Default)]
pub struct WritebackPace {
    /// When the present period began, and its pages.
    period: Option<(Tick, u32)>,
}

impl WritebackPace {
    /// Returns how many of `pages` to write back now. `last_drop` is when the cache last dropped pages.
    pub fn admit(&mut self, pages: u32, last_drop: Option<Tick>, now: Tick) -> u32 {
        if last_drop.is_some_and(|at| now.since(at) < PAUSE_AFTER_DROP) {
            return 0;
        }
        self.period.take_if(|(began, _)| now.since(*began) >= PERIOD);
        let (_, written) = self.period.get_or_insert((now, 0));
        let admitted = pages.min(MOST_PAGES - *written);
        *written += admitted;
        admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_writes_fast_leaves_the_rest_to_the_kernel() {
        let mut pace = WritebackPace::default();
        assert_eq!(pace.admit(MOST_PAGES - 1, None, Tick(5)), MOST_PAGES - 1);
        assert_eq!(pace.admit(8, None, Tick(6)), 1);
        assert_eq!(pace.admit(8, None, Tick(4 + PERIOD)), 0);
        assert_eq!(pace.admit(8, None, Tick(5 + PERIOD)), 8);
    }

    #[test]
    fn nothing_is_written_back_while_the_cache_drops_pages() {
        let mut pace = WritebackPace::default();
        assert_eq!(pace.admit(8, Some(Tick(100)), Tick(99 + PAUSE_AFTER_DROP)), 0);
        assert_eq!(pace.admit(8, Some(Tick(100)), Tick(100 + PAUSE_AFTER_DROP)), 8);
    }
}
