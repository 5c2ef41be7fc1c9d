//! Sorts utility commands by what forwarding must do with them.

use std::ffi::{CStr, c_char};
use std::ptr::null_mut;

use pgrx::pg_sys::{self, DiscardMode, Node, NodeTag, PlannedStmt, TransactionStmtKind, VariableSetKind};

use super::needs::{self, Need};
use crate::pg::session::nodes::{list_cells, text};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Command {
    /// It concerns only the server that runs it, and may be part of a function.
    Local,
    /// It changes the session or the server in a way that the other server would not see.
    OfServer,
    /// BEGIN, or a SET of the transaction's modes.
    SetModes,
    /// COMMIT AND CHAIN or ROLLBACK AND CHAIN.
    Chain {
        is_commit: bool,
    },
    ImportSnapshot,
    ShowIsolation,
    /// DO, CALL or NOTIFY.
    Action,
    /// SET of the seed of `random()`.
    Seed,
    /// NOTIFY as the action of a rule.
    RuleAction,
    SetConstraints,
    Lock {
        is_access_exclusive: bool,
    },
    Explain(Need),
    /// COPY TO, EXPLAIN of a command, EXECUTE with a function in an argument, or FETCH or CLOSE of an unknown cursor.
    ReadsHere,
    /// DECLARE of a cursor WITH HOLD.
    HeldCursor,
    CloseAll,
    DiscardAll,
    DiscardSequences,
    /// DDL, maintenance, COPY FROM, two-phase commit.
    Unsupported,
}

/// # Safety
/// `node` must be the node of a utility command that is about to run.
pub unsafe fn classify(node: *mut Node) -> Command {
    // SAFETY: guaranteed by the caller. A node is of the type that its tag names.
    unsafe {
        match (*node).type_ {
            NodeTag::T_TransactionStmt => classify_transaction(&*node.cast()),
            NodeTag::T_VariableSetStmt => classify_set(&*node.cast()),
            NodeTag::T_ExplainStmt => classify_explain(&*node.cast()),
            NodeTag::T_VariableShowStmt
                if is_named((*node.cast::<pg_sys::VariableShowStmt>()).name, ISOLATION) =>
            {
                Command::ShowIsolation
            }
            NodeTag::T_NotifyStmt if is_in_other_statement() => Command::RuleAction,
            NodeTag::T_DoStmt | NodeTag::T_CallStmt | NodeTag::T_NotifyStmt => Command::Action,
            NodeTag::T_ConstraintsSetStmt => Command::SetConstraints,
            NodeTag::T_LockStmt => Command::Lock {
                is_access_exclusive: (*node.cast::<pg_sys::LockStmt>()).mode.cast_unsigned()
                    == pg_sys::AccessExclusiveLock,
            },
            NodeTag::T_CopyStmt if !(*node.cast::<pg_sys::CopyStmt>()).is_from => Command::ReadsHere,
            NodeTag::T_ExecuteStmt if calls_function((*node.cast::<pg_sys::ExecuteStmt>()).params) => {
                Command::ReadsHere
            }
            NodeTag::T_FetchStmt
                if pg_sys::GetPortalByName((*node.cast::<pg_sys::FetchStmt>()).portalname).is_null() =>
            {
                Command::ReadsHere
            }
            NodeTag::T_ClosePortalStmt => match (*node.cast::<pg_sys::ClosePortalStmt>()).portalname {
                name if name.is_null() => Command::CloseAll,
                name if pg_sys::GetPortalByName(name).is_null() => Command::ReadsHere,
                _ => Command::Local,
            },
            NodeTag::T_DeclareCursorStmt
                if (*node.cast::<pg_sys::DeclareCursorStmt>())
                    .options
                    .cast_unsigned()
                    & pg_sys::CURSOR_OPT_HOLD
                    != 0 =>
            {
                Command::HeldCursor
            }
            NodeTag::T_DiscardStmt => match (*node.cast::<pg_sys::DiscardStmt>()).target {
                DiscardMode::DISCARD_ALL => Command::DiscardAll,
                DiscardMode::DISCARD_SEQUENCES => Command::DiscardSequences,
                _ => Command::Local,
            },
            NodeTag::T_VariableShowStmt
            | NodeTag::T_ExecuteStmt
            | NodeTag::T_DeclareCursorStmt
            | NodeTag::T_FetchStmt => Command::Local,
            NodeTag::T_PrepareStmt
            | NodeTag::T_DeallocateStmt
            | NodeTag::T_ListenStmt
            | NodeTag::T_UnlistenStmt
            | NodeTag::T_LoadStmt
            | NodeTag::T_CheckPointStmt
            | NodeTag::T_AlterSystemStmt => Command::OfServer,
            _ => Command::Unsupported,
        }
    }
}

const ISOLATION: &CStr = c"transaction_isolation";
const READ_ONLY: &CStr = c"transaction_read_only";

/// # Safety
/// `name` must be null or a C string.
unsafe fn is_named(name: *const c_char, expected: &CStr) -> bool {
    // SAFETY: guaranteed by the caller.
    !name.is_null()
        && unsafe { CStr::from_ptr(name) }
            .to_bytes()
            .eq_ignore_ascii_case(expected.to_bytes())
}

/// Whether the active portal is not that of a NOTIFY.
fn is_in_other_statement() -> bool {
    // SAFETY: the active portal is null or live.
    unsafe { pg_sys::ActivePortal.as_ref() }
        .is_some_and(|portal| portal.commandTag != pg_sys::CommandTag::CMDTAG_NOTIFY)
}

/// Whether raw expressions contain a function call.
///
/// # Safety
/// `expressions` must be null or a list of nodes.
unsafe fn calls_function(expressions: *mut pg_sys::List) -> bool {
    // SAFETY: guaranteed by the caller. No constant matches, because its spaces are escaped.
    unsafe { text(pg_sys::nodeToString(expressions.cast())) }.contains("{FUNCCALL :")
}

fn classify_transaction(statement: &pg_sys::TransactionStmt) -> Command {
    match statement.kind {
        TransactionStmtKind::TRANS_STMT_BEGIN | TransactionStmtKind::TRANS_STMT_START => Command::SetModes,
        TransactionStmtKind::TRANS_STMT_PREPARE
        | TransactionStmtKind::TRANS_STMT_COMMIT_PREPARED
        | TransactionStmtKind::TRANS_STMT_ROLLBACK_PREPARED => Command::Unsupported,
        kind if statement.chain => Command::Chain {
            is_commit: kind == TransactionStmtKind::TRANS_STMT_COMMIT,
        },
        _ => Command::Local,
    }
}

fn classify_set(statement: &pg_sys::VariableSetStmt) -> Command {
    // SAFETY: the name is null or a C string.
    let is = |name| unsafe { is_named(statement.name, name) };
    match statement.kind {
        VariableSetKind::VAR_SET_MULTI if is(c"TRANSACTION") => Command::SetModes,
        VariableSetKind::VAR_SET_MULTI if is(c"TRANSACTION SNAPSHOT") => Command::ImportSnapshot,
        VariableSetKind::VAR_SET_VALUE if is(ISOLATION) || is(READ_ONLY) => Command::SetModes,
        VariableSetKind::VAR_SET_VALUE if is(c"seed") => Command::Seed,
        _ => Command::Local,
    }
}

fn classify_explain(statement: &pg_sys::ExplainStmt) -> Command {
    // SAFETY: parse analysis has made the query a `Query`, and the options are `DefElem`s.
    unsafe {
        let query = statement.query.cast::<pg_sys::Query>();
        let mut options = list_cells(statement.options).map(|option| option.cast::<pg_sys::DefElem>());
        let executes =
            options.any(|option| is_named((*option).defname, c"analyze") && pg_sys::defGetBoolean(option));
        match (*query).utilityStmt.as_ref().map(|command| command.type_) {
            Some(NodeTag::T_CreateTableAsStmt) if executes => Command::Unsupported,
            Some(_) => Command::ReadsHere,
            None if executes => Command::Explain(needs::search(query).need),
            None => Command::Explain(Need::None),
        }
    }
}

/// Returns the name of a command, as in its tag.
///
/// # Safety
/// `node` must be the node of a utility command.
pub unsafe fn name_of(node: *mut Node) -> String {
    // SAFETY: guaranteed by the caller. The name is a constant.
    unsafe { text(pg_sys::GetCommandTagName(pg_sys::CreateCommandTag(node))) }
}

/// Returns the value if the command is `SET name = value`.
///
/// # Safety
/// `node` must be the node of a utility command.
pub unsafe fn value_set_for(node: *mut Node, name: &CStr) -> Option<String> {
    let set = node.cast::<pg_sys::VariableSetStmt>();
    // SAFETY: guaranteed by the caller. The value is null or a C string.
    unsafe {
        let is_match = (*node).type_ == NodeTag::T_VariableSetStmt && is_named((*set).name, name);
        is_match.then(|| text(pg_sys::ExtractSetVariableArgs(set)))
    }
}

/// The modes that a command sets, as far as a standby cannot keep them itself.
#[derive(Clone, Copy, Default, Debug)]
pub struct ModeChange {
    pub is_read_only: Option<bool>,
    pub is_serializable: Option<bool>,
}

/// Returns a copy of a [`Command::SetModes`] that a standby accepts: without READ ONLY and READ WRITE, and with REPEATABLE READ
/// for SERIALIZABLE.
///
/// # Safety
/// `statement` must be such a command.
pub unsafe fn split_modes(statement: *mut PlannedStmt) -> (*mut PlannedStmt, ModeChange) {
    let mut change = ModeChange::default();
    // SAFETY: guaranteed by the caller. Only the copy is changed, whose nodes are as gram.y 15.18 builds them.
    unsafe {
        let copy = pg_sys::copyObjectImpl(statement.cast()).cast::<PlannedStmt>();
        let node = (*copy).utilityStmt;
        let set = node.cast::<pg_sys::VariableSetStmt>();
        if (*node).type_ == NodeTag::T_TransactionStmt {
            let begin = node.cast::<pg_sys::TransactionStmt>();
            (*begin).options = split_options((*begin).options, &mut change);
        } else if (*set).kind == VariableSetKind::VAR_SET_MULTI {
            (*set).args = split_options((*set).args, &mut change);
        } else {
            let (value, mut is_on) = (pg_sys::ExtractSetVariableArgs(set), false);
            if is_named((*set).name, ISOLATION) {
                list_cells((*set).args).for_each(|level| lower_isolation(level.cast(), &mut change));
            } else if pg_sys::parse_bool(value, &raw mut is_on) {
                change.is_read_only = Some(is_on);
                (*set).kind = VariableSetKind::VAR_SET_MULTI;
                (*set).name = pg_sys::pstrdup(c"TRANSACTION".as_ptr());
                (*set).args = null_mut();
            }
        }
        (copy, change)
    }
}

/// # Safety
/// `options` must be a `transaction_mode_list` that may be changed.
unsafe fn split_options(options: *mut pg_sys::List, change: &mut ModeChange) -> *mut pg_sys::List {
    let mut kept = null_mut();
    // SAFETY: guaranteed by the caller: `DefElem`s whose arguments are constants.
    unsafe {
        for option in list_cells(options).map(|option| option.cast::<pg_sys::DefElem>()) {
            let value = (*option).arg.cast::<pg_sys::A_Const>();
            if is_named((*option).defname, READ_ONLY) {
                change.is_read_only = Some((*value).val.ival.ival != 0);
                continue;
            }
            if is_named((*option).defname, ISOLATION) {
                lower_isolation(value, change);
            }
            kept = pg_sys::lappend(kept, option.cast());
        }
    }
    kept
}

/// # Safety
/// `level` must be a constant that may be changed.
unsafe fn lower_isolation(level: *mut pg_sys::A_Const, change: &mut ModeChange) {
    // SAFETY: guaranteed by the caller. The tag says which field of the union is valid.
    unsafe {
        let is_serializable =
            (*level).val.node.type_ == NodeTag::T_String && is_named((*level).val.sval.sval, c"serializable");
        change.is_serializable = Some(is_serializable);
        if is_serializable {
            (*level).val.sval.sval = pg_sys::pstrdup(c"repeatable read".as_ptr());
        }
    }
}
