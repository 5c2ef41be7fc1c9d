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
use super::state::{self, site};
use super::transaction::{self, Fence};
use super::{applier, blockers, refusals, session, snapshots};
use crate::pg::session::nodes::text;
use crate::pg::sites::objects::{self, Touched};
use crate::pg::sites::statements::{self, Forecast, Kind, SETTINGS, mentions};
use crate::pg::sites::{backend, refuse};
use crate::settings::sites as settings;

/// They return the same at all sites, because a statement's start times travel with it.
const CLOCKS: [u32; 3] = [
    pg_sys::F_NOW,
    pg_sys::F_TRANSACTION_TIMESTAMP,
    pg_sys::F_STATEMENT_TIMESTAMP,
];
/// The system columns and the casts whose values differ between sites, though no function computes them.
const LOCAL_VALUES: [&str; 15] = [
    "cmax",
    "cmin",
    "ctid",
    "tableoid",
    "xmax",
    "xmin",
    "regclass",
    "regcollation",
    "regnamespace",
    "regoper",
    "regoperator",
    "regproc",
    "regprocedure",
    "regrole",
    "regtype",
];

static NEXT: OnceLock<pg_sys::ProcessUtility_hook_type> = OnceLock::new();

/// The outermost DDL statement that is running.
#[derive(Default)]
struct Running {
    savepoint: SubTransactionId,
    text: CString,
    forecast: Forecast,
    /// The roles and the settings at its start.
    users: [Vec<u8>; 2],
    settings: Vec<(&'static str, Vec<u8>)>,
    touched: Touched,
    mutable_function: Option<Oid>,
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
    RUNNING.with_borrow_mut(|running| {
        running.iter_mut().for_each(|running| {
            running
                .touched
                .note(access, (catalog, object, column), is_temporary)
        })
    });
    true
}

pub fn note_mutable_function(function: Oid) {
    if IS_SHARED.get() && !CLOCKS.contains(&function.to_u32()) {
        RUNNING.with_borrow_mut(|running| {
            running
                .iter_mut()
                .for_each(|running| running.mutable_function = Some(function))
        });
    }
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
    // A COMMIT fails in the transaction's callback, so that it still ends the transaction.
    // SAFETY: as above.
    if !unsafe { statements::ends_transaction(node) } {
        blockers::raise_if_rolled_back();
    }
    let is_nested = RUNNING.with_borrow(Option::is_some);
    // PostgreSQL makes up subcommands of its own. The only one that needs a check comes from a change of an identity column.
    // SAFETY: as above.
    if context == ProcessUtilityContext::PROCESS_UTILITY_SUBCOMMAND
        && unsafe { (*node).type_ } != NodeTag::T_AlterSeqStmt
    {
        return false;
    }
    // SAFETY: as above.
    let kind = unsafe { statements::classify(node) };
    if kind != Kind::Session {
        // SAFETY: in a transaction.
        unsafe { session::before_statement() };
    }
    // These run no code of users, and must be able to check a value of `role`. The applier restores its restrictions afterwards.
    // SAFETY: as above.
    unsafe {
        if IS_REPLAY_NEXT.take()
            && matches!(
                (*node).type_,
                NodeTag::T_AlterRoleSetStmt | NodeTag::T_AlterDatabaseSetStmt
            )
        {
            pg_sys::SetUserIdAndSecContext(pg_sys::GetUserId(), 0);
        }
    }
    if settings::has_local_changes() || applier::is_this_process() && is_nested {
        return false;
    }
    match kind {
        Kind::Notify => refusals::check_signal("NOTIFY"),
        Kind::Refused(what) if transaction::begin_write() => refuse(&what),
        Kind::Ddl if applier::is_this_process() => refuse("DDL by the functions of an index"),
        // SAFETY: as above.
        Kind::Ddl if !is_nested => return unsafe { begin(statement, CStr::from_ptr(source)) },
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
            forecast: forecast(),
            users: [pg_sys::GetUserId(), pg_sys::GetSessionUserId()].map(|role| {
                CStr::from_ptr(pg_sys::GetUserNameFromId(role, false))
                    .to_bytes()
                    .to_vec()
            }),
            settings: SETTINGS.into_iter().filter_map(setting).collect(),
            touched: Touched::default(),
            mutable_function: None,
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
    if let Some(schema) = objects::temporary_schema() {
        let lifetimes = running.touched.lifetimes();
        if lifetimes.has_permanent && (lifetimes.has_temporary || !is_shared) {
            refuse("DDL on both temporary and permanent objects");
        }
        if lifetimes.has_temporary || !is_shared {
            return;
        }
        let names = backend::run_as_superuser(&format!(
            "SELECT quorum_sites.site_names_in('{}'::oid)",
            schema.to_u32()
        ));
        let source = running.text.to_bytes();
        let names_schema = source
            .windows(8)
            .any(|word| word.eq_ignore_ascii_case(b"pg_temp.") || word.eq_ignore_ascii_case(b"pg_temp_"));
        if names_schema || names.iter().any(|name| mentions(source, name)) {
            refuse("this DDL while it mentions a temporary object of the session");
        }
    }
    assert!(is_shared, "a temporary relation has a temporary schema");
    check_relations(&running);
    align_sequences(&running.touched);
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

fn oid_array(oids: &[Oid]) -> String {
    format!(
        "'{{{}}}'::oid[]",
        Vec::from_iter(oids.iter().map(|oid| oid.to_u32().to_string())).join(",")
    )
}

/// Refuses relations that sites cannot share, and values that another site would compute differently.
fn check_relations(running: &Running) {
    let (forecast, mut relations) = (running.forecast, running.touched.relations());
    relations.extend(forecast.altered_table);
    let query = format!(
        "SELECT problem FROM quorum_sites.site_problems({}) WHERE prevents_sites",
        oid_array(&relations)
    );
    if !relations.is_empty()
        && let Some(problem) = backend::run_as_superuser(&query).first()
    {
        refuse(&String::from_utf8_lossy(problem));
    }
    // SAFETY: catalog lookups in a transaction.
    let (function, draws_numbers) = unsafe {
        let function = running
            .mutable_function
            .filter(|_| !forecast.builds_index)
            .map(|function| text(pg_sys::get_func_name(function)));
        (
            function,
            forecast.adds_column && !sequences_among(running.touched.created_relations()).is_empty(),
        )
    };
    let is_mentioned =
        |word: &&str| forecast.computes_values && mentions(running.text.to_bytes(), word.as_bytes());
    let source = function
        .or(draws_numbers.then(|| "a sequence".to_owned()))
        .or(LOCAL_VALUES.into_iter().find(is_mentioned).map(str::to_owned));
    let is_empty = |table: Oid| {
        backend::run_as_superuser(&format!(
            "SELECT quorum_sites.site_is_empty('{}'::oid)",
            table.to_u32()
        )) == [b"t"]
    };
    if let Some(source) = source
        && !forecast.altered_table.is_some_and(is_empty)
    {
        refuse(&format!(
            "DDL that computes values with {source}, which is not immutable"
        ));
    }
}

fn sequences_among(relations: &[Oid]) -> Vec<Oid> {
    // SAFETY: a catalog lookup in a transaction.
    Vec::from_iter(
        relations
            .iter()
            .copied()
            .filter(|id| unsafe { pg_sys::get_rel_relkind(*id) } as u8 == pg_sys::RELKIND_SEQUENCE),
    )
}

/// Gives this site its own numbers of the sequences that a statement has created or restarted.
fn align_sequences(touched: &Touched) {
    // TRUNCATE does not report the sequences that it restarts.
    let restarts_any = touched.has_truncated();
    let (changed, created) = (
        sequences_among(&touched.relations()),
        sequences_among(touched.created_relations()),
    );
    if restarts_any || !changed.is_empty() {
        let changed = if restarts_any {
            "NULL::oid[]".to_owned()
        } else {
            oid_array(&changed)
        };
        backend::run_as_superuser(&format!(
            "SELECT quorum_sites.site_align_sequences({changed}, {}, false)",
            oid_array(&created)
        ));
    }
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
    let touched = RUNNING.take().expect("DDL is running").touched;
    // SAFETY: in a transaction, after a statement.
    unsafe { pg_sys::CommandCounterIncrement() };
    align_sequences(&touched);
}
