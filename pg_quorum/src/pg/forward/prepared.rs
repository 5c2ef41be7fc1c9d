//! A prepared statement has read its literals once, but the writer reads them at each execution.

use std::cell::RefCell;
use std::ffi::{CStr, CString, c_void};
use std::ptr::null_mut;

use pgrx::pg_guard;
use pgrx::pg_sys::{self, List, Node, NodeTag};

use super::backend;

thread_local! {
    /// The statement of the client's last EXECUTE.
    static EXECUTED: RefCell<Option<CString>> = const { RefCell::new(None) };
}

/// # Safety
/// `node` must be the node of a client's utility command.
pub unsafe fn note_command(node: *mut Node) {
    // SAFETY: guaranteed by the caller. A node is of the type that its tag names.
    unsafe {
        if (*node).type_ == NodeTag::T_ExecuteStmt {
            let name = CStr::from_ptr((*node.cast::<pg_sys::ExecuteStmt>()).name);
            EXECUTED.set(Some(name.to_owned()));
        }
    }
}

/// Returns the name of the prepared statement that the active portal runs.
fn running() -> Option<CString> {
    // SAFETY: the active portal is null or live, and the name is null or a C string.
    unsafe {
        let portal = pg_sys::ActivePortal.as_ref()?;
        if !portal.prepStmtName.is_null() {
            return Some(CStr::from_ptr(portal.prepStmtName).to_owned());
        }
        // Of the invisible portals, only that of EXECUTE has a cached plan.
        let is_execute = !portal.visible && !portal.cplan.is_null();
        EXECUTED.with_borrow(|name| name.clone().filter(|_| is_execute))
    }
}

/// Whether the active portal runs a prepared statement whose text now has other constants. The caller must raise an error if so.
pub fn has_other_constants_now() -> bool {
    let Some(name) = running() else {
        return false;
    };
    // SAFETY: the statement is null or live. The portal has locked its tables, and analysis changes only the copy.
    unsafe {
        let Some(prepared) = pg_sys::FetchPreparedStatement(name.as_ptr(), false).as_ref() else {
            return false;
        };
        let source = &*prepared.plansource;
        let (before, mut is_equal) = (constants(source.query_list), false);
        // A literal that has become invalid counts as another.
        backend::catch(|| {
            let queries = pg_sys::pg_analyze_and_rewrite_fixedparams(
                pg_sys::copyObjectImpl(source.raw_parse_tree.cast()).cast(),
                source.query_string,
                source.param_types,
                source.num_params,
                null_mut(),
            );
            is_equal = pg_sys::equal(before.cast(), constants(queries).cast());
        });
        !is_equal
    }
}

/// Returns the constants that come from the text.
///
/// # Safety
/// `queries` must be a list of analyzed queries.
unsafe fn constants(queries: *mut List) -> *mut List {
    #[pg_guard]
    unsafe extern "C-unwind" fn visit(node: *mut Node, found: *mut c_void) -> bool {
        // SAFETY: a node is of the type that its tag names, and the context is the list below.
        unsafe {
            match node.as_ref().map(|node| node.type_) {
                None => false,
                Some(NodeTag::T_Query) => pg_sys::query_tree_walker(node.cast(), Some(visit), found, 0),
                Some(NodeTag::T_Const) if (*node.cast::<pg_sys::Const>()).location >= 0 => {
                    let list = found.cast::<*mut List>();
                    *list = pg_sys::lappend(*list, node.cast());
                    false
                }
                Some(_) => pg_sys::expression_tree_walker(node, Some(visit), found),
            }
        }
    }
    let mut found: *mut List = null_mut();
    // SAFETY: guaranteed by the caller.
    unsafe { visit(queries.cast(), (&raw mut found).cast()) };
    found
}
