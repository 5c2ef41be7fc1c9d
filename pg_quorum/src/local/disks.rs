//! The file systems that hold the local page cache: how much room they have, and which tablespaces are on them.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use types::BLOCK_SIZE;

use super::presence_file::table;
use crate::cache::TablespaceSet;
use crate::os::disk::{Device, Disk, allocate};
use crate::pg::{config, server};
use crate::settings;

/// `DEFAULTTABLESPACE_OID`, `GLOBALTABLESPACE_OID` (`pg_tablespace.dat` 15.18).
const DEFAULT_TABLESPACE: u32 = 1663;
const GLOBAL_TABLESPACE: u32 = 1664;

impl Disk {
    /// The file system that holds the files of a tablespace.
    ///
    /// # Errors
    /// The tablespace has been dropped.
    pub fn of_tablespace(spc: u32) -> io::Result<Disk> {
        Disk::of(&tablespace_directory(spc))
    }

    /// The number of pages that still fit besides the space that must stay free.
    pub fn room_pages(self) -> u64 {
        let reserve = reserve_bytes(self, self.device == wal_device());
        self.free_bytes.saturating_sub(reserve) / BLOCK_SIZE as u64
    }
}

fn wal_device() -> Device {
    std::fs::metadata("pg_wal").map_or(0, |directory| directory.dev())
}

/// The directory of a tablespace's files, relative to PGDATA, which is every process's working directory.
fn tablespace_directory(spc: u32) -> PathBuf {
    match spc {
        DEFAULT_TABLESPACE => "base".into(),
        GLOBAL_TABLESPACE => "global".into(),
        spc => format!("pg_tblspc/{spc}").into(),
    }
}

/// The tablespaces on a device of which the cache has pages. Tablespaces that the cache does not tell apart are always
/// included, because they may be on any device.
pub fn tablespaces_on(device: Device) -> TablespaceSet {
    let is_there = |spc: Option<u32>| match spc {
        Some(spc) => {
            std::fs::metadata(tablespace_directory(spc)).is_ok_and(|directory| directory.dev() == device)
        }
        None => true,
    };
    let there = table().tablespaces().filter(|(spc, _)| is_there(*spc));
    there.fold(TablespaceSet::NONE, |all, (_, one)| all.and(one))
}

/// The measurements of a disk that holds a part of the cache.
#[derive(Clone, Copy, Debug)]
pub struct Measured {
    pub tablespaces: TablespaceSet,
    /// The number of pages of these tablespaces that fit on the disk besides the space that must stay free.
    pub limit_pages: u64,
    /// Whether the disk has less free space than must stay free.
    pub is_short: bool,
}

/// Measures each disk that has a tablespace, and records in the presence table how much room it has.
pub fn measure() -> Vec<Measured> {
    let mut devices = Vec::new();
    let mut measured = Vec::new();
    let wal_device = wal_device();
    let known = table().tablespaces().filter_map(|(spc, _)| spc);
    for spc in known.chain([DEFAULT_TABLESPACE]) {
        let Ok(disk) = Disk::of_tablespace(spc) else {
            continue; // dropped
        };
        if devices.contains(&disk.device) {
            continue;
        }
        devices.push(disk.device);
        let reserve = reserve_bytes(disk, disk.device == wal_device);
        let tablespaces = tablespaces_on(disk.device);
        let free_bytes = disk.free_bytes.cast_signed() - reserve.cast_signed();
        let free_pages = free_bytes / (BLOCK_SIZE as i64);
        table().set_room(tablespaces, free_pages);
        measured.push(Measured {
            tablespaces,
            limit_pages: table()
                .cached_pages_in(tablespaces)
                .saturating_add_signed(free_pages),
            is_short: free_bytes < 0,
        });
    }
    measured
}

/// The disk space that the cache must leave free: room for temporary files, and for the log to grow to its full size.
fn reserve_bytes(disk: Disk, has_wal: bool) -> u64 {
    /// A fiftieth of the disk is reserved for temporary files and the like. The whole reserve is at most a quarter.
    const TEMPORARY_DIVISOR: u64 = 50;
    const RESERVE_DIVISOR: u64 = 4;
    if let Some(bytes) = settings::min_free_bytes() {
        return bytes;
    }
    let wal = if has_wal {
        wal_at_most().saturating_sub(wal_bytes())
    } else {
        0
    };
    (disk.bytes / TEMPORARY_DIVISOR + wal).min(disk.bytes / RESERVE_DIVISOR)
}

/// The size in bytes to which `pg_wal` may grow, according to the server's settings.
fn wal_at_most() -> u64 {
    (config::get_number("wal_keep_size") + config::get_number("max_wal_size")) << 20
}

fn wal_bytes() -> u64 {
    let files = std::fs::read_dir("pg_wal").map_or(0, Iterator::count);
    files as u64 * config::wal_segment_bytes()
}

/// Whether a checkpoint would remove WAL, because there is more than is always kept.
pub fn has_old_wal() -> bool {
    let kept = (config::get_number("wal_keep_size") << 20) + 2 * config::wal_segment_bytes();
    wal_bytes() > kept
}

/// A file that only reserves disk space, so that some can be released when a write must not fail.
pub mod ballast {
    use super::{Disk, OpenOptions, Path, PathBuf, allocate, io, server};

    /// The size of the ballast: two WAL segments, or this fraction of a small disk.
    const BYTES: u64 = 32 << 20;
    const DISK_DIVISOR: u64 = 16;
    /// The minimum number of bytes to release at a time.
    const STEP_BYTES: u64 = 1 << 20;

    fn path() -> PathBuf {
        server::data_directory().join("pg_quorum/ballast")
    }

    /// Makes the file as large as it should be, if the disk has twice the room that this takes.
    ///
    /// # Errors
    /// The disk is fuller than it reported.
    pub fn fill_up() -> io::Result<()> {
        let disk = Disk::of(Path::new("pg_wal"))?;
        let wanted = BYTES.min(disk.bytes / DISK_DIVISOR);
        let file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(path())?;
        let missing = wanted.saturating_sub(file.metadata()?.len());
        if missing == 0 || disk.free_bytes < 2 * missing {
            return Ok(());
        }
        allocate(&file, wanted)
    }

    /// Releases a part of the ballast. Returns false if none is left. Raises no errors and allocates no memory from
    /// PostgreSQL.
    pub fn give(bytes: u64) -> bool {
        let given = || {
            let file = OpenOptions::new().write(true).open(path())?;
            let left = file.metadata()?.len();
            file.set_len(left.saturating_sub(bytes.max(STEP_BYTES)))?;
            io::Result::Ok(left > 0)
        };
        given().unwrap_or(false)
    }
}
