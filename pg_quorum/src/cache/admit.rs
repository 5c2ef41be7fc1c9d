//! The choice of which fetched pages to keep once the cache is full.
//!
//! Dropping a chunk is expensive: it gives up pages that took a hundred misses to bring in, most of which will be
//! fetched again, and the file system frees its blocks extent by extent. While everything in the cache is in use,
//! exchanging one page for another gains nothing on average. So only one in [`KEPT_ONE_IN`] fetched pages is kept then,
//! whatever it is. A page that is read often soon gets in all the same, a page that is read once hardly ever does, and
//! there are only an eighth as many drops. (The literature calls this probabilistic admission, or q-LRU; the lower the
//! probability, the closer it comes to keeping the pages that are read most often.)

use super::BLOCKS_PER_CHUNK;
use super::evict::oldest;
use super::table::ChunkTable;
use super::tablespaces::TablespaceSet;
use crate::os::clock::Tick;

/// When the cache is full of chunks in use, one in this many misses has its page kept. A power of two.
const KEPT_ONE_IN: u32 = 8;
/// How long a chunk must not have been touched to count as no longer in use. New pages take its place immediately.
const IN_USE_FOR: u32 = 5 * Tick::PER_SECOND;
/// How close to its limit the cache counts as full: within a few chunks' pages, and within the limit divided by
/// `FULL_WITHIN_DIVISOR`.
const FULL_WITHIN: u64 = 4 * BLOCKS_PER_CHUNK as u64;
const FULL_WITHIN_DIVISOR: u64 = 16;

/// Whether to keep a page of tablespace `spc` that was fetched for a lookup: there is room, or something that is no
/// longer in use can make way for it, or it is this miss's turn. `limit` is the cache's own limit; each disk has
/// another.
pub fn is_worth_keeping(table: ChunkTable, spc: u32, limit: u64, now: Tick) -> bool {
    let is_full = |(cached, limit): (u64, u64)| {
        let margin = FULL_WITHIN.min(limit / FULL_WITHIN_DIVISOR);
        cached.saturating_add(margin) >= limit
    };
    let where_full = if is_full((table.cached_pages(), limit)) {
        TablespaceSet::ALL
    } else if is_full(table.filling(spc)) {
        table.tablespace(spc)
    } else {
        return true;
    };
    is_its_turn(table.count_miss_when_full())
        || oldest(table, where_full, now).is_some_and(|oldest| now.since(oldest.touched) >= IN_USE_FOR)
}

/// Steps of the golden ratio do not fall into phase with a workload whose misses alternate between several places.
fn is_its_turn(miss: u32) -> bool {
    const GOLDEN_STEP: u32 = 0x9E37_79B9;
    const _: () = assert!(KEPT_ONE_IN.is_power_of_two());
    miss.wrapping_mul(GOLDEN_STEP) >> (u32::BITS - KEPT_ONE_IN.ilog2()) == 0
}

#[cfg(test)]
mod tests {
    use super::super::ChunkKey;
    use super::super::table::tests::{fork, table};
    use super::*;

    const NOW: Tick = Tick(10_000);

    /// A table of two pages, touched at `touched`.
    fn in_use(touched: Tick) -> ChunkTable {
        let table = table(16, 100);
        for rel in [1, 2] {
            let held = table.hold(ChunkKey::of(fork(rel), 7)).unwrap();
            held.set_present(7);
            held.touch(touched);
        }
        table
    }

    #[test]
    fn everything_is_kept_while_there_is_room() {
        let table = in_use(NOW);
        assert!((0..100).all(|_| is_worth_keeping(table, 1663, 3, NOW)));
    }

    #[test]
    fn one_in_a_few_is_kept_when_the_cache_is_full_of_what_is_in_use() {
        let table = in_use(NOW);
        let kept = |misses: u32| {
            (0..misses)
                .filter(|_| is_worth_keeping(table, 1663, 2, NOW))
                .count()
        };
        let kept = kept(8000);
        assert!((990..1010).contains(&kept), "{kept} of 8000");
    }

    /// Every lookup misses a page of the index and one of the table.
    #[test]
    fn turns_do_not_fall_into_step_with_what_is_missed_in_turn() {
        for period in 2..=16 {
            for place in 0..period {
                let kept = (0..8000)
                    .filter(|miss| is_its_turn(miss * period + place))
                    .count();
                assert!(
                    (900..1100).contains(&kept),
                    "{kept} of 8000 at {place} of {period}"
                );
            }
        }
    }

    #[test]
    fn what_is_not_in_use_any_more_makes_room_at_once() {
        let table = in_use(Tick(NOW.0 - IN_USE_FOR));
        assert!((0..100).all(|_| is_worth_keeping(table, 1663, 2, NOW)));
    }
}
