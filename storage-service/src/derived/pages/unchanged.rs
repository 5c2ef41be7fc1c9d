//! Finds pages that have not changed since an LSN, for a compute that has kept pages from before.
//!
//! The answer errs on one side only. A page is unchanged if its newest version is known and ends at or below the LSN,
//! and no later reset hides that version. A page about which nothing is known may have had any content before it was
//! truncated away.

use types::{Lsn, PageKey, RelFork};

use crate::derived::background::cleanup::fork_pages;
use crate::derived::engine::Engine;
use crate::derived::error::DerivedError;
use crate::derived::state::meta_key::MetaRange;
use crate::derived::store::Space;

/// Number of blocks in one answer, with one bit each.
pub const BLOCKS: u32 = u128::BITS;

/// The in-memory state of a page.
struct InMemory {
    /// End of the last record that changes the page.
    last_change: Option<Lsn>,
    hidden_below: Lsn,
}

/// Returns which blocks, of at most [`BLOCKS`] from `first_block` on, have not been changed by any record that ends
/// above `since`: bit `n` for block `first_block + n`. This covers all of the indexed log, which must have reached
/// `at`.
///
/// # Errors
/// `at` is not indexed, or the store fails.
pub fn unchanged(
    engine: &Engine,
    fork: RelFork,
    first_block: u32,
    since: Lsn,
    at: Lsn,
) -> Result<u128, DerivedError> {
    let end_block = first_block.saturating_add(BLOCKS);
    let (in_memory, view) = {
        let state = engine.state.read();
        if at > state.indexed {
            return Err(engine.not_indexed(at, state.indexed));
        }
        engine.check_share(
            &state,
            &[PageKey::Relation {
                rel: fork,
                block: first_block,
            }],
        )?;
        // The range may reach into the stripe of another share.
        let share = engine.share();
        let look = |block| {
            let key = PageKey::Relation { rel: fork, block };
            InMemory {
                last_change: state.index.last_change(&key),
                hidden_below: match share.holds(&key) {
                    true => state.resets.hidden_page(&key, state.indexed),
                    false => Lsn::MAX,
                },
            }
        };
        let in_memory: Vec<InMemory> = (first_block..end_block).map(look).collect();
        (in_memory, engine.store.view())
    };
    let mut newest: Vec<Option<Lsn>> = in_memory.iter().map(|page| page.last_change).collect();
    let range = range(fork, first_block, end_block);
    for version in view.versions(Space::Pages, &range.from, &range.to) {
        let version = version?;
        let key = version.key[..].try_into().ok().and_then(PageKey::from_bytes);
        let Some(PageKey::Relation { block, .. }) = key else {
            return Err(DerivedError::Damaged("the key of a page".to_owned()));
        };
        let newest = &mut newest[(block - first_block) as usize];
        *newest = (*newest).max(Some(version.lsn));
    }
    let is_unchanged = |(page, newest): (&InMemory, Option<Lsn>)| {
        newest.is_some_and(|newest| page.hidden_below <= newest && newest <= since)
    };
    let bits = in_memory.iter().zip(newest).map(is_unchanged);
    Ok((0..).zip(bits).fold(0, |all, (number, is_unchanged)| {
        all | u128::from(is_unchanged) << number
    }))
}

/// Returns the range of the blocks' stored keys.
fn range(fork: RelFork, first_block: u32, end_block: u32) -> MetaRange {
    MetaRange {
        from: fork_pages(fork, first_block).from,
        to: fork_pages(fork, end_block).from,
    }
}
