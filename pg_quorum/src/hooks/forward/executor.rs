//! Decides where a query runs when its execution starts. A cached plan may run here once, and on the writer the next time.

use std::ffi::{c_char, c_int, c_void};
use std::ptr::null_mut;
use std::sync::OnceLock;

use pgrx::pg_guard;
use pgrx::pg_sys::{self, ObjectAccessType, Oid};

use super::{errors, scan};
use crate::forward::refusal::refuse;
use crate::forward::{routing, session, writer};
use crate::pg::forward::needs::{self, Findings, Need};
use crate::pg::forward::plans::{self, Origin};
use crate::pg::forward::{backend, cursors};

static NEXT_PLANNER: OnceLock<pg_sys::planner_hook_type> = OnceLock::new();
static NEXT_START: OnceLock<pg_sys::ExecutorStart_hook_type> = OnceLock::new();
static NEXT_ACCESS: OnceLock<pg_sys::object_access_hook_type> = OnceLock::new();

unsafe extern "C-unwind" {
    /// Without pgrx's guard, which would reduce an ERROR to its main fields.
    fn standard_planner(
        query: *mut pg_sys::Query,
        text: *const c_char,
        options: c_int,
        parameters: pg_sys::ParamListInfo,
    ) -> *mut pg_sys::PlannedStmt;
}

pub fn register() {
    // SAFETY: in _PG_init, the place where hook variables are set.
    unsafe {
        let _ = NEXT_PLANNER.set((&raw mut pg_sys::planner_hook).replace(Some(planner)));
        let _ = NEXT_START.set((&raw mut pg_sys::ExecutorStart_hook).replace(Some(executor_start)));
        let _ = NEXT_ACCESS.set((&raw mut pg_sys::object_access_hook).replace(Some(object_access)));
    }
}

unsafe extern "C-unwind" fn planner(
    query: *mut pg_sys::Query,
    text: *const c_char,
    options: c_int,
    parameters: pg_sys::ParamListInfo,
) -> *mut pg_sys::PlannedStmt {
    let next = NEXT_PLANNER.get().copied().flatten().unwrap_or(standard_planner);
    // SAFETY: the arguments that this hook was called with.
    unsafe {
        if !routing::may_forward() {
            return next(query, text, options, parameters);
        }
        let mut found = None;
        let mut plan = before_planning(query, text, &raw mut found);
        if plan.is_null() {
            plan = next(query, text, options, parameters);
        }
        after_planning(plan, &raw const found);
        plan
    }
}

/// Searches the query before the planner changes it. Returns null, or a plan to use instead of the planner's.
///
/// # Safety
/// The first arguments must be the planner's, and `found` must point to a live value.
#[pg_guard]
unsafe extern "C-unwind" fn before_planning(
    query: *mut pg_sys::Query,
    text: *const c_char,
    found: *mut Option<Findings>,
) -> *mut pg_sys::PlannedStmt {
    // SAFETY: guaranteed by the caller.
    unsafe {
        // Here, the function would not see the transaction's writes, and might fail for that reason.
        let must_not_plan = (*found).insert(needs::search(query)).has_stable_function
            && routing::runs_on_writer(Need::None)
            && (plans::is_clients_text(text) || plans::is_executed_text(text));
        if must_not_plan {
            plans::placeholder(query)
        } else {
            null_mut()
        }
    }
}

/// # Safety
/// `plan` must be the planner's result, and `found` must point to a live value.
#[pg_guard]
unsafe extern "C-unwind" fn after_planning(plan: *mut pg_sys::PlannedStmt, found: *const Option<Findings>) {
    // SAFETY: guaranteed by the caller.
    unsafe { (*found).into_iter().for_each(|found| plans::mark(plan, found)) }
}

unsafe extern "C-unwind" fn executor_start(query: *mut pg_sys::QueryDesc, flags: c_int) {
    let next = NEXT_START
        .get()
        .copied()
        .flatten()
        .expect("`statements` has registered its hook before");
    // SAFETY: the arguments that this hook was called with.
    unsafe {
        errors::repeat_refusal();
        if writer::is_companion() {
            note_cursor();
        } else if !routing::may_forward() {
            routing::note_local_read();
        } else if flags.cast_unsigned() & pg_sys::EXEC_FLAG_EXPLAIN_ONLY == 0 {
            route(query);
        }
        next(query, flags);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn note_cursor() {
    cursors::note_active();
}

/// Replaces the plan of a query that must run on the writer.
///
/// # Safety
/// `query` must be the argument of `ExecutorStart`.
#[pg_guard]
unsafe extern "C-unwind" fn route(query: *mut pg_sys::QueryDesc) {
    // SAFETY: guaranteed by the caller.
    let ((origin, need), reads_clock) =
        unsafe { (plans::examine(query), plans::reads_clock((*query).plannedstmt)) };
    crate::hooks::versions::register_executor_run();
    cursors::note_active();
    // SAFETY: guaranteed by the caller.
    if unsafe { plans::is_placeholder((*query).plannedstmt) }
        && (origin == Origin::Function || !routing::runs_on_writer(need))
    {
        refuse("a change of the transaction's modes between the Bind and the Execute of a query");
    }
    if origin == Origin::Function {
        // With forwarding on, the statement that calls the function has been routed, or is only being planned.
        if !routing::is_on() {
            routing::note_local_read();
        } else if routing::is_moved() {
            errors::set_has_read_old_data(true);
        }
        return;
    }
    routing::begin_statement();
    session::check_companion();
    match origin {
        _ if !routing::runs_on_writer(need) => {
            session::confirm_writer();
            routing::note_local_read();
            if reads_clock {
                routing::note_clock_read();
            }
        }
        // SAFETY: guaranteed by the caller.
        Origin::Client => unsafe { (*query).plannedstmt = scan::plan((*query).plannedstmt, need) },
        // The writer would run all of them for each.
        Origin::Rule => refuse("statements that rules rewrite"),
        Origin::Command | Origin::Function => {
            refuse("DECLARE, COPY or EXPLAIN of a query that must run on the writer")
        }
    }
}

unsafe extern "C-unwind" fn object_access(
    access: ObjectAccessType::Type,
    class: Oid,
    object: Oid,
    sub: c_int,
    argument: *mut c_void,
) {
    let next = NEXT_ACCESS
        .get()
        .copied()
        .flatten()
        .expect("`utility` has registered its hook before");
    // SAFETY: the arguments that this hook was called with.
    unsafe {
        if access == ObjectAccessType::OAT_FUNCTION_EXECUTE {
            if writer::is_companion() {
                writer::note_effect(|effects| {
                    effects.has_locked |= needs::is_session_lock_function(object);
                    effects.has_seeded |= object.to_u32() == pg_sys::F_SETSEED;
                });
            } else if routing::may_forward() {
                check_function(object);
            }
        }
        next(access, class, object, sub, argument);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn check_function(function: Oid) {
    if routing::is_on() {
        // A lock on this replica would not exclude the sessions that take it on the writer.
        let unlocks_all = function.to_u32() == pg_sys::F_PG_ADVISORY_UNLOCK_ALL;
        if needs::is_session_lock_function(function)
            || needs::is_transaction_lock_function(function)
            || (unlocks_all && session::has_companion())
        {
            refuse("advisory locks in a query that runs on the replica");
        }
        if backend::is_outside_statement() && routing::runs_on_writer(Need::None) {
            refuse("fast-path function calls in a transaction that runs on the writer");
        }
    }
}
