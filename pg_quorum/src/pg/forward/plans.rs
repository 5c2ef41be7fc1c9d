//! Keeps a query's [need](super::needs) in its plan, and finds out where a plan comes from.
//!
//! Only a `Query` can be searched for functions, but a cached plan is executed without it. So the plan carries the result as a
//! `PlanInvalItem` of a cache that does not exist. That survives `copyObject`, and matches no invalidation.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr::null_mut;
use std::sync::atomic::{AtomicBool, Ordering};

use pgrx::pg_sys::{self, CmdType, Node, NodeTag, PlannedStmt, Query};
use pgrx::{GucContext, GucFlags, GucRegistry, GucSetting, pg_guard};

use super::needs::{FUNCTION_CACHE, Findings, Need};
use crate::pg::session::nodes::list_cells;

/// The IDs of the caches that do not exist.
const CALLS_FUNCTION: c_int = -7101;
const WRITES: c_int = -7102;
const COMES_FROM_RULE: c_int = -7103;
const IS_PLACEHOLDER: c_int = -7104;
const USES_SEED: c_int = -7105;
const USES_COMPANION: c_int = -7106;
const READS_CLOCK: c_int = -7107;

/// The marks of the needs, from the greatest.
const NEEDS: [(c_int, Need); 4] = [
    (WRITES, Need::Write),
    (CALLS_FUNCTION, Need::Function),
    (USES_COMPANION, Need::Companion),
    (USES_SEED, Need::Seed),
];

/// Placeholders depend on a function with this hash value. Another function that has it only loses its cached plans.
const PLACEHOLDER_HASH: u32 = 0x7104_7104;

static ARE_MARKED: AtomicBool = AtomicBool::new(false);
static HAS_PLACEHOLDERS: AtomicBool = AtomicBool::new(false);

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

/// Keeps the findings in the plan.
///
/// # Safety
/// `plan` must be in the current memory context.
pub unsafe fn mark(plan: *mut PlannedStmt, found: Findings) {
    let needs = NEEDS.map(|(cache, need)| (cache, need == found.need));
    let others = [
        (COMES_FROM_RULE, found.is_from_rule),
        (READS_CLOCK, found.reads_clock),
    ];
    for (cache, _) in needs.into_iter().chain(others).filter(|(_, applies)| *applies) {
        // SAFETY: guaranteed by the caller.
        unsafe { add_item(plan, cache, 0) }
    }
}

/// Whether the plan's result may depend on `now()`.
///
/// # Safety
/// `plan` must be live.
pub unsafe fn reads_clock(plan: *mut PlannedStmt) -> bool {
    // SAFETY: guaranteed by the caller.
    unsafe { has_mark(plan, READS_CLOCK) }
}

/// # Safety
/// As for [`mark`].
unsafe fn add_item(plan: *mut PlannedStmt, cache: c_int, hash: u32) {
    // SAFETY: guaranteed by the caller.
    unsafe {
        let item = new_node::<pg_sys::PlanInvalItem>(NodeTag::T_PlanInvalItem);
        ((*item).cacheId, (*item).hashValue) = (cache, hash);
        (*plan).invalItems = pg_sys::lappend((*plan).invalItems, item.cast());
    }
}

/// Returns a target list of nulls, with the names, types and origins of the result columns in `targets`.
///
/// # Safety
/// `targets` must be a target list.
pub unsafe fn null_columns(targets: *mut pg_sys::List) -> *mut pg_sys::List {
    let mut nulls = null_mut();
    // SAFETY: guaranteed by the caller.
    unsafe {
        let entries = list_cells(targets).map(|entry| entry.cast::<pg_sys::TargetEntry>());
        for (number, entry) in (1..).zip(entries.filter(|entry| !(**entry).resjunk)) {
            let (column, copy) = ((*entry).expr.cast(), pg_sys::flatCopyTargetEntry(entry));
            let null = pg_sys::makeNullConst(
                pg_sys::exprType(column),
                pg_sys::exprTypmod(column),
                pg_sys::exprCollation(column),
            );
            ((*copy).expr, (*copy).resno) = (null.cast(), number);
            nulls = pg_sys::lappend(nulls, copy.cast());
        }
    }
    nulls
}

/// Returns a plan that only describes the query's result, without planning it. It cannot run here, and stays in the plan cache
/// only until [`invalidate_placeholders`].
///
/// # Safety
/// `query` must be the planner's argument.
pub unsafe fn placeholder(query: *mut Query) -> *mut PlannedStmt {
    HAS_PLACEHOLDERS.store(true, Ordering::Relaxed);
    // SAFETY: guaranteed by the caller.
    unsafe {
        let query = &*query;
        let is_select = query.commandType == CmdType::CMD_SELECT;
        let result = new_node::<pg_sys::Result>(NodeTag::T_Result);
        (*result).plan.targetlist = null_columns(if is_select {
            query.targetList
        } else {
            query.returningList
        });
        let plan = new_node::<PlannedStmt>(NodeTag::T_PlannedStmt);
        (*plan).planTree = result.cast();
        (*plan).commandType = query.commandType;
        (*plan).queryId = query.queryId;
        (*plan).hasReturning = !query.returningList.is_null();
        (*plan).hasModifyingCTE = query.hasModifyingCTE;
        (*plan).canSetTag = query.canSetTag;
        (*plan).stmt_location = query.stmt_location;
        (*plan).stmt_len = query.stmt_len;
        add_item(plan, FUNCTION_CACHE, PLACEHOLDER_HASH);
        add_item(plan, IS_PLACEHOLDER, 0);
        plan
    }
}

/// Called at the end of a transaction.
pub fn invalidate_placeholders() {
    if HAS_PLACEHOLDERS.swap(false, Ordering::Relaxed) {
        // SAFETY: the callbacks only flag entries of their caches, as for a function that has changed.
        unsafe { pg_sys::CallSyscacheCallbacks(FUNCTION_CACHE, PLACEHOLDER_HASH) }
    }
}

/// # Safety
/// `plan` must be live.
pub unsafe fn is_placeholder(plan: *mut PlannedStmt) -> bool {
    // SAFETY: guaranteed by the caller.
    unsafe { has_mark(plan, IS_PLACEHOLDER) }
}

/// # Safety
/// `plan` must be live.
unsafe fn has_mark(plan: *mut PlannedStmt, cache: c_int) -> bool {
    // SAFETY: guaranteed by the caller.
    unsafe {
        list_cells((*plan).invalItems).any(|item| (*item.cast::<pg_sys::PlanInvalItem>()).cacheId == cache)
    }
}

/// Whether this is the text of the client's message.
///
/// # Safety
/// `source` must be null or a C string.
pub unsafe fn is_clients_text(source: *const c_char) -> bool {
    // SAFETY: guaranteed by the caller, and a variable of this process.
    unsafe {
        let message = pg_sys::debug_query_string;
        !source.is_null() && !message.is_null() && libc::strcmp(source, message) == 0
    }
}

/// Whether this is the text of the statement that the client's EXECUTE names.
///
/// # Safety
/// As for [`is_clients_text`].
pub unsafe fn is_executed_text(source: *const c_char) -> bool {
    // SAFETY: the active portal is null or live, and a node is of the type that its tag names.
    unsafe {
        let statements = pg_sys::ActivePortal
            .as_ref()
            .map_or(null_mut(), |portal| portal.stmts);
        list_cells(statements).any(|plan| {
            let node = (*plan.cast::<PlannedStmt>()).utilityStmt;
            !node.is_null() && (*node).type_ == NodeTag::T_ExecuteStmt && {
                let prepared =
                    pg_sys::FetchPreparedStatement((*node.cast::<pg_sys::ExecuteStmt>()).name, false);
                prepared
                    .as_ref()
                    .is_some_and(|prepared| (*prepared.plansource).query_string == source)
            }
        })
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
        let has_mark = |cache| has_mark(plan, cache);
        let need = if (*plan).commandType != CmdType::CMD_SELECT || has_mark(COMES_FROM_RULE) {
            Need::Write
        } else {
            let marked = NEEDS.into_iter().find(|(cache, _)| has_mark(*cache));
            marked.map_or(Need::None, |(_, need)| need)
        };
        let is_clients_text = is_clients_text((*query).sourceText);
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
