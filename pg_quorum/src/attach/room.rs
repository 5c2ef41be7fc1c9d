//! Makes room on the disks that an attach writes to.
//!
//! The local page cache takes whatever room a disk has, and other programs may take the rest. Then a start could not
//! write the files that it needs, although most of the disk is filled with pages that the volume has as well. So
//! anything that is only a cache gives way: first files that were set aside, then pages, least recently used first, and
//! finally the WAL, because an attach gets the WAL that it needs from the nodes.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use pgdata::{
    BLOCKS_PER_FILE, DEFAULT_TABLESPACE, Failure, GLOBAL_TABLESPACE, Keep, Layout, OldFiles, Result,
};
use types::{BLOCK_SIZE, VolumeId};

use super::report::Reporter;
use super::warm;
use crate::local::presence_file;
use crate::os::{clock, disk};

/// How much space to free on a disk: room for the attach's own files and for some WAL segments of the server that
/// starts.
const WANTED_BYTES: u64 = 96 << 20;
/// Free no more than the size of the disk divided by this.
const WANTED_DIVISOR: u64 = 4;

/// Tablespaces that share a disk.
#[derive(Debug)]
struct CrowdedDisk {
    /// A directory on this disk.
    path: PathBuf,
    tablespaces: Vec<u32>,
    wanted_bytes: u64,
}

impl CrowdedDisk {
    fn has_room(&self) -> Result<bool> {
        Ok(pgdata::available_bytes(&self.path)? >= self.wanted_bytes)
    }

    fn has_pgdata(&self) -> bool {
        self.tablespaces.contains(&DEFAULT_TABLESPACE)
    }
}

/// Makes room on each disk that has too little. `are_pages_good` says whether the presence table can be trusted. If it
/// cannot, all relation files are removed. Only for a directory whose files are a cache of `volume`. A failure is only
/// logged, because there may still be enough room.
pub fn make(layout: &Layout, volume: VolumeId, are_pages_good: bool, reporter: &Reporter) {
    if let Err(failure) = try_make(layout, volume, are_pages_good, reporter) {
        reporter.log(failure.message);
    }
}

fn try_make(layout: &Layout, volume: VolumeId, are_pages_good: bool, reporter: &Reporter) -> Result<()> {
    for disk in disks(layout)? {
        if disk.has_room()? {
            continue;
        }
        let before = pgdata::available_bytes(&disk.path)?;
        if disk.has_pgdata() {
            pgdata::remove_set_aside(&layout.join(""), || ())?;
        }
        if are_pages_good {
            drop_pages(layout, &disk)?;
            if disk.has_pgdata() && !disk.has_room()? {
                pgdata::empty_wal(layout)?;
            }
        } else if !disk.has_room()? {
            pgdata::clear(layout, Keep::Statistics, OldFiles::Remove, volume)?;
        }
        let made = pgdata::available_bytes(&disk.path)?.saturating_sub(before);
        reporter.log(format!(
            "the disk that holds \"{}\" was full: {} MB of cached files have been dropped",
            disk.path.display(),
            made >> 20
        ));
    }
    Ok(())
}

fn disks(layout: &Layout) -> Result<Vec<CrowdedDisk>> {
    let mut places = vec![
        (DEFAULT_TABLESPACE, layout.join("base")),
        (GLOBAL_TABLESPACE, layout.join("global")),
    ];
    for entry in pgdata::read_directory(&layout.join("pg_tblspc"))? {
        let spc = entry.file_name().to_str().and_then(pgdata::parse_number);
        places.extend(spc.map(|spc| (spc, entry.path())));
    }
    let mut disks: BTreeMap<u64, CrowdedDisk> = BTreeMap::new();
    for (spc, path) in places {
        // A missing tablespace takes no space.
        let (Ok(place), Ok(disk)) = (fs::metadata(&path), rustix::fs::statvfs(&path)) else {
            continue;
        };
        let wanted_bytes = WANTED_BYTES.min(disk.f_blocks * disk.f_frsize / WANTED_DIVISOR);
        let disk = disks.entry(place.dev()).or_insert(CrowdedDisk {
            path,
            tablespaces: Vec::new(),
            wanted_bytes,
        });
        disk.tablespaces.push(spc);
    }
    Ok(disks.into_values().collect())
}

/// Drops cached pages of a disk until it has room.
fn drop_pages(layout: &Layout, disk: &CrowdedDisk) -> Result<()> {
    for chunk in presence_file::table().coldest_first(clock::tick()) {
        let fork = chunk.key.fork;
        if disk.has_room()? {
            return Ok(());
        }
        if !disk.tablespaces.contains(&fork.rel.spc) || warm::may_be_unlogged(layout, fork) {
            continue;
        }
        for blocks in chunk.drop_at_start() {
            let path = layout.relation_file(fork, blocks.start / BLOCKS_PER_FILE);
            let bytes = |blocks: u32| u64::from(blocks) * BLOCK_SIZE as u64;
            let from = bytes(blocks.start % BLOCKS_PER_FILE);
            match disk::punch_file(&path, from, bytes(blocks.end - blocks.start)) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    return Err(Failure::file("punch a hole in", &path)(error));
                }
                _ => {}
            }
        }
    }
    Ok(())
}
