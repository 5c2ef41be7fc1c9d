//! A replica keeps its pages when it takes over.
//!
//! Its files stay in place, and those of tablespaces move to their recorded locations. Their pages are *kept*, as after a
//! crash (`crate::cache`, module `kept`), with the end P of the last record that redo has finished in place of the checkpoint.
//!
//! The pages that change most often are outdated in the files, and current only in shared buffers. So the postmaster copies
//! the buffers that the files lack. It does so in the crash restart, when all other processes have ended: nothing changes
//! under it, and it needs no lock. The attach inherits the copies and writes them to the files, where they are kept as well.
//!
//! A kept page counts only after a segment has confirmed that no record above P has changed it. That is enough:
//!
//! 1. A valid buffer has every change up to P ([`crate::shared::Replay`]). So has a page in a file, unless it is outdated or
//!    a process held its chunk ([`crate::reads::replica_files`]). Such pages never count.
//! 2. A replica replays only the volume's durable log ([`crate::link::log_check`]).
//!    So the record that redo had begun is in the new epoch's log, and its pages count as
//!    changed, however far redo has come with them. Hint bits reflect only durable commits.
//! 3. A truncation, a drop or a copy of a database above P counts as a change, too, so a reused file has no old page.
//! 4. Only main forks of logged relations are kept. A replica has no free space maps. Visibility maps are small, and change
//!    without a new LSN.
//!
//! Nothing is written before the attach has built the directory, and the copies serve one attempt. No writer runs meanwhile, so
//! `pg_quorum.takeover_cache_time` limits the copying, and the most used pages come first.

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use client::Attachment;
use pgdata::{BLOCKS_PER_FILE, Built, Layout};
use types::{BLOCK_SIZE, Lsn, RelFork};

use super::report::Reporter;
use super::warm;
use crate::cache::{ChunkKey, Stamp};
use crate::local::{cache_files, presence_file};
use crate::os::clock;
use crate::os::disk::{Device, Disk};
use crate::pg::storage::left_buffers::{LeftBuffers, LeftPage, MAX_USAGE};
use crate::{settings, shared};

/// The parts of the time after which to stop looking at buffers, and to stop copying them. The rest is for writing.
const RANKING_DIVISOR: u32 = 6;
const COPYING_DIVISOR: u32 = 2;
/// How many buffers to look at between two readings of the clock.
const BUFFERS_PER_STEP: usize = 4096;
/// The part of a disk's room to fill at most. The server has yet to start.
const ROOM_DIVISOR: u64 = 2;
/// The part of `pg_quorum.cache_size` that the copies leave free, so that the first fetches do not push them out.
const SPARE_DIVISOR: u64 = 4;
/// The most pages to copy: 512 MB. The copies are made while the old shared buffers still take their memory.
const MAX_PAGES: u64 = (512 << 20) / BLOCK_SIZE as u64;

thread_local! {
    static SAVED: Cell<Option<ReplicaPages>> = const { Cell::new(None) };
}

/// The pages that a replica has left.
pub struct ReplicaPages {
    volume: String,
    /// The end of the last record that redo has finished.
    pub replayed: Lsn,
    /// Whether the files can be trusted.
    pub are_files_whole: bool,
    /// Copies of buffers, the most used ones first.
    pages: Vec<LeftPage>,
    time_left: Duration,
}

/// Notes the position and copies buffers if this restart is a replica's takeover. Called in the postmaster.
pub fn save(buffers: &LeftBuffers) {
    let (state, time) = (shared::state(), settings::takeover_cache_time());
    if !state.is_replica() || !shared::is_takeover_ordered() {
        return;
    }
    let are_files_whole = warm::is_replica_whole(cache_files::layout());
    let stays_in_file = |(fork, block): (RelFork, u32)| {
        are_files_whole && presence_file::table().is_left_current(fork, block)
    };
    let began = Instant::now();
    let most_pages = settings::cache_size_pages().map_or(u64::MAX, |limit| limit - limit / SPARE_DIVISOR);
    let mut pages = Vec::new();
    for index in most_used_first(buffers, began + time / RANKING_DIVISOR) {
        if pages.len() as u64 >= most_pages.min(MAX_PAGES) || began.elapsed() >= time / COPYING_DIVISOR {
            break;
        }
        if stays_in_file(buffers.address(index)) {
            continue;
        }
        let Ok(()) = pages.try_reserve(1) else { break };
        pages.extend(buffers.copy(index));
    }
    pages.shrink_to_fit();
    SAVED.set(Some(ReplicaPages {
        volume: state.volume.get(),
        replayed: state.vdl(),
        are_files_whole,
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
    /// Whether the attachment's log contains everything that the replica has replayed.
    pub fn is_continued_by(&self, attachment: &Attachment) -> bool {
        self.volume == attachment.volume.to_string() && self.replayed <= attachment.start_lsn()
    }

    /// Writes the copies to the relation files, as far as time and room allow. Returns how many of them are kept.
    pub fn keep_copies(&self, layout: &Layout, built: &Built, reporter: &Reporter) -> u64 {
        let lengths: HashMap<RelFork, u32> = built.paged_forks.iter().copied().collect();
        let mut kept = 0;
        if let Err(error) = self.write(layout, &lengths, &mut kept) {
            reporter.log(format!("could not write all of the replica's buffers: {error}"));
        }
        kept
    }

    fn write(&self, layout: &Layout, lengths: &HashMap<RelFork, u32>, kept: &mut u64) -> io::Result<()> {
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
                held.mark_outdated(page.block); // the write may fail halfway
                file.write_all_at(
                    &page.content,
                    u64::from(page.block % BLOCKS_PER_FILE) * BLOCK_SIZE as u64,
                )?;
                held.set_kept(page.block, self.replayed);
                *kept += u64::from(held.kept_since().is_some());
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
