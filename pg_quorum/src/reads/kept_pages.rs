//! Pages that a crash has left in the md files. Storage is asked which pages of a chunk are good when one of them is
//! read.

use std::time::Instant;

use types::RelFork;

use super::read_ahead;
use crate::cache::{BLOCKS_PER_CHUNK, ChunkHold};
use crate::link;
use crate::local::presence_file::table;
use crate::pg::session::interrupts;
use crate::pg::session::wait_event::WaitEvent;
use crate::shared::{self, FetchError, Ticket};

const _: () = assert!(BLOCKS_PER_CHUNK == u128::BITS, "one request covers one chunk");

/// What becomes of a chunk's kept blocks.
enum Verdict {
    /// Those whose bits are set become present, the others absent.
    Keep(u128),
    ForgetAll,
    ForgetOne,
}

/// Makes those of a chunk's kept blocks present that the log has not changed, and the others absent. Until the check for
/// lost writes has passed, only makes `block` absent, or all of them for a scan, which fetches many at a time.
///
/// Releases the hold. The chunk may have changed by the time this returns, so the caller must look at it again.
pub fn settle(held: ChunkHold, block: u32) -> Result<(), FetchError> {
    // This is read first, because the write-out may make the chunk void.
    let is_write_out_due = table().is_write_out_due();
    let (key, since) = (held.key(), held.kept_since());
    let seen = held.leave();
    let verdict = match since {
        Some(since) if !is_write_out_due => {
            let _waiting = WaitEvent::DataFileRead.begin();
            Verdict::Keep(ask(key.fork, key.chunk * BLOCKS_PER_CHUNK, since)?)
        }
        Some(_) if !read_ahead::is_scan(key.fork, block) => Verdict::ForgetOne,
        _ => Verdict::ForgetAll,
    };
    if let Some(held) = table().hold_for_install(seen) {
        let settled = match verdict {
            Verdict::Keep(unchanged) => held.settle_kept(unchanged),
            Verdict::ForgetAll => held.settle_kept(0),
            Verdict::ForgetOne => held.forget_kept(block),
        };
        let counters = &shared::state().counters;
        shared::add(&counters.kept_good, u64::from(settled.good));
        shared::add(&counters.kept_gone, u64::from(settled.gone));
    }
    Ok(())
}

/// Asks which of a chunk's blocks no record has changed since `since`. The log that is searched reaches the end of what
/// the crash has left, because every read is at or above the floor, where this server's epoch begins.
fn ask(fork: RelFork, first_block: u32, since: types::Lsn) -> Result<u128, FetchError> {
    let counters = &shared::state().counters;
    let lsn = shared::state().read_floor();
    let started = Instant::now();
    let asked = match Ticket::ask_unchanged(fork, first_block, since, lsn, &interrupts::may_leave) {
        Err(FetchError::LinkGone) => link::ask_unchanged_without_worker(fork, first_block, since, lsn),
        outcome => outcome,
    };
    if asked.is_err() {
        shared::add(&counters.page_errors, 1);
    } else {
        counters.page_wait.record(started.elapsed());
    }
    asked
}
