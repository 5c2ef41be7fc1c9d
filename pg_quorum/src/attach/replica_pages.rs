//! The pages that a replica has in shared buffers become its local page cache when it takes over.
//!
//! The postmaster copies them in the crash restart, when all other processes have ended: nothing changes under it, and it
//! needs no lock. The attach inherits the copies and writes them to the new relation files. There they are *kept*, as after a
//! crash (`crate::cache`, module `kept`), with the end P of the last record that redo has finished in place of the checkpoint.
//! So a page counts only after a segment has confirmed that no record above P has changed it. That is enough:
//!
//! 1. A valid buffer has every change up to P ([`crate::shared::Replay`]).
//! 2. A replica sees only durable log. So the record that redo had begun is in the new epoch's log, and its pages count as
//!    changed, however far redo has come with them. Hint bits reflect only durable commits.
//! 3. A truncation, a drop or a copy of a database above P counts as a change, too, so a reused file has no old page.
//! 4. Only main forks of logged relations are kept. A replica has no free space maps. Visibility maps are small, and change
//!    without a new LSN.
//!
//! Nothing is written before the attach has built the directory, and the copies serve one attempt. No writer runs meanwhile, so
//! `pg_quorum.takeover_cache_time` limits the work, and the most used pages come first.

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use client::Attachment;
use pgdata::{BLOCKS_PER_FILE, Built, Failure, Layout, Result};
use types::{BLOCK_SIZE, Lsn, RelFork};

use super::report::Reporter;
use crate::cache::{ChunkKey, Crash, Kept, Stamp};
use crate::pg::disks::{Device, Disk};
use crate::pg::left_buffers::{LeftBuffers, LeftPage, MAX_USAGE};
use crate::pg::{clock, presence_file};
use crate::{settings, shared};

/// The parts of the time after which to stop looking at buffers, and to stop copying them. The rest is for writing.
const RANKING_DIVISOR: u32 = 6;
const COPYING_DIVISOR: u32 = 2;
/// How many buffers to look at between two readings of the clock.
const BUFFERS_PER_STEP: usize = 4096;
/// The part of a disk's room to fill at most. The server has yet to start.
const ROOM_DIVISOR: u64 = 2;
/// The part of `pg_quorum.cache_size` to leave free, so that the first fetches do not push kept pages out.
const SPARE_DIVISOR: u64 = 4;
/// The most pages to copy: 512 MB. The copies are made while the old shared buffers still take their memory.
const MAX_PAGES: u64 = (512 << 20) / BLOCK_SIZE as u64;

thread_local! {
    static SAVED: Cell<Option<ReplicaPages>> = const { Cell::new(None) };
}

/// Copies of a replica's buffers.
pub struct ReplicaPages {
    volume: String,
    /// The end of the last record that redo has finished.
    replayed: Lsn,
    /// The most used ones first.
    pages: Vec<LeftPage>,
    time_left: Duration,
}

/// Copies the buffers if this restart is a replica's takeover. Called in the postmaster.
pub fn save(buffers: &LeftBuffers) {
    let (state, time) = (shared::state(), settings::takeover_cache_time());
    if !state.is_replica() || !shared::is_takeover_ordered() || time.is_zero() {
        return;
    }
    let began = Instant::now();
    let most_pages = settings::cache_size_pages().map_or(u64::MAX, |limit| limit - limit / SPARE_DIVISOR);
    let mut pages = Vec::new();
    for index in most_used_first(buffers, began + time / RANKING_DIVISOR) {
        if pages.len() as u64 >= most_pages.min(MAX_PAGES) || began.elapsed() >= time / COPYING_DIVISOR {
            break;
        }
        let Ok(()) = pages.try_reserve(1) else { break };
        pages.extend(buffers.copy(index));
    }
    pages.shrink_to_fit();
    SAVED.set(Some(ReplicaPages {
        volume: state.volume.get(),
        replayed: state.vdl(),
        pages,
        time_left: time.saturating_sub(began.elapsed()),
    }));
}

/// Returns the buffers with pages, of those that can be looked at before the deadline.
fn most_used_first(buffers: &LeftBuffers, deadline: Instant) -> impl Iterator<Item = usize> {
    let mut by_usage: [Vec<usize>; MAX_USAGE + 1] = Default::default();
    for index in 0..buffers.count() {
        if index.is_multiple_of(BUFFERS_PER_STEP) && Instant::now() >= deadline {
            break;
        }
        if let Some(usage) = buffers.usage(index) {
            by_usage[usage].push(index);
        }
    }
    by_usage.into_iter().rev().flatten()
}

/// Takes this process's copies. Must be called on the main thread.
pub fn take() -> Option<ReplicaPages> {
    SAVED.take()
}

impl ReplicaPages {
    /// Writes pages to the relation files, which must have none yet, as far as time and room allow.
    ///
    /// # Errors
    /// The presence table could not be rebuilt.
    pub fn keep(
        &self,
        layout: &Layout,
        built: &Built,
        attachment: &Attachment,
        reporter: &Reporter,
    ) -> Result<Kept> {
        let (redo, end) = (self.replayed, attachment.start_lsn());
        if self.volume != attachment.volume.to_string() || redo > end {
            return Ok(Kept::default());
        }
        let lengths: HashMap<RelFork, u32> = built.paged_forks.iter().copied().collect();
        if let Err(error) = self.write(layout, &lengths) {
            reporter.log(format!("not all of the replica's pages are kept: {error}"));
        }
        presence_file::table()
            .keep_after_crash(Crash { redo, end }, |fork| lengths.get(&fork).copied())
            .map_err(|full| Failure::new(full.to_string()))
    }

    fn write(&self, layout: &Layout, lengths: &HashMap<RelFork, u32>) -> io::Result<()> {
        let deadline = Instant::now() + self.time_left;
        let exists = |page: &&LeftPage| lengths.get(&page.fork).is_some_and(|blocks| page.block < *blocks);
        let mut pages: Vec<&LeftPage> = self.pages.iter().filter(exists).collect();
        pages.sort_unstable_by_key(|page| (Reverse(page.usage), page.fork, page.block));
        let file_of = |page: &LeftPage| (page.fork, page.block / BLOCKS_PER_FILE);
        let (now, mut touched) = (clock::tick(), HashSet::new());
        let mut rooms: HashMap<Device, u64> = HashMap::new();
        for pages in pages.chunk_by(|one, next| file_of(one) == file_of(next)) {
            let (fork, number) = file_of(pages[0]);
            let path = layout.relation_file(fork, number);
            let (file, disk) = (OpenOptions::new().write(true).open(&path)?, Disk::of(&path)?);
            let room = rooms
                .entry(disk.device)
                .or_insert_with(|| disk.room_pages() / ROOM_DIVISOR);
            for page in pages {
                if Instant::now() >= deadline {
                    return Ok(());
                }
                if *room == 0 {
                    break;
                }
                *room -= 1;
                let held = presence_file::table().hold(ChunkKey::of(fork, page.block));
                let held = held.map_err(|full| io::Error::other(full.to_string()))?;
                file.write_all_at(
                    &page.content,
                    u64::from(page.block % BLOCKS_PER_FILE) * BLOCK_SIZE as u64,
                )?;
                held.set_present(page.block);
                held.set_stamp(page.block, Stamp::of_page(fork.fork, &page.content));
                // A chunk gets its age from its most used page, so that the others are evicted first.
                if touched.insert((fork, held.key().chunk)) {
                    held.touch(now.before(Duration::from_secs((MAX_USAGE - page.usage) as u64)));
                }
            }
        }
        Ok(())
    }
}
