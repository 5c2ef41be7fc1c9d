//! Finds what a query needs from the writer, and keeps that in its plan.
//!
//! Only a `Query` can be searched for functions, but a cached plan is executed without it. So the plan carries the result as a
//! `PlanInvalItem` of a cache that does not exist. That survives `copyObject`, and matches no invalidation.

use std::ffi::{CStr, c_int, c_void};
use std::ptr::null_mut;
use std::sync::atomic::{AtomicBool, Ordering};

use pgrx::pg_sys::{self, CmdType, Node, NodeTag, Oid, PlannedStmt, Query};
use pgrx::{GucContext, GucFlags, GucRegistry, GucSetting, pg_guard};

use crate::pg::session::nodes::{list_cells, text};

/// The reason why a query would have to run on the writer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Need {
    None,
    /// It calls a function that may write, or that uses the writer's state.
    Function,
    /// It changes or locks rows.
    Write,
}

/// The IDs of the caches that do not exist.
const CALLS_FUNCTION: c_int = -7101;
const WRITES: c_int = -7102;
const COMES_FROM_RULE: c_int = -7103;

/// The beginnings of the names of the built-in volatile functions that need the writer. Apart from these, a built-in function
/// only concerns the server that runs it, or refuses to run on a standby.
const WRITERS_FUNCTIONS: [&str; 15] = [
    "nextval",
    "setval",
    "currval",
    "lastval",
    "pg_sequence_last_value",
    "pg_advisory_",
    "pg_try_advisory_",
    "pg_notify",
    "pg_logical_emit_message",
    "lo_",
    "loread",
    "lowrite",
    "query_to_xml",
    "ts_stat",
    "ts_rewrite",
];

static ARE_MARKED: AtomicBool = AtomicBool::new(false);

/// Defines the setting that turns forwarding on. From the first time that it is on, all plans of the process are marked.
pub fn define_switch(
    name: &'static CStr,
    summary: &'static CStr,
    detail: &'static CStr,
    setting: &'static GucSetting<bool>,
) {
    #[pg_guard]
    unsafe extern "C-unwind" fn assign(is_on: bool, _extra: *mut c_void) {
        if is_on && !ARE_MARKED.swap(true, Ordering::Relaxed) {
            // SAFETY: this only flags cached plans as invalid.
            unsafe { pg_sys::ResetPlanCache() }
        }
    }
    let (context, flags) = (GucContext::Userset, GucFlags::default());
    // SAFETY: the hook is guarded, and raises no error.
    unsafe {
        GucRegistry::define_bool_guc_with_hooks(
            name,
            summary,
            detail,
            setting,
            context,
            flags,
            None,
            Some(assign),
            None,
        );
    }
}

/// Whether forwarding has ever been on in this process.
pub fn are_marked() -> bool {
    ARE_MARKED.load(Ordering::Relaxed)
}

pub fn is_advisory_lock_function(function: Oid) -> bool {
    let of_session = pg_sys::F_PG_ADVISORY_LOCK_INT8..=pg_sys::F_PG_ADVISORY_UNLOCK_ALL;
    let of_transaction =
        pg_sys::F_PG_ADVISORY_XACT_LOCK_INT8..=pg_sys::F_PG_TRY_ADVISORY_XACT_LOCK_SHARED_INT4_INT4;
    of_session.contains(&function.to_u32()) || of_transaction.contains(&function.to_u32())
}

#[pg_guard]
unsafe extern "C-unwind" fn needs_writer(function: Oid, _context: *mut c_void) -> bool {
    // These are stable, but assign a transaction ID.
    if [pg_sys::F_TXID_CURRENT, pg_sys::F_PG_CURRENT_XACT_ID].contains(&function.to_u32()) {
        return true;
    }
    // SAFETY: catalog lookups in a transaction, whose results are C strings or null.
    unsafe {
        if pg_sys::func_volatile(function) as u8 != b'v' {
            return false;
        }
        if function.to_u32() >= pg_sys::FirstNormalObjectId {
            // The extension's own functions are about this server.
            return text(pg_sys::get_namespace_name(pg_sys::get_func_namespace(function))) != "quorum";
        }
        let name = text(pg_sys::get_func_name(function));
        WRITERS_FUNCTIONS.iter().any(|start| name.starts_with(start))
    }
}

/// Raises the `Need` at `context`. Returns true to end the walk.
#[pg_guard]
unsafe extern "C-unwind" fn visit(node: *mut Node, context: *mut c_void) -> bool {
    if node.is_null() {
        return false;
    }
    // SAFETY: a node is of the type that its tag names, and the context is that of `need_of`.
    unsafe {
        if (*node).type_ == NodeTag::T_Query {
            let query = node.cast::<Query>();
            if (*query).commandType != CmdType::CMD_SELECT || !(*query).rowMarks.is_null() {
                *context.cast() = Need::Write;
                return true;
            }
            return pg_sys::query_tree_walker(query, Some(visit), context, 0);
        }
        if pg_sys::check_functions_in_node(node, Some(needs_writer), null_mut()) {
            *context.cast() = Need::Function;
        }
        pg_sys::expression_tree_walker(node, Some(visit), context)
    }
}

/// # Safety
/// `query` must be analyzed, and not be a utility command.
pub unsafe fn need_of(query: *mut Query) -> Need {
    let mut need = Need::None;
    // SAFETY: guaranteed by the caller.
    unsafe { visit(query.cast(), (&raw mut need).cast()) };
    need
}

/// Returns the mark for the plan of this query, or zero. It must be called before the planner changes the query.
///
/// # Safety
/// `query` must be the planner's argument.
#[pg_guard]
pub unsafe extern "C-unwind" fn mark_for(query: *mut Query) -> c_int {
    // SAFETY: guaranteed by the caller.
    unsafe {
        if (*query).querySource != pg_sys::QuerySource::QSRC_ORIGINAL {
            return COMES_FROM_RULE;
        }
        match need_of(query) {
            Need::None => 0,
            Need::Function => CALLS_FUNCTION,
            Need::Write => WRITES,
        }
    }
}

/// # Safety
/// `plan` must be the planner's result, in the current memory context.
#[pg_guard]
pub unsafe extern "C-unwind" fn add_mark(plan: *mut PlannedStmt, mark: c_int) {
    // SAFETY: guaranteed by the caller.
    unsafe {
        let item = new_node::<pg_sys::PlanInvalItem>(NodeTag::T_PlanInvalItem);
        (*item).cacheId = mark;
        (*plan).invalItems = pg_sys::lappend((*plan).invalItems, item.cast());
    }
}

/// `makeNode`.
///
/// # Safety
/// `T` must begin with the node that `tag` names, and zeros must be valid for it.
pub unsafe fn new_node<T>(tag: NodeTag) -> *mut T {
    // SAFETY: guaranteed by the caller.
    unsafe {
        let node = pg_sys::palloc0(size_of::<T>()).cast::<Node>();
        (*node).type_ = tag;
        node.cast()
    }
}

/// Where a query comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Origin {
    /// The client has sent it, by either protocol or with EXECUTE.
    Client,
    /// It is one of the queries that rules have made of a client's statement.
    Rule,
    /// It is part of a client's DECLARE, COPY or EXPLAIN.
    Command,
    Function,
}

/// Returns the origin of a query that is about to start, and its need.
///
/// # Safety
/// `query` must be the argument of `ExecutorStart`.
pub unsafe fn examine(query: *mut pg_sys::QueryDesc) -> (Origin, Need) {
    // SAFETY: guaranteed by the caller. The active portal is null or live, and the texts are null or C strings.
    unsafe {
        let plan = (*query).plannedstmt;
        let has_mark = |mark| {
            list_cells((*plan).invalItems).any(|item| (*item.cast::<pg_sys::PlanInvalItem>()).cacheId == mark)
        };
        let need =
            if (*plan).commandType != CmdType::CMD_SELECT || has_mark(WRITES) || has_mark(COMES_FROM_RULE) {
                Need::Write
            } else if has_mark(CALLS_FUNCTION) {
                Need::Function
            } else {
                Need::None
            };
        let (source, message) = ((*query).sourceText, pg_sys::debug_query_string);
        let is_clients_text = !source.is_null() && !message.is_null() && libc::strcmp(source, message) == 0;
        // The portals of a simple query and of EXECUTE are invisible. That of Bind has a cached plan, and a cursor's has none.
        let portal = pg_sys::ActivePortal.as_ref().filter(|portal| {
            list_cells(portal.stmts).any(|statement| statement == plan.cast())
                && (!portal.visible || is_clients_text && !portal.cplan.is_null())
                && pg_sys::GetUserId() == pg_sys::GetOuterUserId()
        });
        let origin = match portal {
            Some(portal) if (*portal.stmts).length > 1 || has_mark(COMES_FROM_RULE) => Origin::Rule,
            Some(_) => Origin::Client,
            None if is_clients_text => Origin::Command,
            None => Origin::Function,
        };
        (origin, need)
    }
}
