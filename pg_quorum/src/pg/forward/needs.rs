//! Finds what a query needs from the writer.

use std::ffi::{c_int, c_void};
use std::ptr::null_mut;

use pgrx::pg_guard;
use pgrx::pg_sys::{self, CmdType, Node, NodeTag, Oid, Query};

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

pub(super) const FUNCTION_CACHE: c_int = pg_sys::SysCacheIdentifier::PROCOID as c_int;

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

#[pg_guard]
unsafe extern "C-unwind" fn is_users_stable_function(function: Oid, _context: *mut c_void) -> bool {
    // SAFETY: a catalog lookup in a transaction.
    function.to_u32() >= pg_sys::FirstNormalObjectId
        && unsafe { pg_sys::func_volatile(function) } as u8 == b's'
}

/// The result of a search through a query.
#[derive(Clone, Copy)]
pub struct Findings {
    pub need: Need,
    /// The planner may call such a function for an estimate.
    pub has_stable_function: bool,
    pub is_from_rule: bool,
}

/// Adds to the `Findings` at `context`.
#[pg_guard]
unsafe extern "C-unwind" fn visit(node: *mut Node, context: *mut c_void) -> bool {
    if node.is_null() {
        return false;
    }
    let found = context.cast::<Findings>();
    // SAFETY: a node is of the type that its tag names, and the context is that of `search`.
    unsafe {
        if (*node).type_ == NodeTag::T_Query {
            let query = node.cast::<Query>();
            if (*query).commandType != CmdType::CMD_SELECT || !(*query).rowMarks.is_null() {
                (*found).need = Need::Write;
            }
            return pg_sys::query_tree_walker(query, Some(visit), context, 0);
        }
        if (*found).need == Need::None
            && pg_sys::check_functions_in_node(node, Some(needs_writer), null_mut())
        {
            (*found).need = Need::Function;
        }
        (*found).has_stable_function |=
            pg_sys::check_functions_in_node(node, Some(is_users_stable_function), null_mut());
        let defaults = default_arguments(node);
        visit(defaults.cast(), context) || pg_sys::expression_tree_walker(node, Some(visit), context)
    }
}

/// If the node calls a user's function, returns the defaults that the planner will add as arguments. Otherwise returns null.
///
/// # Safety
/// `node` must be live.
unsafe fn default_arguments(node: *mut Node) -> *mut pg_sys::List {
    // SAFETY: a node is of the type that its tag names. The function exists, and the callee does not change the call's own list.
    unsafe {
        if (*node).type_ != NodeTag::T_FuncExpr {
            return null_mut();
        }
        let call = &*node.cast::<pg_sys::FuncExpr>();
        if call.funcid.to_u32() < pg_sys::FirstNormalObjectId
            || pg_sys::get_func_nargs(call.funcid) as usize <= list_cells(call.args).count()
        {
            return null_mut();
        }
        let function = pg_sys::SearchSysCache1(FUNCTION_CACHE, call.funcid.into());
        let all = pg_sys::expand_function_arguments(call.args, false, call.funcresulttype, function);
        pg_sys::ReleaseSysCache(function);
        pg_sys::list_difference_ptr(all, call.args)
    }
}

/// # Safety
/// `query` must be analyzed but not planned, and not be a utility command.
pub unsafe fn search(query: *mut Query) -> Findings {
    // SAFETY: guaranteed by the caller.
    unsafe {
        let mut found = Findings {
            need: Need::None,
            has_stable_function: false,
            is_from_rule: (*query).querySource != pg_sys::QuerySource::QSRC_ORIGINAL,
        };
        visit(query.cast(), (&raw mut found).cast());
        found
    }
}
