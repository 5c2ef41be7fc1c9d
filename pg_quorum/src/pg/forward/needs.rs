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
    /// It draws random numbers. That needs the writer if the session has set the seed, which happens there.
    Seed,
    /// It shows or releases the session's locks. That needs the writer if the session has a companion.
    Companion,
    /// It calls a function that may write, or that uses the writer's state.
    Function,
    /// It changes or locks rows.
    Write,
}

pub(super) const FUNCTION_CACHE: c_int = pg_sys::SysCacheIdentifier::PROCOID as c_int;

/// The beginnings of the names of the built-in volatile functions that need the writer. Apart from these, a built-in function
/// only concerns the server that runs it, or refuses to run on a standby.
const WRITERS_FUNCTIONS: [&str; 16] = [
    "setseed",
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

/// The same for those that use the seed.
const RANDOM_FUNCTIONS: [&str; 3] = ["random", "array_shuffle", "array_sample"];

/// The stable built-in functions that return the start of the transaction, or depend on it.
const CLOCK_FUNCTIONS: [u32; 4] = [
    pg_sys::F_NOW,
    pg_sys::F_TRANSACTION_TIMESTAMP,
    pg_sys::F_AGE_TIMESTAMP,
    pg_sys::F_AGE_TIMESTAMPTZ,
];

pub fn is_session_lock_function(function: Oid) -> bool {
    (pg_sys::F_PG_ADVISORY_LOCK_INT8..pg_sys::F_PG_ADVISORY_UNLOCK_ALL).contains(&function.to_u32())
}

pub fn is_transaction_lock_function(function: Oid) -> bool {
    (pg_sys::F_PG_ADVISORY_XACT_LOCK_INT8..=pg_sys::F_PG_TRY_ADVISORY_XACT_LOCK_SHARED_INT4_INT4)
        .contains(&function.to_u32())
}

/// Adds a function to the `Findings` at `context`.
#[pg_guard]
unsafe extern "C-unwind" fn visit_function(function: Oid, context: *mut c_void) -> bool {
    // SAFETY: the context is that of `search`; a catalog lookup in a transaction.
    let (found, volatility) = unsafe {
        (
            &mut *context.cast::<Findings>(),
            pg_sys::func_volatile(function) as u8,
        )
    };
    let is_users_stable = function.to_u32() >= pg_sys::FirstNormalObjectId && volatility == b's';
    found.has_stable_function |= is_users_stable;
    found.reads_clock |= is_users_stable || CLOCK_FUNCTIONS.contains(&function.to_u32());
    found.need = found.need.max(match function.to_u32() {
        // These are stable, but assign a transaction ID.
        pg_sys::F_TXID_CURRENT | pg_sys::F_PG_CURRENT_XACT_ID => Need::Function,
        pg_sys::F_PG_ADVISORY_UNLOCK_ALL | pg_sys::F_PG_LOCK_STATUS => Need::Companion,
        _ if volatility == b'v' => need_of_volatile(function),
        _ => Need::None,
    });
    false
}

fn need_of_volatile(function: Oid) -> Need {
    if function.to_u32() >= pg_sys::FirstNormalObjectId {
        // SAFETY: catalog lookups in a transaction, whose result is a C string or null.
        let schema = unsafe { text(pg_sys::get_namespace_name(pg_sys::get_func_namespace(function))) };
        // The extension's own functions are about this server.
        return if schema == "quorum" {
            Need::None
        } else {
            Need::Function
        };
    }
    // SAFETY: as above.
    let name = unsafe { text(pg_sys::get_func_name(function)) };
    let is_among = |starts: &[&str]| starts.iter().any(|start| name.starts_with(start));
    if is_among(&WRITERS_FUNCTIONS) {
        Need::Function
    } else if is_among(&RANDOM_FUNCTIONS) {
        Need::Seed
    } else {
        Need::None
    }
}

/// The result of a search through a query.
#[derive(Clone, Copy)]
pub struct Findings {
    pub need: Need,
    /// The planner may call such a function for an estimate.
    pub has_stable_function: bool,
    /// Whether the result may depend on `now()`.
    pub reads_clock: bool,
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
        (*found).reads_clock |= (*node).type_ == NodeTag::T_SQLValueFunction
            && (*node.cast::<pg_sys::SQLValueFunction>()).op < pg_sys::SQLValueFunctionOp::SVFOP_CURRENT_ROLE;
        pg_sys::check_functions_in_node(node, Some(visit_function), context);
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
            reads_clock: false,
            is_from_rule: (*query).querySource != pg_sys::QuerySource::QSRC_ORIGINAL,
        };
        visit(query.cast(), (&raw mut found).cast());
        found
    }
}
