//! Decides where a query runs when its execution starts. A cached plan may run here once, and on the writer the next time.

use std::ffi::{c_char, c_int, c_void};
use std::sync::OnceLock;

use pgrx::pg_guard;
use pgrx::pg_sys::{self, ObjectAccessType, Oid};

use super::scan;
use crate::forward::{routing, session, writer};
use crate::pg::forward::plans::{self, Origin};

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
        let mark = if routing::may_forward() {
            plans::mark_for(query)
        } else {
            0
        };
        let plan = next(query, text, options, parameters);
        if mark != 0 {
            plans::add_mark(plan, mark);
        }
        plan
    }
}

unsafe extern "C-unwind" fn executor_start(query: *mut pg_sys::QueryDesc, flags: c_int) {
    let next = NEXT_START
        .get()
        .copied()
        .flatten()
        .expect("`statements` has registered its hook before");
    // SAFETY: the arguments that this hook was called with.
    unsafe {
        if !routing::may_forward() {
            routing::note_local_read();
        } else if flags.cast_unsigned() & pg_sys::EXEC_FLAG_EXPLAIN_ONLY == 0 {
            route(query);
        }
        next(query, flags);
    }
}

/// Replaces the plan of a query that must run on the writer.
///
/// # Safety
/// `query` must be the argument of `ExecutorStart`.
#[pg_guard]
unsafe extern "C-unwind" fn route(query: *mut pg_sys::QueryDesc) {
    // SAFETY: guaranteed by the caller.
    let (origin, need) = unsafe { plans::examine(query) };
    if origin == Origin::Function {
        // With forwarding on, the statement that calls the function has been routed, or is only being planned.
        if !routing::is_on() {
            routing::note_local_read();
        }
        return;
    }
    routing::begin_statement();
    session::check_companion();
    match origin {
        _ if !routing::runs_on_writer(need) => routing::note_local_read(),
        // SAFETY: guaranteed by the caller.
        Origin::Client => unsafe { (*query).plannedstmt = scan::plan((*query).plannedstmt, need) },
        // The writer would run all of them for each.
        Origin::Rule => routing::refuse("statements that rules rewrite"),
        Origin::Command | Origin::Function => {
            routing::refuse("DECLARE, COPY or EXPLAIN of a query that must run on the writer")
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
        if writer::is_companion() || routing::may_forward() {
            check_access(access, class, object);
        }
        next(access, class, object, sub, argument);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn check_access(access: ObjectAccessType::Type, class: Oid, object: Oid) {
    if writer::is_companion() {
        // EXPLAIN ANALYZE can create a table without a utility command for that.
        if access == ObjectAccessType::OAT_POST_CREATE && class == pg_sys::RelationRelationId {
            routing::refuse("the creation of tables");
        }
    } else if access == ObjectAccessType::OAT_FUNCTION_EXECUTE
        && plans::is_advisory_lock_function(object)
        && routing::is_on()
    {
        // A lock on this replica would not exclude the sessions that take it on the writer.
        routing::refuse("advisory locks in a query that runs on the replica");
    }
}
