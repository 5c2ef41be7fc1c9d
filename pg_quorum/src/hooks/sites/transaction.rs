//! What a site knows of this process's transaction, from its first write to its end.

use std::cell::{Cell, RefCell};
use std::ffi::c_void;
use std::sync::atomic::Ordering::SeqCst;

use pgrx::pg_sys::{self, ResourceReleasePhase, SubTransactionId, SubXactEvent, XactEvent};
use pgrx::{PgSqlErrorCode, pg_guard};
use sites::{Change, Key, Mark, Position, Request, Token, WriteSet};

use super::state::{self, Mode, POLL, own_session, site};
use super::{blockers, commit, connection, ddl, snapshots};
use crate::forward::writer;
use crate::hooks::xact;
use crate::pg::report;
use crate::pg::sites::tables::Table;
use crate::pg::sites::{backend, refuse};
use crate::pg::xlog::wal;
use crate::settings::sites as settings;

/// The table that gets a row with each commit's position. Zero marks a copy that has been changed.
const PROGRESS: sites::Table<'static> = sites::Table {
    schema: b"quorum_sites",
    name: b"site_progress",
};

/// A transaction's fence.
#[derive(Clone, Copy, Debug)]
pub struct Fence {
    pub token: Token,
    /// The position at which its DDL began, once the site has reached that.
    pub base: Position,
}

#[derive(Clone, Copy, Default, Debug)]
struct Transaction {
    /// The site's mode and generation at the first write.
    began: Option<(Mode, u64)>,
    fence: Option<Fence>,
    /// It logs an entry even without changes.
    must_log: bool,
    switches_mode: bool,
    /// It has passed the check before the commit.
    is_sealed: bool,
    /// The position that commits with it, and whether that changes the schema.
    records: Option<(Position, bool)>,
}

thread_local! {
    static CURRENT: Cell<Transaction> = Cell::new(Transaction::default());
    /// No PostgreSQL function is called while these are borrowed.
    static WRITES: RefCell<WriteSet> = RefCell::new(WriteSet::default());
    static SAVEPOINTS: RefCell<Vec<(SubTransactionId, Mark)>> = const { RefCell::new(Vec::new()) };
    /// A committed change of the schema, until its invalidations have been sent.
    static UNPUBLISHED: Cell<Option<Position>> = const { Cell::new(None) };
    /// Likewise for a change of the mode, which may have created the site's tables.
    static HAS_SWITCHED: Cell<bool> = const { Cell::new(false) };
}

fn update(change: impl FnOnce(&mut Transaction)) {
    let mut transaction = CURRENT.get();
    change(&mut transaction);
    CURRENT.set(transaction);
}

pub fn register() {
    // SAFETY: in _PG_init; the callbacks live as long as the library, which is never unloaded.
    unsafe {
        pg_sys::RegisterXactCallback(Some(at_event), std::ptr::null_mut());
        pg_sys::RegisterSubXactCallback(Some(at_savepoint), std::ptr::null_mut());
        pg_sys::RegisterResourceReleaseCallback(Some(at_release), std::ptr::null_mut());
    }
}

/// Raises the error that invites a retry.
pub fn lose(reason: &str) -> ! {
    report::error(
        PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
        format!("could not serialize access: {reason}"),
        |report| report,
    )
}

/// Called for each change of something permanent. Returns whether it goes to the journal.
pub fn begin_write() -> bool {
    if settings::has_local_changes() {
        return false;
    }
    let transaction = CURRENT.get();
    let (mode, _) = transaction.began.unwrap_or_else(|| {
        site().known_mode();
        // A switch makes the mode unknown before it raises the generation.
        let generation = site().generation.load(SeqCst);
        let began = (site().known_mode(), generation);
        // SAFETY: in a transaction, where any lock would do the same. The names that are noted must be of this generation.
        unsafe { pg_sys::AcceptInvalidationMessages() };
        update(|transaction| transaction.began = Some(began));
        began
    });
    if mode != Mode::Site {
        return false;
    }
    if !site().is_own_database() {
        refuse("changes in other SQL databases of the server");
    }
    if writer::is_companion() {
        refuse("writes that a replica forwards");
    }
    if transaction.is_sealed {
        refuse("changes by a library during the commit");
    }
    true
}

pub fn push(change: &Change<'_>, keys: impl IntoIterator<Item = Key>) {
    WRITES.with_borrow_mut(|writes| writes.push(change, keys));
    if WRITES.with_borrow(WriteSet::is_too_large) {
        refuse(&format!(
            "more than {} MB of changes in a transaction",
            WriteSet::MAX_BYTES >> 20
        ));
    }
}

pub fn fence() -> Option<Fence> {
    CURRENT.get().fence
}

/// Notes a fence that may have been granted. The applier renews it, and the transaction's end lifts it.
pub fn set_fence(fence: Fence) {
    update(|transaction| transaction.fence = Some(fence));
    own_session().fence.store(fence.token.0, SeqCst);
}

/// Takes the site's generation again, if the transaction has not yet noted a change that could be outdated.
pub fn renew_generation() {
    if WRITES.with_borrow(WriteSet::is_empty) {
        update(|transaction| transaction.began = None);
    }
}

/// Makes the transaction log an entry, and wait until its position is durable at this site.
pub fn log_durably() {
    begin_write();
    update(|transaction| transaction.must_log = true);
    xact::wait_at_commit();
}

/// Makes this the only transaction that can commit. After its end, the applier reads the site's tables again.
pub fn begin_switch() {
    let transaction = CURRENT.get();
    if transaction.switches_mode {
        return;
    }
    site().known_mode();
    if transaction.began.is_some() {
        refuse("enabling, enrolling or disabling a site in a transaction that has written");
    }
    if site().is_switching.swap(true, SeqCst) {
        lose("another session is enabling, enrolling or disabling this site");
    }
    update(|transaction| transaction.switches_mode = true);
    xact::wait_at_commit();
    while state::sessions().any(|session| session.is_committing.load(SeqCst)) {
        backend::sleep(None, POLL);
    }
}

/// Opens the table for [`record`]. A session does that before it asks the journal, so that it needs no lock afterwards.
pub fn open_progress() -> Table {
    Table::open(PROGRESS, pg_sys::RowExclusiveLock)
        .unwrap_or_else(|| refuse("dropping the extension pg_quorum"))
}

/// Makes a position commit with this transaction. The journal has it, so the commit does not wait for this site's quorum.
pub fn record(progress: Table, position: Position, changes_schema: bool) {
    progress.insert_number(position.0);
    progress.close();
    update(|transaction| transaction.records = Some((position, changes_schema)));
    xact::skip_wait_at_commit();
}

fn before_commit() {
    blockers::raise_if_rolled_back();
    let transaction = CURRENT.get();
    let Some((mode, generation)) = transaction.began else {
        return;
    };
    let writes = WRITES.take();
    if mode == Mode::Site && writes.is_empty() && !transaction.must_log {
        return;
    }
    update(|transaction| transaction.is_sealed = true);
    own_session().is_committing.store(true, SeqCst);
    // The position is read first: a change of the schema raises the generation before it counts as applied.
    let applied = site().applied();
    if site().is_switching.load(SeqCst) || site().generation.load(SeqCst) != generation {
        lose("the schema or the role of this site has changed");
    }
    match mode {
        Mode::Site => commit::submit(&writes, applied, transaction.fence),
        Mode::Copy if site().is_own_database() => {
            if let Some(progress) = Table::open(PROGRESS, pg_sys::RowExclusiveLock) {
                progress.insert_number(0);
                progress.close();
            }
            xact::wait_at_commit();
        }
        _ => {}
    }
}

fn end(has_committed: bool) {
    let transaction = CURRENT.take();
    WRITES.take();
    SAVEPOINTS.take();
    commit::end();
    blockers::end_transaction();
    ddl::end_transaction();
    if let (Some(fence), None) = (transaction.fence, transaction.records) {
        connection::notify(&Request::Cancel(fence.token));
    }
    if has_committed && transaction.is_sealed && site().mode() == Mode::Copy && site().is_own_database() {
        site().set_mode(Mode::Plain);
    }
    HAS_SWITCHED.set(transaction.switches_mode);
    match transaction.records.filter(|_| has_committed) {
        Some((position, true)) => UNPUBLISHED.set(Some(position)),
        // The rows are still locked, so the next writer of one of them has this position in its base.
        Some((position, false)) => publish(position),
        None if transaction.began.is_some() || transaction.fence.is_some() => release(),
        None => {}
    }
    snapshots::end_transaction();
}

fn publish(position: Position) {
    site().commit_end.store(wal::last_commit_end().0, SeqCst);
    site().committed.store(position.0, SeqCst);
    site().set_applied(position);
    release();
}

/// Ends the transaction's turn, if it has one.
fn release() {
    let session = own_session();
    session.fence.store(0, SeqCst);
    session.is_committing.store(false, SeqCst);
    if session.token.swap(0, SeqCst) != 0 {
        site().applier.wake();
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn at_event(event: XactEvent::Type, _argument: *mut c_void) {
    match event {
        XactEvent::XACT_EVENT_PRE_COMMIT => before_commit(),
        XactEvent::XACT_EVENT_PRE_PREPARE => refuse("PREPARE TRANSACTION"),
        XactEvent::XACT_EVENT_COMMIT => end(true),
        XactEvent::XACT_EVENT_ABORT => end(false),
        _ => {}
    }
}

/// `CommitTransaction` (xact.c 15.18) sends its invalidations between the transaction's callbacks and this one.
#[pg_guard]
unsafe extern "C-unwind" fn at_release(
    phase: ResourceReleasePhase::Type,
    _is_commit: bool,
    _is_top_level: bool,
    _argument: *mut c_void,
) {
    if phase != ResourceReleasePhase::RESOURCE_RELEASE_LOCKS {
        return;
    }
    if HAS_SWITCHED.take() {
        site().set_mode(Mode::Unknown);
        site().generation.fetch_add(1, SeqCst);
        site().is_switching.store(false, SeqCst);
        site().applier.wake();
    }
    if let Some(position) = UNPUBLISHED.take() {
        site().generation.fetch_add(1, SeqCst);
        publish(position);
        snapshots::end_transaction();
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn at_savepoint(
    event: SubXactEvent::Type,
    own: SubTransactionId,
    _parent: SubTransactionId,
    _argument: *mut c_void,
) {
    let pop = || SAVEPOINTS.with_borrow_mut(|savepoints| savepoints.pop_if(|(id, _)| *id == own));
    match event {
        SubXactEvent::SUBXACT_EVENT_START_SUB => {
            let mark = WRITES.with_borrow(WriteSet::mark);
            SAVEPOINTS.with_borrow_mut(|savepoints| savepoints.push((own, mark)));
        }
        SubXactEvent::SUBXACT_EVENT_COMMIT_SUB => drop(pop()),
        SubXactEvent::SUBXACT_EVENT_ABORT_SUB => {
            if let Some((_, mark)) = pop() {
                WRITES.with_borrow_mut(|writes| writes.roll_back(mark));
            }
            ddl::abort_savepoint(own);
        }
        _ => {}
    }
}
