//! Replacements for the file functions that the main program imports: `pwrite`, `write`, `fsync`, `fdatasync`, `open`,
//! `pread`, `fopen` and `mkdir`.
//!
//! - Functions that write or create files make room when the disk is full ([`super::full_disk`]).
//! - A `pwrite` from the WAL buffers always comes from `XLogWrite` (`xlog.c` 15.18). The link worker is woken for it
//!   ([`super::wakeup`]).
//! - `fdatasync` of a WAL segment comes from `issue_xlog_fsync`. It does nothing, because the local log is a cache.
//!   Once the link worker has exited, it ships the log.
//! - `fsync` does nothing in `mdimmedsync` and `XLogWrite`, because those files are caches, and for a replica's `pg_control`.
//! - `open` remembers which descriptors are WAL segments, and notices the end of a prepared transaction and of a
//!   checkpoint. It fetches old files of transaction state ([`super::slru`]).
//! - `pread` of a WAL segment by a process that passes WAL on (a walsender, logical decoding) returns nothing at or
//!   above the VDL. This does not apply to recovery, to reads of two-phase state, and to physical streams, whose messages
//!   wait instead ([`super::wal_sender`]).
//! - `fopen` does not find `backup_label`, which is always in a compute's directory to stop servers without this
//!   library (`pgdata::place_tripwire`).

use std::ffi::{CStr, OsStr, c_char, c_int, c_void};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use libc::{off_t, size_t, ssize_t};
use pgrx::PgSqlErrorCode;
use pgrx::pg_guard;
use pgrx::pg_sys;
use types::Lsn;

use super::full_disk::{self, errno, set_errno};
use super::{backpressure, databases, slru, sparse_copy, wakeup, wal_files, wal_sender, xact};
use crate::link::pacing::log_limits;
use crate::os::elf::{ElfError, MainProgram};
use crate::os::patch::Patch;
use crate::pg::session::{interrupts, wait_event};
use crate::pg::xlog::{wal, wal_buffers};
use crate::pg::{report, server};
use crate::shared::{self, LogWait, SharedState};

type Pwrite = unsafe extern "C-unwind" fn(c_int, *const c_void, size_t, off_t) -> ssize_t;
type Write = unsafe extern "C-unwind" fn(c_int, *const c_void, size_t) -> ssize_t;
type Fdatasync = unsafe extern "C-unwind" fn(c_int) -> c_int;
type Fsync = unsafe extern "C-unwind" fn(c_int) -> c_int;
type Open = unsafe extern "C-unwind" fn(*const c_char, c_int, libc::mode_t) -> c_int;
type Fopen = unsafe extern "C-unwind" fn(*const c_char, *const c_char) -> *mut libc::FILE;
type Mkdir = unsafe extern "C-unwind" fn(*const c_char, libc::mode_t) -> c_int;
type Pread = unsafe extern "C-unwind" fn(c_int, *mut c_void, size_t, off_t) -> ssize_t;

/// The C library's functions, which the slots held originally.
struct Originals {
    pwrite: Pwrite,
    write: Write,
    fdatasync: Fdatasync,
    fsync: Fsync,
    open: Open,
    pread: Pread,
    fopen: Fopen,
}

static ORIGINALS: OnceLock<Originals> = OnceLock::new();

/// How long a reader of WAL waits before it flushes the rest of the record that it is waiting for.
const FLUSH_AFTER: Duration = Duration::from_millis(100);

/// Finds the import slots. Called in `_PG_init`.
///
/// # Errors
/// One of the functions is not imported.
pub fn find(program: &MainProgram) -> Result<Vec<Patch>, ElfError> {
    let replacements: [(&'static str, usize); 7] = [
        ("pwrite", pwrite as Pwrite as usize),
        ("fdatasync", fdatasync as Fdatasync as usize),
        ("open", open as Open as usize),
        ("pread", pread as Pread as usize),
        ("fopen", fopen as Fopen as usize),
        ("write", write as Write as usize),
        ("fsync", fsync as Fsync as usize),
    ];
    let mut patches = program.replace_import("mkdir", mkdir as Mkdir as usize)?;
    let mut targets = [0; 7];
    for ((name, replacement), target) in replacements.into_iter().zip(&mut targets) {
        let (slots, held) = program.import_slots(name)?;
        *target = held;
        patches.extend(slots.into_iter().map(|slot| Patch {
            slot,
            expected: held,
            replacement,
        }));
    }
    // SAFETY: `import_slots` has returned the addresses of these C library functions. `open`
    // takes its variadic third argument in the same register as an ordinary one (System V x86-64, AArch64 Linux).
    let originals = unsafe {
        Originals {
            pwrite: std::mem::transmute::<usize, Pwrite>(targets[0]),
            fdatasync: std::mem::transmute::<usize, Fdatasync>(targets[1]),
            open: std::mem::transmute::<usize, Open>(targets[2]),
            pread: std::mem::transmute::<usize, Pread>(targets[3]),
            fopen: std::mem::transmute::<usize, Fopen>(targets[4]),
            write: std::mem::transmute::<usize, Write>(targets[5]),
            fsync: std::mem::transmute::<usize, Fsync>(targets[6]),
        }
    };
    let _ = ORIGINALS.set(originals);
    Ok(patches)
}

fn originals() -> &'static Originals {
    ORIGINALS.get().expect("the import slots were found")
}

#[pg_guard]
unsafe extern "C-unwind" fn pwrite(
    fd: c_int,
    buffer: *const c_void,
    bytes: size_t,
    offset: off_t,
) -> ssize_t {
    // SAFETY: the caller's arguments, or what is left to write of its buffer.
    let written = full_disk::write_all(fd, bytes, |done| unsafe {
        (originals().pwrite)(
            fd,
            buffer.byte_add(done),
            bytes - done,
            offset + done.cast_signed() as off_t,
        )
    });
    if wal_buffers::contain(buffer as usize)
        && written > 0
        && let Some(shared) = shared::try_state()
    {
        let errno = errno();
        wakeup::after_wal_write(shared, bytes);
        backpressure::check_soon(); // the buffers are full, maybe of this process's records
        if let Some(segment_start) = wal_files::segment_start(fd) {
            let end = segment_start + offset.cast_unsigned() + written.cast_unsigned() as u64;
            log_limits::wait_in_wal_write(shared, end);
        }
        set_errno(errno);
    }
    written
}

/// Has no pgrx guard, because signal handlers write, too (to pipes, which never report a full disk).
unsafe extern "C-unwind" fn write(fd: c_int, buffer: *const c_void, bytes: size_t) -> ssize_t {
    // SAFETY: the caller's arguments, or what is left to write of its buffer.
    let plainly = |buffer: *const c_void, bytes: usize| {
        full_disk::write_all(fd, bytes, |done| unsafe {
            (originals().write)(fd, buffer.byte_add(done), bytes - done)
        })
    };
    if !databases::is_moving() {
        return plainly(buffer, bytes);
    }
    // SAFETY: the caller's buffer has this many bytes.
    let content = unsafe { std::slice::from_raw_parts(buffer.cast::<u8>(), bytes) };
    sparse_copy::write(fd, content, |part| plainly(part.as_ptr().cast(), part.len()))
}

#[pg_guard]
unsafe extern "C-unwind" fn fdatasync(fd: c_int) -> c_int {
    if wal_files::segment_start(fd).is_none() {
        // SAFETY: the caller's argument.
        return unsafe { (originals().fdatasync)(fd) };
    }
    if shared::try_state().is_some_and(|shared| shared.link_gone() && !shared.is_replica()) {
        let errno = errno();
        crate::link::ship_without_worker();
        if shared::state().ends_waiting_commits() {
            xact::give_up_commit();
        }
        set_errno(errno);
    }
    0
}

/// Skips the sync in `mdimmedsync` (`md.c` 15.18), for which every index build would wait. Debian's server calls that
/// function directly, not through the storage manager's table. Also skips the sync of a replica's `pg_control`, which
/// recovery updates whenever a changed page leaves the buffers (`UpdateMinRecoveryPoint`, `xlog.c` 15.18): each start makes
/// a new one. And it skips the four syncs of a WAL segment that `XLogWrite` creates (`XLogFileInitInternal`, `durable_rename`), for
/// which all commits would wait.
unsafe extern "C-unwind" fn fsync(fd: c_int) -> c_int {
    let is_replica = || shared::try_state().is_some_and(SharedState::is_replica);
    if wait_event::is_in_immediate_sync()
        || wal::holds_write_lock()
        || wait_event::is_in_control_file_sync() && is_replica()
    {
        return 0;
    }
    // SAFETY: the caller's argument.
    unsafe { (originals().fsync)(fd) }
}

#[pg_guard]
unsafe extern "C-unwind" fn open(path: *const c_char, flags: c_int, mode: libc::mode_t) -> c_int {
    // SAFETY: the caller passes a C string.
    let file = unsafe { CStr::from_ptr(path) };
    let name = file.to_bytes();
    // SAFETY: a plain flag of this process.
    if unsafe { pg_sys::am_walsender } && flags & libc::O_ACCMODE == libc::O_RDONLY {
        refuse_base_backup(name);
    }
    if flags & libc::O_ACCMODE == libc::O_RDONLY && may_hold_prepared(name) {
        xact::expect_end_of_prepared();
    }
    // A checkpoint writes `pg_control` last (`CreateCheckPoint`, `xlog.c` 15.18), so the free space maps have been
    // written by then. The postmaster also opens it, in a crash restart, when the shared memory is gone.
    if flags & libc::O_ACCMODE != libc::O_RDONLY
        && name.ends_with(b"global/pg_control")
        && server::is_checkpointer()
        && let Some(shared) = shared::try_state()
    {
        // Nothing waits for this round.
        let _ = shared.free_space_worker.request_round();
    }
    // SAFETY: the caller's arguments.
    let open = || unsafe { (originals().open)(path, flags, mode) };
    let mut fd = match flags & libc::O_CREAT {
        0 => open(),
        _ => full_disk::create(file, open),
    };
    if fd < 0 && slru::fill_placeholder(file) {
        fd = open();
    }
    if fd >= 0 {
        wal_files::remember(fd, name);
    }
    fd
}

#[pg_guard]
unsafe extern "C-unwind" fn mkdir(path: *const c_char, mode: libc::mode_t) -> c_int {
    // SAFETY: the caller's arguments, the first of which is a C string.
    unsafe { full_disk::create(CStr::from_ptr(path), || libc::mkdir(path, mode)) }
}

/// Whether a session that opens the file is reading the state of a prepared transaction in order to end it. The state
/// is in a file of its own or, until a checkpoint has moved it there, in the WAL. Sessions otherwise read WAL only for
/// a replication slot.
fn may_hold_prepared(name: &[u8]) -> bool {
    // SAFETY: a plain variable of this process.
    name.starts_with(b"pg_twophase/")
        || name.starts_with(b"pg_wal/") && unsafe { pg_sys::MyReplicationSlot.is_null() }
}

/// Hides the tripwire from the startup process, which looks for a backup's label in the same place
/// (`read_backup_label`, `xlogrecovery.c` 15.18). The directory is not a backup: an attach has made it ready.
#[pg_guard]
unsafe extern "C-unwind" fn fopen(path: *const c_char, mode: *const c_char) -> *mut libc::FILE {
    // SAFETY: the caller passes C strings.
    let (name, is_written) = unsafe { (CStr::from_ptr(path), *mode != b'r' as c_char) };
    if name == c"backup_label" {
        set_errno(libc::ENOENT);
        return std::ptr::null_mut();
    }
    if is_written {
        full_disk::before_stream(Path::new(OsStr::from_bytes(name.to_bytes())));
    }
    // SAFETY: the caller's arguments.
    unsafe { (originals().fopen)(path, mode) }
}

/// Refuses base backups. The md files are a cache with holes, so a copy of them would be silently broken.
/// `basebackup.c` (15.18) opens the files that it sends as `./…` and `pg_tblspc/…`, read-only, while the walsender is
/// in a state of its own.
fn refuse_base_backup(path: &[u8]) {
    // SAFETY: this walsender's own slot in shared memory, once it has one.
    let is_backup = unsafe {
        !pg_sys::MyWalSnd.is_null() && (*pg_sys::MyWalSnd).state == pg_sys::WalSndState::WALSNDSTATE_BACKUP
    };
    if !is_backup {
        return;
    }
    if path.starts_with(b"./") || path.starts_with(b"pg_tblspc/") {
        report::error(
            PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
            "cannot take a base backup of this server: its data directory is a cache of the volume",
            |report| {
                report.set_hint(
                    "Use \"quorumctl compute create -D DIR\" to create another data directory for the volume, or pg_dump to copy the data.",
                )
            },
        );
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn pread(fd: c_int, buffer: *mut c_void, bytes: size_t, offset: off_t) -> ssize_t {
    let segment_start = if passes_wal_on() {
        wal_files::segment_start(fd)
    } else {
        None
    };
    let Some(segment_start) = segment_start else {
        // SAFETY: the caller's arguments.
        return unsafe { (originals().pread)(fd, buffer, bytes, offset) };
    };
    let start = segment_start + offset.cast_unsigned();
    let Some(vdl) = wait_until_durable(start + bytes as u64) else {
        set_errno(libc::EIO);
        return -1;
    };
    // SAFETY: the caller's arguments.
    let read = unsafe { (originals().pread)(fd, buffer, bytes, offset) };
    let filled = usize::try_from(read).unwrap_or(0);
    let durable = usize::try_from(vdl.bytes_since(start)).unwrap_or(usize::MAX);
    if durable < filled {
        // SAFETY: pread has filled `filled` bytes of the caller's buffer.
        unsafe { std::ptr::write_bytes(buffer.cast::<u8>().add(durable), 0, filled - durable) };
    }
    read
}

/// Whether this process reads WAL in order to pass it on, as walsenders do, and logical decoding in ordinary sessions.
fn passes_wal_on() -> bool {
    // SAFETY: plain variables of this process.
    let passes = unsafe { pg_sys::am_walsender || !pg_sys::MyReplicationSlot.is_null() };
    // SAFETY: reads shared memory, no preconditions in a process that has it.
    passes && !wal_sender::streams_physically() && !unsafe { pg_sys::RecoveryInProgress() }
}

/// Waits until the locally flushed WAL below `end` is durable, and returns the VDL. Returns `None` if it will not
/// become durable, because the server is fenced or is stopping without a quorum. Readers that request whole pages get
/// zeros after the flushed part. They know the flush position, and ignore the zeros.
pub fn wait_until_durable(end: Lsn) -> Option<Lsn> {
    let shared = shared::state();
    // SAFETY: this function must not be called in recovery, which the caller has checked.
    let flushed = Lsn(unsafe { pg_sys::GetFlushRecPtr(std::ptr::null_mut()) });
    let needed = end.min(flushed);
    // The WAL writer flushes whole pages (`XLogBackgroundFlush`, xlog.c 15.18), and so usually stops inside a record.
    if shared.vdl() < needed && flushed.0.is_multiple_of(u64::from(pg_sys::XLOG_BLCKSZ)) {
        wal::flush_inserted();
    }
    loop {
        match shared.wait_for_vdl(needed, Some(FLUSH_AFTER), &|| {
            interrupts::may_leave() || shared.give_up_commits() || shared.fenced()
        }) {
            LogWait::Reached => return Some(shared.vdl()),
            LogWait::Interrupted => {
                interrupts::leave();
                if shared.give_up_commits() || shared.fenced() {
                    return None;
                }
            }
            LogWait::TimedOut => push_along(),
        }
    }
}

/// Flushes the rest of the last record, since the flushed part may end inside it, and a record becomes durable only as
/// a whole.
fn push_along() {
    wal::flush_inserted();
    if shared::try_state().is_some_and(shared::SharedState::link_gone) {
        crate::link::ship_without_worker();
    }
}
