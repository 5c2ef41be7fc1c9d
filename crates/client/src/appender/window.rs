//! The newest batches, kept for the streams that have not sent them yet.
//!
//! ```text
//!          start                          end
//!  source ───┤ batch │ batch │ … │ batch ├──▶ append
//! ```
//!
//! The window is small, and a stream that falls out of it reads from the [`super::WalSource`]. A batch stays until all
//! segments have it, or as many bytes as the window holds have been appended after it. So a record of hundreds of megabytes is
//! in memory once, not once for each stream.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use types::Lsn;

use super::WalBatch;

/// Where to get a stream's next batch.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Next {
    /// Everything that was appended has been sent.
    Nothing,
    Batch(WalBatch),
    /// To be read from the source, up to `until` at most. The window has the rest.
    Source {
        until: Lsn,
    },
}

#[derive(Debug)]
pub(super) struct Window {
    batches: VecDeque<WalBatch>,
    end: Lsn,
    bytes: usize,
    limit_bytes: usize,
}

impl Window {
    pub fn new(end: Lsn, limit_bytes: usize) -> Window {
        Window {
            batches: VecDeque::new(),
            end,
            bytes: 0,
            limit_bytes,
        }
    }

    /// End of everything that was appended.
    pub fn end(&self) -> Lsn {
        self.end
    }

    /// Adds a batch at the end.
    ///
    /// # Panics
    /// If the batch does not follow the previous one, because a hole would be acknowledged as durable.
    pub fn push(&mut self, batch: WalBatch) {
        assert!(
            batch.previous_end == self.end && batch.end > batch.previous_end,
            "a batch from {} to {} does not follow {}",
            batch.previous_end,
            batch.end,
            self.end
        );
        self.end = batch.end;
        self.bytes += batch.records.len();
        self.batches.push_back(batch);
        while let Some(oldest) = self.batches.front()
            && self.bytes - oldest.records.len() >= self.limit_bytes
        {
            self.bytes -= oldest.records.len();
            self.batches.pop_front();
        }
    }

    /// Removes the batches that end at or before `scl`, so that the next ones reuse their memory while it is in the processor's cache.
    pub fn release(&mut self, scl: Lsn) {
        while let Some(batch) = self.batches.pop_front_if(|batch| batch.end <= scl) {
            self.bytes -= batch.records.len();
        }
    }

    /// Returns what follows `after`, as one batch of at most `max_bytes` unless a single batch is larger.
    pub fn next(&self, after: Lsn, max_bytes: usize) -> Next {
        if after >= self.end {
            return Next::Nothing;
        }
        let first = self.batches.partition_point(|batch| batch.previous_end < after);
        match self.batches.get(first) {
            Some(batch) if batch.previous_end == after => {}
            // `after` is before the window or inside a batch. Read from the source up to the next start of a batch.
            Some(batch) => {
                return Next::Source {
                    until: batch.previous_end,
                };
            }
            None => return Next::Source { until: self.end },
        }
        let mut bytes = 0;
        let count = self
            .batches
            .range(first..)
            .take_while(|batch| {
                bytes += batch.records.len();
                bytes <= max_bytes
            })
            .count()
            .max(1);
        Next::Batch(join(self.batches.range(first..first + count)))
    }
}

/// Joins adjacent batches into one. A single batch is not copied.
fn join<'a>(batches: impl ExactSizeIterator<Item = &'a WalBatch> + Clone) -> WalBatch {
    let mut rest = batches.clone();
    let first = rest.next().expect("at least one batch");
    let Some(last) = rest.clone().last() else {
        return first.clone();
    };
    let mut records = BytesMut::with_capacity(batches.clone().map(|batch| batch.records.len()).sum());
    let mut gaps = Vec::new();
    for batch in batches {
        records.extend_from_slice(&batch.records);
        gaps.extend_from_slice(&batch.gaps);
    }
    WalBatch {
        previous_end: first.previous_end,
        end: last.end,
        records: Bytes::from(records),
        gaps,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(from: u64, to: u64) -> WalBatch {
        WalBatch {
            previous_end: Lsn(from),
            end: Lsn(to),
            records: Bytes::from(vec![u8::try_from(from % 251).unwrap(); (to - from) as usize]),
            gaps: Vec::new(),
        }
    }

    fn window(limit: usize, seams: &[u64]) -> Window {
        let mut window = Window::new(Lsn(seams[0]), limit);
        for pair in seams.windows(2) {
            window.push(batch(pair[0], pair[1]));
        }
        window
    }

    #[test]
    fn waiting_batches_go_out_as_one() {
        let window = window(1000, &[100, 120, 150, 400]);
        assert_eq!(window.next(Lsn(400), 64), Next::Nothing);
        let Next::Batch(two) = window.next(Lsn(100), 64) else {
            panic!("no batch")
        };
        assert_eq!(
            (two.previous_end, two.end, two.records.len()),
            (Lsn(100), Lsn(150), 50)
        );
        let Next::Batch(large) = window.next(Lsn(150), 64) else {
            panic!("no batch")
        };
        assert_eq!((large.end, large.records.len()), (Lsn(400), 250));
    }

    #[test]
    fn what_fell_out_of_the_window_is_read_from_the_source_up_to_a_seam() {
        let window = window(80, &[100, 160, 200, 240]);
        assert_eq!(window.next(Lsn(100), 64), Next::Source { until: Lsn(160) });
        assert_eq!(window.next(Lsn(170), 64), Next::Source { until: Lsn(200) });
        assert_eq!(window.next(Lsn(210), 64), Next::Source { until: Lsn(240) });
        assert!(matches!(window.next(Lsn(160), 64), Next::Batch(_)));
    }

    #[test]
    fn a_batch_larger_than_the_window_stays_until_the_window_is_full_without_it() {
        let window_to = |end| window(50, &[100, 1000, end]);
        assert!(matches!(window_to(1049).next(Lsn(100), 64), Next::Batch(_)));
        assert!(matches!(window_to(1050).next(Lsn(100), 64), Next::Source { .. }));
    }

    #[test]
    fn only_batches_that_all_segments_have_are_released() {
        let mut window = window(1000, &[100, 160, 200, 240]);
        window.release(Lsn(199));
        assert_eq!(window.next(Lsn(100), 64), Next::Source { until: Lsn(160) });
        assert!(matches!(window.next(Lsn(160), 64), Next::Batch(_)));
        assert_eq!(window.bytes, 80);
    }

    #[test]
    #[should_panic(expected = "does not follow")]
    fn a_hole_stops_the_writer() {
        window(100, &[100, 200]).push(batch(208, 300));
    }
}
