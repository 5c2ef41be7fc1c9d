//! Utility commands: which run on the writer, which on the replica, and which are refused.

use std::ffi::{CStr, c_char};
use std::ptr::null_mut;
use std::sync::OnceLock;

use pgrx::pg_guard;
use pgrx::pg_sys::{self, ErrorData, NodeTag, PlannedStmt, ProcessUtilityContext};

use super::{error_of, errors};
use crate::forward::refusal::{self, refuse};
use crate::forward::statement::Statement;
use crate::forward::{protocol, replay, routing, session, writer};
use crate::hooks::xact;
use crate::pg::forward::commands::{self, Command};
use crate::pg::forward::needs::Need;
use crate::pg::forward::values::{self, Rows};
use crate::pg::forward::{backend, prepared, remote_report, settings};

static NEXT: OnceLock<pg_sys::ProcessUtility_hook_type> = OnceLock::new();

pub fn register() {
    // SAFETY: in _PG_init, the place where hook variables are set.
    let _ = NEXT.set(unsafe { (&raw mut pg_sys::ProcessUtility_hook).replace(Some(process_utility)) });
}

/// A command, and what is left to do for it.
struct Utility {
    /// Null if the command is not to run on this server.
    statement: *mut PlannedStmt,
    text: *const c_char,
    parameters: pg_sys::ParamListInfo,
    receiver: *mut pg_sys::DestReceiver,
    /// A DISCARD or CLOSE ALL for the companion, after the local one.
    discard: Option<&'static CStr>,
    /// After AND CHAIN, whether the transaction is about to commit.
    chain: Option<bool>,
    /// Why the modes cannot change. BEGIN first opens its block, or warns that it is open.
    rejected_modes: Option<&'static str>,
}

unsafe extern "C-unwind" fn process_utility(
    statement: *mut PlannedStmt,
    text: *const c_char,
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
    let is_clients = context == ProcessUtilityContext::PROCESS_UTILITY_TOPLEVEL;
    let is_routed = is_clients && routing::may_forward();
    let mut utility = Utility {
        statement,
        text,
        parameters,
        receiver,
        discard: None,
        chain: None,
        rejected_modes: None,
    };
    // SAFETY: the arguments that this hook was called with. This frame has no guard and nothing to drop.
    unsafe {
        let node = (*statement).utilityStmt;
        if refusal::is_pending() && backend::has_failed() {
            refusal::forget();
        }
        errors::repeat_refusal();
        if is_clients && (*node).type_ == NodeTag::T_VariableSetStmt && handle_call(node) {
            return;
        }
        if writer::is_companion() {
            check_in_companion(node);
        } else if is_routed {
            remote_report::throw(route(&raw mut utility));
        }
        if !utility.statement.is_null() {
            next(
                utility.statement,
                text,
                is_tree_shared,
                context,
                parameters,
                environment,
                receiver,
                completion,
            );
        }
        if is_routed {
            remote_report::throw(finish(&raw const utility));
        }
    }
}

/// Handles a replica's call to its companion. Returns false for any other command.
///
/// # Safety
/// `node` must be the node of a utility command.
#[pg_guard]
unsafe extern "C-unwind" fn handle_call(node: *mut pg_sys::Node) -> bool {
    // SAFETY: guaranteed by the caller.
    let Some(call) = (unsafe { commands::value_set_for(node, protocol::CALL) }) else {
        return false;
    };
    writer::handle(&call);
    // The replica can only replay a commit that is durable.
    xact::wait_at_commit();
    true
}

/// # Safety
/// `node` must be the node of a utility command that is about to run.
#[pg_guard]
unsafe extern "C-unwind" fn check_in_companion(node: *mut pg_sys::Node) {
    // SAFETY: guaranteed by the caller.
    unsafe { writer::check(commands::classify(node), || commands::name_of(node)) }
}

/// Runs the command on the writer, refuses it, or prepares it to run here.
///
/// # Safety
/// `utility` must hold the arguments of the hook.
#[pg_guard]
unsafe extern "C-unwind" fn route(utility: *mut Utility) -> *mut ErrorData {
    // SAFETY: guaranteed by the caller.
    let (utility, node) = unsafe { (&mut *utility, (*(*utility).statement).utilityStmt) };
    // SAFETY: guaranteed by the caller.
    let (command, name) = unsafe { (commands::classify(node), || commands::name_of(node)) };
    // SAFETY: guaranteed by the caller.
    unsafe { prepared::note_command(node) };
    session::check_companion();
    if routing::is_moved() {
        settings::unlimit_lock_waits();
    }
    if !backend::has_failed() {
        routing::begin_statement();
    }
    let need = match command {
        Command::Chain { is_commit } => {
            utility.chain = Some(is_commit && !backend::has_failed());
            None
        }
        Command::CloseAll => {
            utility.discard = routing::is_moved().then_some(c"CLOSE ALL");
            None
        }
        Command::DiscardAll | Command::DiscardSequences => {
            utility.discard = Some(if command == Command::DiscardAll {
                c"DISCARD ALL"
            } else {
                c"DISCARD SEQUENCES"
            });
            None
        }
        _ if backend::has_failed() || !routing::is_on() => None,
        Command::SetModes => {
            if !backend::has_taken_snapshot() {
                replay::check_lag();
            }
            // SAFETY: the command is of this kind.
            let (statement, change) = unsafe { commands::split_modes(utility.statement) };
            utility.rejected_modes = routing::change_modes(change).err();
            utility.statement = statement;
            None
        }
        _ => need_of(command, name),
    };
    if !need.is_some_and(routing::runs_on_writer) {
        return null_mut();
    }
    // SAFETY: guaranteed by the caller. The portal's memory context is current.
    unsafe {
        let statement = &*std::mem::replace(&mut utility.statement, null_mut());
        let (text, parameters) = (
            CStr::from_ptr(utility.text),
            values::parameters(utility.parameters),
        );
        let statement = Statement::new(text, statement.stmt_location, statement.stmt_len, parameters);
        errors::set_has_read_old_data(false);
        let mut rows = Rows::new(pg_sys::UtilityTupleDescriptor(node));
        error_of(session::execute(&statement, &mut rows).map(|_| rows.send_to(utility.receiver)))
    }
}

/// Returns the need of a command that can run on the writer. Raises an error for one that can run on neither server.
fn need_of(command: Command, name: impl FnOnce() -> String) -> Option<Need> {
    match command {
        Command::Action | Command::Seed => Some(Need::Function),
        Command::Explain(need) => Some(need),
        Command::Lock { .. } => {
            // SAFETY: a constant text. In recovery, PostgreSQL would raise another error first.
            unsafe { pg_sys::RequireTransactionBlock(true, c"LOCK TABLE".as_ptr()) };
            Some(Need::Function)
        }
        Command::SetConstraints => {
            if routing::runs_on_writer(Need::Function) {
                // SAFETY: a constant text. The companion is always in a block, and would not warn.
                unsafe { pg_sys::WarnNoTransactionBlock(true, c"SET CONSTRAINTS".as_ptr()) };
            }
            Some(Need::Function)
        }
        Command::ShowIsolation => routing::is_serializable().then_some(Need::None),
        Command::RuleAction => refuse("statements that rules rewrite"),
        Command::ReadsHere if routing::runs_on_writer(Need::None) => refuse(&format!(
            "this {} in a transaction that runs on the writer",
            name()
        )),
        Command::ImportSnapshot if routing::runs_on_writer(Need::None) => {
            refuse("SET TRANSACTION SNAPSHOT in a transaction that runs on the writer")
        }
        // In a read-only transaction, PostgreSQL's own error is the right one.
        Command::Unsupported if routing::is_moved() || !routing::is_read_only() => refuse(&name()),
        _ => None,
    }
}

/// Runs after a client's command has succeeded.
///
/// # Safety
/// `utility` must point to a live value.
#[pg_guard]
unsafe extern "C-unwind" fn finish(utility: *const Utility) -> *mut ErrorData {
    // SAFETY: guaranteed by the caller.
    let utility = unsafe { &*utility };
    if let Some(message) = utility.rejected_modes {
        routing::reject_modes(message);
    }
    if let Some(is_commit) = utility.chain {
        routing::chain(is_commit);
    }
    let result = utility.discard.map_or(Ok(()), session::discard);
    session::limit_lock_waits();
    error_of(result)
}
