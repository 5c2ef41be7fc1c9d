//! DDL at a site. It takes the journal's fence, runs, is checked by what it has touched, and then travels as text.
//!
//! DDL on temporary objects stays local. A statement that could mean something else at another site is refused.

use std::cell::{Cell, RefCell};
use std::ffi::{CStr, CString, c_char};
use std::sync::OnceLock;
use std::time::Instant;

use pgrx::pg_guard;
use pgrx::pg_sys::{
    self, NodeTag, ObjectAccessType, Oid, PlannedStmt, ProcessUtilityContext, SubTransactionId,
};
use sites::{Answer, Change, Position, Request, Statement, Token};

use super::connection::{self, RETRY_PAUSE};
use super::effects::Effects;
use super::state::{self, site};
use super::transaction::{self, Fence};
use super::{applier, blockers, refusals, session, snapshots};
use crate::pg::sites::objects;
use crate::pg::sites::statements::{self, Kind, SETTINGS};
use crate::pg::sites::{backend, refuse};
use crate::settings::sites as settings;

static NEXT: OnceLock<pg_sys::ProcessUtility_hook_type> = OnceLock::new();

/// The outermost DDL statement that is running.
#[derive(Default)]
struct Running {
    savepoint: SubTransactionId,
    text: CString,
    /// The roles and the settings at its start.
    users: [Vec<u8>; 2],
    settings: Vec<(&'static str, Vec<u8>)>,
    effects: Effects,
}

thread_local! {
    static RUNNING: RefCell<Option<Running>> = const { RefCell::new(None) };
    /// Whether that statement is meant for all sites.
    static IS_SHARED: Cell<bool> = const { Cell::new(false) };
    /// Whether the next statement is one of the journal, and not one that a function of it runs.
    static IS_REPLAY_NEXT: Cell<bool> = const { Cell::new(false) };
}

pub fn register() {
    // SAFETY: in _PG_init, the place where hook variables are set.
    let _ = NEXT.set(unsafe { (&raw mut pg_sys::ProcessUtility_hook).replace(Some(process_utility)) });
}

/// Whether DDL is running that the other sites will run again.
pub fn is_running() -> bool {
    IS_SHARED.get()
}

/// Whether the applier is in [`replay`].
pub fn is_replaying() -> bool {
    RUNNING.with_borrow(Option::is_some)
}

pub fn end_transaction() {
    abort_savepoint(0);
}

pub fn abort_savepoint(savepoint: SubTransactionId) {
    RUNNING.with_borrow_mut(|running| running.take_if(|running| running.savepoint >= savepoint));
    IS_SHARED.set(IS_SHARED.get() && RUNNING.with_borrow(Option::is_some));
}

/// Returns false if no DDL is running.
pub fn note_object(access: ObjectAccessType::Type, catalog: Oid, object: Oid, column: i32) -> bool {
    if RUNNING.with_borrow(Option::is_none) {
        return false;
    }
    let is_temporary = objects::is_dropping_temporary(access, catalog, object);
    note(|effects| {
        effects
            .touched
            .note(access, (catalog, object, column), is_temporary)
    });
    true
}

pub fn note_mutable_function(function: Oid, is_volatile: bool) {
    if IS_SHARED.get() {
        note(|effects| effects.note_function(function, is_volatile));
    }
}

fn note(change: impl FnOnce(&mut Effects)) {
    RUNNING.with_borrow_mut(|running| running.as_mut().map(|running| change(&mut running.effects)));
}

/// Has no pgrx guard, and holds nothing that needs dropping.
unsafe extern "C-unwind" fn process_utility(
    statement: *mut PlannedStmt,
    source: *const c_char,
    is_tree_shared: bool,
    context: ProcessUtilityContext::Type,
    parameters: pg_sys::ParamListInfo,
    environment: *mut pg_sys::QueryEnvironment,
    receiver: *mut pg_sys::DestReceiver,
    completion: *mut pg_sys::QueryCompletion,
) {
    let next = NEXT
        .get()
        .copied()
        .flatten()
        .expect("`utility` has registered its hook before");
    // SAFETY: the arguments that this hook was called with.
    unsafe {
        if blockers::is_rolled_back() && !blockers::should_run((*statement).utilityStmt) {
            return;
        }
        let is_outermost_ddl = prepare(statement, source, context);
        next(
            statement,
            source,
            is_tree_shared,
            context,
            parameters,
            environment,
            receiver,
            completion,
        );
        if is_outermost_ddl {
            finish();
        }
    }
}

/// # Safety
/// The arguments must be those of the hook.
#[pg_guard]
unsafe extern "C-unwind" fn prepare(
    statement: *mut PlannedStmt,
    source: *const c_char,
    context: ProcessUtilityContext::Type,
) -> bool {
    // SAFETY: guaranteed by the caller. This holds for all blocks here.
    let (statement, node) = unsafe { (&*statement, (*statement).utilityStmt) };
    let is_nested = RUNNING.with_borrow(Option::is_some);
    let is_subcommand = context == ProcessUtilityContext::PROCESS_UTILITY_SUBCOMMAND;
    // PostgreSQL makes up subcommands of its own. The only one that needs a check comes from a change of an identity column.
    // SAFETY: as above.
    if is_subcommand && unsafe { (*node).type_ } != NodeTag::T_AlterSeqStmt {
        return false;
    }
    // SAFETY: as above.
    let kind = unsafe { statements::classify(node) };
    if kind != Kind::Session {
        // SAFETY: in a transaction.
        unsafe { session::before_statement() };
    }
    if IS_REPLAY_NEXT.take() {
        // These run no code of users, and must be able to check a value of `role`. The applier restores its restrictions afterwards.
        // SAFETY: as above.
        unsafe {
            if matches!(
                (*node).type_,
                NodeTag::T_AlterRoleSetStmt | NodeTag::T_AlterDatabaseSetStmt
            ) {
                pg_sys::SetUserIdAndSecContext(pg_sys::GetUserId(), 0);
            }
        }
        return false;
    }
    if settings::has_local_changes() {
        return false;
    }
    // SAFETY: a plain variable of this process.
    let is_part = is_nested && (is_subcommand || unsafe { pg_sys::creating_extension });
    match kind {
        Kind::Notify => refusals::check_signal("NOTIFY"),
        Kind::Refused(what) if transaction::begin_write() => refuse(&what),
        Kind::Ddl if is_part => {}
        Kind::Ddl if is_nested || applier::is_this_process() => {
            refuse("DDL by a function that other DDL or an index calls")
        }
        // SAFETY: as above.
        Kind::Ddl => return unsafe { begin(statement, CStr::from_ptr(source)) },
        _ => {}
    }
    false
}

/// Returns false in a plain database.
///
/// # Safety
/// `statement` must be DDL of `source`.
unsafe fn begin(statement: &PlannedStmt, source: &CStr) -> bool {
    // SAFETY: guaranteed by the caller.
    let forecast = || unsafe { statements::forecast(statement.utilityStmt) };
    let is_shared = !forecast().is_temporary;
    if is_shared && !transaction::begin_write() || !is_shared && site().known_mode() != state::Mode::Site {
        return false;
    }
    if is_shared {
        // SAFETY: a constant text. PostgreSQL would raise this error only after the fence.
        unsafe { pg_sys::PreventCommandIfReadOnly(c"DDL".as_ptr()) };
        take_fence();
    }
    let setting = |name: &'static str| {
        // SAFETY: a C string. The result is null or a C string, which is copied immediately.
        let value = unsafe {
            pg_sys::GetConfigOption(backend::c_text(name.as_bytes()).as_ptr(), true, false)
                .as_ref()
                .map(|value| CStr::from_ptr(value))
        };
        Some((name, value?.to_bytes().to_vec()))
    };
    // SAFETY: guaranteed by the caller, and catalog lookups in a transaction.
    let running = unsafe {
        Running {
            savepoint: pg_sys::GetCurrentSubTransactionId(),
            text: if is_shared {
                statements::text_of(statement, source)
            } else {
                CString::default()
            },
            users: [pg_sys::GetUserId(), pg_sys::GetSessionUserId()].map(|role| {
                CStr::from_ptr(pg_sys::GetUserNameFromId(role, false))
                    .to_bytes()
                    .to_vec()
            }),
            settings: SETTINGS.into_iter().filter_map(setting).collect(),
            effects: Effects::of(forecast()),
        }
    };
    RUNNING.set(Some(running));
    IS_SHARED.set(is_shared);
    true
}

/// Stops the commits of all sites, and waits until this one has applied the earlier ones.
fn take_fence() {
    if transaction::fence().is_none_or(|fence| fence.base == Position::default()) {
        let token = transaction::fence().map_or_else(|| Token(backend::random()), |fence| fence.token);
        transaction::set_fence(Fence {
            token,
            base: Position::default(),
        });
        let deadline = state::deadline();
        let is_over = || Instant::now() >= deadline;
        let last = loop {
            match connection::ask(&Request::Fence(token)) {
                Answer::Accepted(last) => break last,
                Answer::Refused(_) if is_over() => {
                    transaction::lose("another transaction is changing the schema")
                }
                Answer::Refused(_) => backend::sleep(None, RETRY_PAUSE),
            }
        };
        snapshots::wait_for(last, &is_over).unwrap_or_else(|trouble| trouble.raise());
        transaction::set_fence(Fence { token, base: last });
        transaction::renew_generation();
        if !transaction::begin_write() {
            transaction::lose("the site has been disabled");
        }
    }
    if snapshots::may_have_old_schema() {
        transaction::lose("the schema has changed");
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn finish() {
    let (running, is_shared) = (RUNNING.take().expect("DDL is running"), IS_SHARED.take());
    // SAFETY: in a transaction, after a statement.
    unsafe { pg_sys::CommandCounterIncrement() };
    let effects = &running.effects;
    if !effects.is_for_all_sites(running.text.to_bytes(), is_shared) {
        return;
    }
    effects.check(running.text.to_bytes());
    effects.align_sequences();
    let [current_user, session_user] = &running.users;
    let statement = Statement {
        text: running.text.to_bytes(),
        current_user,
        session_user,
        // SAFETY: plain variables of this process.
        start_times: unsafe {
            [
                pg_sys::GetCurrentTransactionStartTimestamp(),
                pg_sys::GetCurrentStatementStartTimestamp(),
            ]
        },
        settings: Vec::from_iter(
            running
                .settings
                .iter()
                .map(|(name, value)| (name.as_bytes(), &value[..])),
        ),
    };
    transaction::push(&Change::Statement(statement), []);
}

/// Runs DDL of the journal in the applier.
pub fn replay(run: impl FnOnce()) {
    RUNNING.set(Some(Running {
        // SAFETY: in a transaction.
        savepoint: unsafe { pg_sys::GetCurrentSubTransactionId() },
        ..Running::default()
    }));
    IS_REPLAY_NEXT.set(true);
    run();
    let effects = RUNNING.take().expect("DDL is running").effects;
    // SAFETY: in a transaction, after a statement.
    unsafe { pg_sys::CommandCounterIncrement() };
    effects.align_sequences();
}
