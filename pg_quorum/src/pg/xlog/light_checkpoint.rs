//! Light checkpoints: records in the log from which a standby can start.
//!
//! An ordinary checkpoint first writes all changed buffers, because a server that starts there finds nothing newer in
//! its files. A standby of a volume gets files as of a later LSN than the record, so nothing has to be written for it.
//! This server never starts from its own log, and does not take notice of these records: `pg_control`, the removal of
//! old WAL and the cache's kept pages depend on ordinary checkpoints only.

use pgrx::pg_sys::{self, LWLockMode};
use types::Lsn;
use wal::{Checkpoint, Rmgr};

use crate::pg::version;

/// Indexes in the main array of locks (`lwlocknames.txt` 15.18, `lwlocklist.h` 17.12 and 18.6).
const OID_GEN_LOCK: usize = 2;
const XID_GEN_LOCK: usize = 3;
const COMMIT_TS_LOCK: usize = 39;

/// The start of the last record that is worth a checkpoint.
pub fn last_important_record() -> Lsn {
    // SAFETY: on the main thread; takes and releases the locks of WAL insertion.
    Lsn(unsafe { pg_sys::GetLastImportantRecPtr() })
}

/// Logs a light checkpoint. Returns the end of its record, which has not been flushed.
///
/// The record is that of an online checkpoint, made in the same order (`CreateCheckPoint`, xlog.c, 15.18): a standby that
/// starts there finds the running transactions after the redo point.
pub fn log() -> Lsn {
    let mut checkpoint = begin();
    read_counters(&mut checkpoint);
    let mut body = checkpoint.to_bytes();
    // SAFETY: on the main thread, outside critical sections. The body lives until the record has been inserted.
    unsafe {
        pg_sys::LogStandbySnapshot();
        pg_sys::XLogBeginInsert();
        pg_sys::XLogSetRecordFlags(pg_sys::XLOG_MARK_UNIMPORTANT as u8);
        pg_sys::XLogRegisterData(body.as_mut_ptr().cast(), body.len() as _);
        Lsn(pg_sys::XLogInsert(
            Rmgr::Xlog as u8,
            pg_sys::XLOG_CHECKPOINT_ONLINE as u8,
        ))
    }
}

/// Determines the redo point. The oldest transaction must be determined before it.
fn begin() -> Checkpoint {
    // SAFETY: on the main thread; these functions read shared memory under their own locks.
    let (oldest_active_xid, timeline) = unsafe {
        (
            pg_sys::GetOldestActiveTransactionId(),
            pg_sys::GetWALInsertionTimeLine(),
        )
    };
    Checkpoint {
        timeline,
        previous_timeline: timeline,
        // SAFETY: a plain variable. The extension holds it at `off`.
        full_page_writes: unsafe { pg_sys::fullPageWrites },
        time: pgdata::unix_time(),
        oldest_active_xid: oldest_active_xid.into_inner(),
        ..version::begin_checkpoint()
    }
}

fn read_counters(checkpoint: &mut Checkpoint) {
    with_variables(XID_GEN_LOCK, |variables| {
        checkpoint.next_full_xid = variables.nextXid.value;
        checkpoint.oldest_xid = variables.oldestXid.into_inner();
        checkpoint.oldest_xid_database = variables.oldestXidDB.to_u32();
    });
    with_variables(COMMIT_TS_LOCK, |variables| {
        checkpoint.oldest_commit_ts_xid = variables.oldestCommitTsXid.into_inner();
        checkpoint.newest_commit_ts_xid = variables.newestCommitTsXid.into_inner();
    });
    with_variables(OID_GEN_LOCK, |variables| {
        checkpoint.next_oid = variables.nextOid.to_u32().wrapping_add(variables.oidCount);
    });
    let mut oldest_multi_database = pg_sys::InvalidOid;
    let (mut next_multi, mut next_offset, mut oldest_multi) = Default::default();
    // SAFETY: on the main thread; writes to four variables of ours.
    unsafe {
        pg_sys::MultiXactGetCheckptMulti(
            false,
            &raw mut next_multi,
            &raw mut next_offset,
            &raw mut oldest_multi,
            &raw mut oldest_multi_database,
        );
    }
    checkpoint.next_multi = next_multi.into();
    checkpoint.next_multi_offset = next_offset;
    checkpoint.oldest_multi = oldest_multi.into();
    checkpoint.oldest_multi_database = oldest_multi_database.to_u32();
}

/// Reads the server's counters under the lock that protects some of them.
fn with_variables(lock: usize, read: impl FnOnce(&version::Counters)) {
    // SAFETY: both are set in every process that is attached to shared memory. `read` raises no error, and looks only at
    // what the lock protects.
    unsafe {
        let lock = &raw mut (*pg_sys::MainLWLockArray.add(lock)).lock;
        pg_sys::LWLockAcquire(lock, LWLockMode::LW_SHARED);
        read(&*version::counters());
        pg_sys::LWLockRelease(lock);
    }
}
