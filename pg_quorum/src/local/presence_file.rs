//! The presence table's memory: a file in `/dev/shm` that the postmaster maps as shared memory and its children
//! inherit.
//!
//! Each read and write of a page changes the table, so it must never wait for a disk. The table describes files that
//! are never synced, so it is valid only until the machine restarts, and it lives exactly that long. It is named after
//! the data directory's device, inode and birth time, so that a copy of the directory does not find it. The file also
//! holds the path of the data directory, and a note about the files ([`set_note`]).
//!
//! If `/dev/shm` has no room for the table, as in a container with the usual 64 MB, it is in memory that only the
//! server's processes have. Then a crash restart finds it, but the next start of the server does not, and its cache
//! begins empty.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, AtomicU64};

use pgdata::{PRESENCE_TABLE_DIRECTORY, PRESENCE_TABLE_PREFIX, presence_table_path};
use rustix::fs::{FlockOperation, MemfdFlags, fcntl_lock, flock, memfd_create, statfs};
use rustix::io::retry_on_intr;

use super::packed_file;
use crate::cache::{ChunkEntry, ChunkTable, Header, Parts};

/// The number of entries that the file has room for: 32 TiB of cached pages. The file is sparse, so only chunks that
/// exist use memory.
const ENTRIES: usize = 1 << 25;
const BUCKETS: usize = 1 << 20;

const HEADER_BYTES: usize = 4096;
const OWNER_AT: usize = HEADER_BYTES;
const OWNER_BYTES: usize = 4096;
const NOTE_AT: usize = OWNER_AT + OWNER_BYTES;
/// Each tablespace takes about fifty bytes of the note.
const NOTE_BYTES: usize = 128 << 10;
const BUCKETS_AT: usize = NOTE_AT + NOTE_BYTES;
const OCCUPIED_AT: usize = BUCKETS_AT + BUCKETS * size_of::<AtomicU32>();
const ENTRIES_AT: usize = OCCUPIED_AT + ENTRIES / 8;
const FILE_BYTES: usize = ENTRIES_AT + ENTRIES * size_of::<ChunkEntry>();

const _: () = assert!(size_of::<Header>() <= HEADER_BYTES);
const _: () = assert!(HEADER_BYTES.is_multiple_of(align_of::<Header>()));
const _: () = assert!(OCCUPIED_AT.is_multiple_of(align_of::<AtomicU64>()));
const _: () = assert!(ENTRIES_AT.is_multiple_of(align_of::<ChunkEntry>()));

/// `TMPFS_MAGIC` (`linux/magic.h`).
const TMPFS: u64 = 0x0102_1994;
/// The room in `/dev/shm` that the entries of a new table require: enough for half a terabyte of pages, or for all
/// pages that a smaller disk can hold.
const WANTED_BYTES: u64 = 256 << 20;

struct Mapped {
    /// Open in all processes that inherit the mapping.
    file: File,
    table: ChunkTable,
}

static MAPPED: OnceLock<Mapped> = OnceLock::new();

/// The lifetime of the table.
#[derive(Debug)]
pub enum Lifetime {
    /// Until the machine or the container restarts.
    Boot { is_new: bool },
    /// Until the server's processes end, because of this error.
    Server(io::Error),
}

/// Opens the table that the last run has left, or an empty one, at the postmaster's start. At a crash restart the table
/// is still mapped, as the ended processes have left it.
///
/// # Errors
/// There is not enough memory.
pub fn open(pgdata: &Path) -> io::Result<Lifetime> {
    if MAPPED.get().is_some() {
        return Ok(Lifetime::Boot { is_new: false });
    }
    let (file, lifetime) = match open_shared(pgdata) {
        Ok(file) => {
            let is_new = file.metadata()?.len() == 0;
            (file, Lifetime::Boot { is_new })
        }
        Err(error) => {
            let file = memfd_create("pg_quorum presence", MemfdFlags::CLOEXEC)?;
            (File::from(file), Lifetime::Server(error))
        }
    };
    packed_file::unpack(&file, NOTE_AT..FILE_BYTES)?;
    let is_left = file.metadata()?.len() == FILE_BYTES as u64;
    if !is_left {
        empty(&file)?;
    }
    let table = map(&file)?;
    if is_left && table.is_usable() {
        allocate(&file, 0, entry_at(table.backed_entries()))?; // an unpacked table has holes
    } else {
        empty(&file)?;
        table.begin();
    }
    write_text(&file, OWNER_AT, OWNER_BYTES, pgdata.as_os_str().as_bytes())?;
    let _ = MAPPED.set(Mapped { file, table });
    Ok(lifetime)
}

/// Compresses the table until the next [`open`]. Afterwards only its header is mapped, so this must be the server's last use of it.
/// A release that cannot unpack the file finds a wrong length, and begins with an empty table.
///
/// # Errors
/// There is not enough memory.
pub fn pack() -> io::Result<()> {
    let Mapped { file, table } = MAPPED.get().expect("the presence table is mapped");
    let used = table.used() as usize;
    // Every attach rebuilds the buckets.
    let parts = [
        NOTE_AT..BUCKETS_AT,
        OCCUPIED_AT..OCCUPIED_AT + used.div_ceil(64) * size_of::<AtomicU64>(),
        ENTRIES_AT..entry_at(used),
    ];
    while_locked(|| packed_file::pack(file, NOTE_AT, &parts))?
}

/// Makes every block absent and removes the note. Call this only while no other process uses the table, apart from a write-out
/// of the last run, whose pages are gone then.
///
/// # Errors
/// There is not enough memory.
pub fn empty_table() -> io::Result<()> {
    if let Some(Mapped { file, table }) = MAPPED.get() {
        let owner = read_text(file, OWNER_AT, OWNER_BYTES)?;
        empty(file)?;
        write_text(file, OWNER_AT, OWNER_BYTES, &owner)?;
        table.begin();
    }
    Ok(())
}

/// The presence table.
///
/// # Panics
/// In a process without the extension's shared memory. Such a process runs no hooks.
pub fn table() -> ChunkTable {
    MAPPED.get().expect("the presence table is mapped").table
}

/// The presence table, if this process has one.
pub fn try_table() -> Option<ChunkTable> {
    MAPPED.get().map(|mapped| mapped.table)
}

/// The descriptor of the table's file, which a helper of the postmaster must not close.
pub fn descriptor() -> Option<RawFd> {
    MAPPED.get().map(|mapped| mapped.file.as_raw_fd())
}

/// Runs `work` under a record lock on the table's file. Unlike the `flock` that all of a server's processes share, it belongs to
/// this process alone, and ends with it.
///
/// # Errors
/// The kernel has no memory for the lock.
///
/// # Panics
/// As for [`table`].
pub fn while_locked<T>(work: impl FnOnce() -> T) -> io::Result<T> {
    let file = &MAPPED.get().expect("the presence table is mapped").file;
    retry_on_intr(|| fcntl_lock(file, FlockOperation::LockExclusive))?;
    let outcome = work();
    fcntl_lock(file, FlockOperation::Unlock)?;
    Ok(outcome)
}

/// The note beside the table, or `None` if there is none or it has been removed.
pub fn note() -> Option<String> {
    let text = read_text(&MAPPED.get()?.file, NOTE_AT, NOTE_BYTES).ok()?;
    String::from_utf8(text).ok().filter(|text| !text.is_empty())
}

/// Replaces the note. An empty one removes it.
///
/// # Errors
/// The note is too long.
pub fn set_note(note: &str) -> io::Result<()> {
    match MAPPED.get() {
        Some(mapped) => write_text(&mapped.file, NOTE_AT, NOTE_BYTES, note.as_bytes()),
        None => Ok(()),
    }
}

/// Opens the file in `/dev/shm`, and creates it if it does not exist. Its lock lasts as long as a process of the server
/// has it open, and protects it from [`remove_abandoned`] in other servers.
fn open_shared(pgdata: &Path) -> io::Result<File> {
    let directory = Path::new(PRESENCE_TABLE_DIRECTORY);
    if u64::try_from(statfs(directory)?.f_type) != Ok(TMPFS) {
        return Err(io::Error::new(
            ErrorKind::Unsupported,
            format!("{PRESENCE_TABLE_DIRECTORY} is not a tmpfs file system"),
        ));
    }
    remove_abandoned(directory);
    let path = presence_table_path(pgdata)?;
    loop {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .custom_flags(libc::O_NOFOLLOW)
            .open(&path)?;
        flock(&file, FlockOperation::LockShared)?;
        let found = file.metadata()?;
        if found.nlink() == 0 {
            continue; // it was removed meanwhile
        }
        if found.uid() != fs::metadata(pgdata)?.uid() {
            return Err(io::Error::new(
                ErrorKind::PermissionDenied,
                format!("{} belongs to another user", path.display()),
            ));
        }
        if found.len() != FILE_BYTES as u64 {
            let (free, wanted) = (available(directory)?, wanted_bytes(pgdata)?);
            if free < wanted {
                fs::remove_file(&path)?;
                let (free, wanted) = (free >> 20, wanted >> 20);
                return Err(io::Error::new(
                    ErrorKind::StorageFull,
                    format!("{PRESENCE_TABLE_DIRECTORY} has {free} MB free, but {wanted} MB are needed"),
                ));
            }
        }
        return Ok(file);
    }
}

/// Removes those tables of this user whose data directory is gone and that no server has open.
fn remove_abandoned(directory: &Path) {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    for entry in entries.filter(|entry| {
        entry
            .file_name()
            .as_bytes()
            .starts_with(PRESENCE_TABLE_PREFIX.as_bytes())
    }) {
        // A file that cannot be opened or locked belongs to another user, or is in use.
        let _ = remove_if_abandoned(&entry.path());
    }
}

fn remove_if_abandoned(path: &Path) -> io::Result<()> {
    let file = OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK)
        .open(path)?;
    flock(&file, FlockOperation::NonBlockingLockExclusive)?;
    let owner = PathBuf::from(std::ffi::OsString::from_vec(read_text(
        &file,
        OWNER_AT,
        OWNER_BYTES,
    )?));
    let is_there = presence_table_path(&owner).is_ok_and(|table| table == path);
    if is_there { Ok(()) } else { fs::remove_file(path) }
}

fn wanted_bytes(pgdata: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(pgdata)?;
    let chunks = (disk.f_blocks * disk.f_frsize) >> 20;
    Ok(ENTRIES_AT as u64 + (chunks * size_of::<ChunkEntry>() as u64).min(WANTED_BYTES))
}

fn available(directory: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(directory)?;
    Ok(disk.f_bavail * disk.f_frsize)
}

/// Writes `text` and a terminating zero into a field of `room` bytes.
fn write_text(file: &File, at: usize, room: usize, text: &[u8]) -> io::Result<()> {
    if text.len() >= room {
        return Err(io::Error::new(
            ErrorKind::InvalidInput,
            format!("a text of {} bytes does not fit", text.len()),
        ));
    }
    let mut bytes = text.to_vec();
    bytes.push(0);
    // A reader must not mistake a half-written text for a complete one.
    file.write_all_at(&[0], at as u64)?;
    file.write_all_at(&bytes[1..], at as u64 + 1)?;
    file.write_all_at(&bytes[..1], at as u64)
}

fn read_text(file: &File, at: usize, room: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; room];
    file.read_exact_at(&mut bytes, at as u64)?;
    let end = bytes.iter().position(|byte| *byte == 0).unwrap_or(0);
    bytes.truncate(end);
    Ok(bytes)
}

/// Fills the file with zeros, and allocates memory for everything but the entries, so that a later write to the mapping
/// cannot fail.
fn empty(file: &File) -> io::Result<()> {
    file.set_len(0)?;
    file.set_len(FILE_BYTES as u64)?;
    allocate(file, 0, ENTRIES_AT)
}

fn back(entries: std::ops::Range<usize>) -> bool {
    let Some(mapped) = MAPPED.get() else { return false };
    let bytes = entry_at(entries.end) - entry_at(entries.start);
    allocate(&mapped.file, entry_at(entries.start), bytes).is_ok()
}

fn entry_at(index: usize) -> usize {
    ENTRIES_AT + index * size_of::<ChunkEntry>()
}

fn allocate(file: &File, from: usize, bytes: usize) -> io::Result<()> {
    let offset = |bytes: usize| libc::off_t::try_from(bytes).expect("the file's size fits");
    loop {
        // SAFETY: a descriptor that we own; no pointers.
        match unsafe { libc::posix_fallocate(file.as_raw_fd(), offset(from), offset(bytes)) } {
            0 => return Ok(()),
            libc::EINTR => {}
            error => return Err(io::Error::from_raw_os_error(error)),
        }
    }
}

fn map(file: &File) -> io::Result<ChunkTable> {
    // SAFETY: a new mapping of FILE_BYTES of a file of that length; the result is checked.
    let start = unsafe {
        libc::mmap(
            std::ptr::null_mut(),
            FILE_BYTES,
            libc::PROT_READ | libc::PROT_WRITE,
            libc::MAP_SHARED | libc::MAP_NORESERVE,
            file.as_raw_fd(),
            0,
        )
    };
    if start == libc::MAP_FAILED {
        return Err(io::Error::last_os_error());
    }
    let start = start.cast::<u8>();
    // SAFETY: page-aligned memory of FILE_BYTES that is never unmapped; the four parts do not overlap, are aligned
    // (asserted above) and consist of atomics, for which zeros are valid. Entries that have no memory yet are not
    // touched before `back` has allocated it (`ChunkTable` ensures that).
    let parts = unsafe {
        Parts {
            header: &*start.cast::<Header>(),
            buckets: std::slice::from_raw_parts(start.add(BUCKETS_AT).cast(), BUCKETS),
            occupied: std::slice::from_raw_parts(start.add(OCCUPIED_AT).cast(), ENTRIES / 64),
            entries: std::slice::from_raw_parts(start.add(ENTRIES_AT).cast(), ENTRIES),
            back,
        }
    };
    Ok(ChunkTable::new(parts))
}
