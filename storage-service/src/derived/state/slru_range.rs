//! The ranges of SLRU pages that are in use.

use std::ops::Range;

use types::{BLOCK_SIZE, SlruKind};
use wal::CheckpointState;

/// Size of a multixact's entry: the offset of its first member among the members, or 0 if there is none (`multixact.c`,
/// 15.18).
const OFFSET_BYTES: usize = 4;
/// `SLRU_PAGES_PER_SEGMENT`.
const PAGES_PER_FILE: u32 = 32;

/// Returns the number of entries on a page: transactions (two bits each), multixacts (four bytes), members (groups of
/// four in twenty bytes) or commit timestamps (ten bytes). See `clog.c`, `multixact.c` and `commit_ts.c`, 15.18.
const fn entries_per_page(kind: SlruKind) -> u32 {
    let page = BLOCK_SIZE as u32;
    match kind {
        SlruKind::Clog => page * 4,
        SlruKind::MultiXactOffset => page / OFFSET_BYTES as u32,
        SlruKind::MultiXactMember => page / 20 * 4,
        SlruKind::CommitTs => page / 10,
    }
}

/// The pages of an SLRU from `first` to `last`, both inclusive. The numbers wrap around.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageRange {
    pub kind: SlruKind,
    pub first: u32,
    pub last: u32,
}

impl PageRange {
    /// Returns the pages of the entries from `first` to `last`, both inclusive.
    fn of_entries(kind: SlruKind, first: u32, last: u32) -> PageRange {
        PageRange {
            kind,
            first: first / entries_per_page(kind),
            last: last / entries_per_page(kind),
        }
    }

    /// Returns the page numbers in order.
    pub fn pages(self) -> impl Iterator<Item = u32> {
        let highest = self.highest_page();
        let mut next = Some(self.first);
        std::iter::from_fn(move || {
            let page = next?;
            next = (page != self.last).then_some(if page == highest { 0 } else { page + 1 });
            Some(page)
        })
    }

    fn highest_page(self) -> u32 {
        u32::MAX / entries_per_page(self.kind)
    }

    /// Returns the parts of the range in its first and its last file, and the numbers of the files between them.
    pub fn split_off_inner_files(self) -> (Vec<PageRange>, Vec<u32>) {
        let (first_file, last_file) = (self.first / PAGES_PER_FILE, self.last / PAGES_PER_FILE);
        let inner: Vec<u32> = if self.first <= self.last {
            (first_file + 1..last_file).collect()
        } else {
            let highest_file = self.highest_page() / PAGES_PER_FILE;
            (first_file + 1..=highest_file).chain(0..last_file).collect()
        };
        if inner.is_empty() {
            return (vec![self], inner);
        }
        let last = self.highest_page().min((first_file + 1) * PAGES_PER_FILE - 1);
        let first = last_file * PAGES_PER_FILE;
        (
            vec![PageRange { last, ..self }, PageRange { first, ..self }],
            inner,
        )
    }
}

/// Returns the pages of transactions from the oldest that may be looked up to the next one.
pub fn clog(state: &CheckpointState) -> PageRange {
    let checkpoint = &state.checkpoint;
    PageRange::of_entries(
        SlruKind::Clog,
        checkpoint.oldest_xid,
        checkpoint.next_full_xid as u32,
    )
}

/// Returns the pages of multixacts from the oldest to the next one.
pub fn multixact_offsets(state: &CheckpointState) -> PageRange {
    let checkpoint = &state.checkpoint;
    PageRange::of_entries(
        SlruKind::MultiXactOffset,
        checkpoint.oldest_multi,
        checkpoint.next_multi,
    )
}

/// Returns the places of the multixacts' offsets, from the oldest multixact up to but not including the next one: page
/// numbers, and the range of bytes in each page.
///
/// The counter skips 0 when it wraps around. The entry of 0 has no offset, just like that of a multixact that was lost
/// in a crash.
pub fn offset_places(state: &CheckpointState) -> impl Iterator<Item = (u32, Range<usize>)> {
    let checkpoint = state.checkpoint;
    let range = multixact_offsets(state);
    let per_page = entries_per_page(SlruKind::MultiXactOffset);
    let byte_of = move |multi: u32| (multi % per_page) as usize * OFFSET_BYTES;
    range.pages().filter_map(move |page| {
        let begin = match page == range.first {
            true => byte_of(checkpoint.oldest_multi),
            false => 0,
        };
        let end = match page == range.last {
            true => byte_of(checkpoint.next_multi),
            false => BLOCK_SIZE,
        };
        (begin < end).then_some((page, begin..end))
    })
}

/// Returns the first known offset in a page's bytes, which are a range from [`offset_places`].
pub fn first_offset(offsets: &[u8]) -> Option<u32> {
    let (offsets, _) = offsets.as_chunks::<OFFSET_BYTES>();
    offsets
        .iter()
        .map(|offset| u32::from_le_bytes(*offset))
        .find(|offset| *offset != 0)
}

/// Returns the pages of members from the first one in use to the next one. `first_member` is `None` if no multixact has
/// any.
pub fn multixact_members(state: &CheckpointState, first_member: Option<u32>) -> PageRange {
    let next = state.checkpoint.next_multi_offset;
    PageRange::of_entries(SlruKind::MultiXactMember, first_member.unwrap_or(next), next)
}

/// Returns the pages of commit timestamps from the oldest transaction that has one to the next transaction, or `None`
/// if they are not tracked.
pub fn commit_timestamps(state: &CheckpointState) -> Option<PageRange> {
    let checkpoint = &state.checkpoint;
    (state.parameters.track_commit_timestamp && checkpoint.oldest_commit_ts_xid != 0).then(|| {
        PageRange::of_entries(
            SlruKind::CommitTs,
            checkpoint.oldest_commit_ts_xid,
            checkpoint.next_full_xid as u32,
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_wrap_around_with_their_counters() {
        let range = PageRange::of_entries(SlruKind::Clog, u32::MAX - 40_000, 70_000);
        let pages: Vec<u32> = range.pages().collect();
        assert_eq!(pages, [131_070, 131_071, 0, 1, 2]);
        let one = PageRange::of_entries(SlruKind::MultiXactMember, 1, 1635);
        assert_eq!(one.pages().collect::<Vec<_>>(), [0]);
    }

    #[test]
    fn each_page_is_in_an_outer_part_or_in_an_inner_file() {
        for kind in SlruKind::ALL {
            let count = u32::MAX / entries_per_page(kind) + 1;
            for first in (0..40).chain(count - 70..count) {
                for length in [0, 1, 31, 32, 33, 64, 65, 200] {
                    let last = (first + length) % count;
                    let range = PageRange { kind, first, last };
                    let (outer, inner) = range.split_off_inner_files();
                    let is_outer = |page: &u32| [first / 32, last / 32].contains(&(page / 32));
                    let sent = outer.into_iter().flat_map(PageRange::pages);
                    assert!(sent.eq(range.pages().filter(is_outer)), "{range:?}");
                    let omitted = inner.iter().flat_map(|file| file * 32..count.min(file * 32 + 32));
                    assert!(
                        omitted.eq(range.pages().filter(|page| !is_outer(page))),
                        "{range:?}"
                    );
                }
            }
        }
    }

    fn places_of_offsets(oldest_multi: u32, next_multi: u32) -> Vec<(u32, Range<usize>)> {
        let mut state = CheckpointState::default();
        state.checkpoint.oldest_multi = oldest_multi;
        state.checkpoint.next_multi = next_multi;
        offset_places(&state).collect()
    }

    #[test]
    fn offsets_are_looked_for_from_the_oldest_multixact_to_the_next_one() {
        assert_eq!(places_of_offsets(1, 1), []);
        assert_eq!(places_of_offsets(5, 9), [(0, 20..36)]);
        assert_eq!(places_of_offsets(2047, 2048), [(0, 8188..8192)]);
        assert_eq!(
            places_of_offsets(2047, 4097),
            [(0, 8188..8192), (1, 0..8192), (2, 0..4)]
        );
        let last_page = u32::MAX / 2048;
        assert_eq!(
            places_of_offsets(u32::MAX, 2),
            [(last_page, 8188..8192), (0, 0..8)]
        );
    }

    #[test]
    fn multixacts_that_were_lost_in_a_crash_have_no_offset() {
        let offsets: Vec<u8> = [0_u32, 0, 1700, 1702]
            .iter()
            .flat_map(|word| word.to_le_bytes())
            .collect();
        assert_eq!(first_offset(&offsets), Some(1700));
        assert_eq!(first_offset(&offsets[..8]), None);
    }

    #[test]
    fn the_page_of_the_next_transaction_is_there_before_it_is_used() {
        let mut state = CheckpointState::default();
        state.checkpoint.oldest_xid = 3;
        state.checkpoint.next_full_xid = 7 << 32 | 32_768;
        assert_eq!(clog(&state).pages().collect::<Vec<_>>(), [0, 1]);
        assert_eq!(commit_timestamps(&state), None);
    }
}
