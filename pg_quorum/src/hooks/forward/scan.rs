//! The plan of a forwarded query: one custom scan, which runs the statement on the writer and returns its rows.
//!
//! So PostgreSQL's own code handles portals, fetch counts, result formats and command tags, and the hooks of other libraries see an
//! ordinary execution. The plan has no range table: the writer checks the privileges, and the standby finds no write to refuse.

use std::cell::Cell;
use std::ffi::{CStr, c_int};

use pgrx::pg_guard;
use pgrx::pg_sys::{self, CmdType, CustomScanState, NodeTag, PlannedStmt, TupleTableSlot};

use super::{error_of, errors};
use crate::forward::refusal::refuse;
use crate::forward::session;
use crate::forward::statement::Statement;
use crate::pg::forward::needs::Need;
use crate::pg::forward::plans::{self, new_node};
use crate::pg::forward::values::{self, Rows};
use crate::pg::forward::{prepared, remote_report};

const NAME: &CStr = c"pg_quorum forwarding";

#[repr(C)]
struct Plan {
    scan: pg_sys::CustomScan,
    /// Whether producing a row has an effect, such as a lock.
    has_effects: bool,
    /// The number of statements that the session had forwarded when this one started.
    executed: u64,
}

#[repr(C)]
struct State {
    scan: CustomScanState,
    /// Null until the statement has run.
    rows: *mut pg_sys::Tuplestorestate,
    slot: *mut TupleTableSlot,
}

struct Methods {
    plan: pg_sys::CustomScanMethods,
    state: pg_sys::CustomExecMethods,
}

thread_local! {
    /// The number of rows that the current `ExecutorRun` asks for, or zero for all.
    static FETCH_COUNT: Cell<u64> = const { Cell::new(0) };
    static METHODS: Methods = Methods {
        plan: pg_sys::CustomScanMethods {
            CustomName: NAME.as_ptr(),
            CreateCustomScanState: Some(create_state),
        },
        state: pg_sys::CustomExecMethods {
            CustomName: NAME.as_ptr(),
            BeginCustomScan: Some(begin),
            ExecCustomScan: Some(next_row),
            EndCustomScan: Some(end),
            ..Default::default()
        },
    };
}

pub fn note_fetch_count(count: u64) {
    FETCH_COUNT.set(count);
}

/// Returns the replacement of a plan, with the same result columns.
///
/// # Safety
/// `original` must be a query's plan. The current memory context must last as long as the execution.
pub unsafe fn plan(original: *mut PlannedStmt, need: Need) -> *mut PlannedStmt {
    // SAFETY: guaranteed by the caller. The plan is never copied, and the methods live as long as the process.
    unsafe {
        let plan = new_node::<Plan>(NodeTag::T_CustomScan);
        (*plan).has_effects = need >= Need::Function;
        (*plan).executed = session::executed();
        (*plan).scan.methods = METHODS.with(|methods| &raw const methods.plan);
        (*plan).scan.scan.plan.targetlist = plans::null_columns((*(*original).planTree).targetlist);
        let statement = new_node::<PlannedStmt>(NodeTag::T_PlannedStmt);
        (*statement).planTree = plan.cast();
        (*statement).commandType = (*original).commandType;
        (*statement).queryId = (*original).queryId;
        (*statement).hasReturning = (*original).hasReturning;
        (*statement).canSetTag = (*original).canSetTag;
        (*statement).stmt_location = (*original).stmt_location;
        (*statement).stmt_len = (*original).stmt_len;
        statement
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn create_state(_plan: *mut pg_sys::CustomScan) -> *mut pg_sys::Node {
    // SAFETY: the state begins with the node, and the methods live as long as the process.
    unsafe {
        let state = new_node::<State>(NodeTag::T_CustomScanState);
        (*state).scan.methods = METHODS.with(|methods| &raw const methods.state);
        state.cast()
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn begin(node: *mut CustomScanState, executor: *mut pg_sys::EState, _flags: c_int) {
    // SAFETY: the node is from `create_state`, and `ExecInitCustomScan` has set its result type.
    unsafe {
        let row = (*node).ss.ps.ps_ResultTupleDesc;
        (*node.cast::<State>()).slot =
            pg_sys::ExecInitExtraTupleSlot(executor, row, &raw const pg_sys::TTSOpsMinimalTuple);
    }
}

unsafe extern "C-unwind" fn next_row(node: *mut CustomScanState) -> *mut TupleTableSlot {
    let state = node.cast::<State>();
    // SAFETY: the node is from `create_state`. This frame has no guard and nothing to drop.
    unsafe {
        if (*state).rows.is_null() {
            remote_report::throw(run(state));
        }
        fetch(state)
    }
}

/// # Safety
/// `state` must be a started scan.
#[pg_guard]
unsafe extern "C-unwind" fn run(state: *mut State) -> *mut pg_sys::ErrorData {
    // SAFETY: guaranteed by the caller. The executor's memory context is current, and its text is the portal's.
    unsafe {
        let node = &(*state).scan.ss.ps;
        let (executor, has_effects) = (node.state, (*node.plan.cast::<Plan>()).has_effects);
        if (*node.plan.cast::<Plan>()).executed != session::executed() {
            // The query must not see what has been written since its Bind.
            refuse("other statements between the Bind and the first Execute of a query");
        }
        let plan = &*(*executor).es_plannedstmt;
        let parameters = values::parameters((*executor).es_param_list_info);
        let statement = Statement::new(
            CStr::from_ptr((*executor).es_sourceText),
            plan.stmt_location,
            plan.stmt_len,
            parameters,
        );
        if statement.has_doubtful_literal() && prepared::has_other_constants_now() {
            refuse("a prepared statement whose literals have other values under the present settings");
        }
        errors::set_has_read_old_data(false);
        let (mut rows, wanted) = (Rows::new(node.ps_ResultTupleDesc), FETCH_COUNT.get());
        let result = session::execute(&statement, &mut rows).map(|count| {
            if plan.commandType != CmdType::CMD_SELECT {
                (*executor).es_processed = count;
            } else if has_effects && wanted != 0 && count > wanted {
                // PostgreSQL would not have produced the other rows yet, and perhaps never.
                session::refuse_afterwards(
                    "a partial fetch from a query that locks rows or calls volatile functions",
                );
            }
        });
        (*state).rows = rows.into_store();
        error_of(result)
    }
}

/// # Safety
/// `state` must be a scan that has run.
#[pg_guard]
unsafe extern "C-unwind" fn fetch(state: *mut State) -> *mut TupleTableSlot {
    // SAFETY: guaranteed by the caller. After the last row, the slot is empty.
    unsafe {
        pg_sys::tuplestore_gettupleslot((*state).rows, true, false, (*state).slot);
        (*state).slot
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn end(node: *mut CustomScanState) {
    // SAFETY: the node is from `create_state`, and is not used again.
    unsafe {
        let rows = (*node.cast::<State>()).rows;
        if !rows.is_null() {
            pg_sys::tuplestore_end(rows);
        }
    }
}
