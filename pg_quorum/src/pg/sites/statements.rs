//! The list of utility statements that a site admits. Whatever is not on it is refused, including the statements of later versions.

use std::ffi::{CStr, CString};
use std::ptr::null_mut;

use pgrx::pg_sys::{self, AlterTableType, Node, NodeTag, ObjectType, Oid, RangeVar};

use super::backend::c_text;
use super::refuse;
use crate::pg::session::nodes::{list_cells, text};

/// The settings on which the meaning of a statement may depend. Those that a version lacks are left out.
pub const SETTINGS: [&str; 21] = [
    "allow_system_table_mods",
    "array_nulls",
    "backslash_quote",
    "bytea_output",
    "createrole_self_grant",
    "datestyle",
    "default_table_access_method",
    "default_toast_compression",
    "extra_float_digits",
    "intervalstyle",
    "lc_monetary",
    "password_encryption",
    "quote_all_identifiers",
    "search_path",
    "session_replication_role",
    "standard_conforming_strings",
    "timezone",
    "timezone_abbreviations",
    "transform_null_equals",
    "xmlbinary",
    "xmloption",
];

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Needs no snapshot and changes nothing, so it works without the journal.
    Session,
    /// Changes rows at most. Relations that it creates must be temporary.
    Local,
    Notify,
    Ddl,
    /// Has the words for the error.
    Refused(String),
}

/// # Safety
/// `node` must be a utility statement. This holds for all functions here.
pub unsafe fn classify(node: *mut Node) -> Kind {
    use NodeTag::*;
    // SAFETY: guaranteed by the caller; a node is of the type that its tag names.
    unsafe {
        let name = || text(pg_sys::GetCommandTagName(pg_sys::CreateCommandTag(node)));
        let unless = |is_refused: bool, form: &str| match is_refused {
            true => Kind::Refused(format!("{}{form}", name())),
            false => Kind::Ddl,
        };
        let of_objects = |kind| unless(!is_shared_by_sites(kind), " of this kind of object");
        let (from_current, in_function) = (" with SET FROM CURRENT", " with SET FROM CURRENT or SET ROLE");
        match (*node).type_ {
            T_VariableSetStmt | T_VariableShowStmt | T_DiscardStmt | T_DeallocateStmt | T_ClosePortalStmt
            | T_CheckPointStmt | T_AlterSystemStmt | T_LoadStmt | T_ListenStmt | T_UnlistenStmt => {
                Kind::Session
            }
            T_TransactionStmt => match (*node.cast::<pg_sys::TransactionStmt>()).kind {
                pg_sys::TransactionStmtKind::TRANS_STMT_BEGIN
                | pg_sys::TransactionStmtKind::TRANS_STMT_START => Kind::Local,
                _ => Kind::Session,
            },
            T_PrepareStmt | T_ExecuteStmt | T_DeclareCursorStmt | T_FetchStmt | T_CopyStmt | T_DoStmt
            | T_CallStmt | T_ExplainStmt | T_LockStmt | T_ConstraintsSetStmt | T_VacuumStmt
            | T_ClusterStmt | T_CreateTableAsStmt => Kind::Local,
            T_ReindexStmt => match options((*node.cast::<pg_sys::ReindexStmt>()).params)
                .find(|(name, _)| name != "verbose")
            {
                Some((option, _)) => Kind::Refused(format!("REINDEX {}", option.to_uppercase())),
                None => Kind::Local,
            },
            T_NotifyStmt => Kind::Notify,
            T_IndexStmt => unless((*node.cast::<pg_sys::IndexStmt>()).concurrent, " CONCURRENTLY"),
            T_DropStmt if (*node.cast::<pg_sys::DropStmt>()).concurrent => unless(true, " CONCURRENTLY"),
            T_AlterTableStmt => unless(commands(node).any(detaches_concurrently), " DETACH CONCURRENTLY"),
            T_AlterSeqStmt => {
                let is_striped = |(name, option): &(String, *mut pg_sys::DefElem)| match name.as_str() {
                    "owned_by" | "cache" | "restart" => false,
                    "as" => {
                        pg_sys::typenameTypeId(null_mut(), pg_sys::defGetTypeName(*option)) != pg_sys::INT8OID
                    }
                    _ => true,
                };
                unless(
                    options((*node.cast::<pg_sys::AlterSeqStmt>()).options).any(|option| is_striped(&option)),
                    " of a start, an increment or a limit",
                )
            }
            T_CreateFunctionStmt => unless(
                has_unsupported_setting((*node.cast::<pg_sys::CreateFunctionStmt>()).options),
                in_function,
            ),
            T_AlterFunctionStmt => unless(
                has_unsupported_setting((*node.cast::<pg_sys::AlterFunctionStmt>()).actions),
                in_function,
            ),
            T_AlterRoleSetStmt => unless(
                is_from_current((*node.cast::<pg_sys::AlterRoleSetStmt>()).setstmt),
                from_current,
            ),
            T_AlterDatabaseSetStmt => unless(
                is_from_current((*node.cast::<pg_sys::AlterDatabaseSetStmt>()).setstmt),
                from_current,
            ),
            T_RenameStmt => match (*node.cast::<pg_sys::RenameStmt>()).renameType {
                ObjectType::OBJECT_DATABASE => unless(true, " RENAME"),
                kind => of_objects(kind),
            },
            T_AlterOwnerStmt => of_objects((*node.cast::<pg_sys::AlterOwnerStmt>()).objectType),
            T_CommentStmt => of_objects((*node.cast::<pg_sys::CommentStmt>()).objtype),
            T_GrantStmt => of_objects((*node.cast::<pg_sys::GrantStmt>()).objtype),
            T_CreateSchemaStmt
            | T_CreateStmt
            | T_ViewStmt
            | T_CreateSeqStmt
            | T_TruncateStmt
            | T_DropStmt
            | T_AlterObjectSchemaStmt
            | T_RuleStmt
            | T_CreateTrigStmt
            | T_CreatePolicyStmt
            | T_AlterPolicyStmt
            | T_CreateStatsStmt
            | T_AlterStatsStmt
            | T_CompositeTypeStmt
            | T_CreateEnumStmt
            | T_AlterEnumStmt
            | T_CreateRangeStmt
            | T_CreateDomainStmt
            | T_AlterDomainStmt
            | T_AlterTypeStmt
            | T_DefineStmt
            | T_CreateCastStmt
            | T_CreateConversionStmt
            | T_CreateOpClassStmt
            | T_CreateOpFamilyStmt
            | T_AlterOpFamilyStmt
            | T_AlterOperatorStmt
            | T_AlterTSDictionaryStmt
            | T_AlterTSConfigurationStmt
            | T_CreatePLangStmt
            | T_CreateTransformStmt
            | T_CreateExtensionStmt
            | T_AlterExtensionStmt
            | T_AlterExtensionContentsStmt
            | T_AlterObjectDependsStmt
            | T_CreatePublicationStmt
            | T_AlterPublicationStmt
            | T_CreateRoleStmt
            | T_AlterRoleStmt
            | T_DropRoleStmt
            | T_GrantRoleStmt
            | T_AlterDefaultPrivilegesStmt
            | T_DropOwnedStmt
            | T_ReassignOwnedStmt => Kind::Ddl,
            _ => Kind::Refused(name()),
        }
    }
}

fn is_shared_by_sites(kind: ObjectType::Type) -> bool {
    ![
        ObjectType::OBJECT_LARGEOBJECT,
        ObjectType::OBJECT_TABLESPACE,
        ObjectType::OBJECT_SUBSCRIPTION,
    ]
    .contains(&kind)
}

/// # Safety
/// `list` must be a list of `DefElem`.
unsafe fn options(list: *mut pg_sys::List) -> impl Iterator<Item = (String, *mut pg_sys::DefElem)> {
    // SAFETY: guaranteed by the caller.
    unsafe { list_cells(list).map(|cell| (text((*cell.cast::<pg_sys::DefElem>()).defname), cell.cast())) }
}

/// # Safety
/// `list` must be the options of a function.
unsafe fn has_unsupported_setting(list: *mut pg_sys::List) -> bool {
    // SAFETY: guaranteed by the caller. The applier may not change its role, even to check a value.
    unsafe {
        let sets = options(list).filter(|(name, _)| name == "set");
        let mut sets = sets.map(|(_, option)| (*option).arg.cast::<pg_sys::VariableSetStmt>());
        sets.any(|set| {
            is_from_current(set)
                || ["role", "session_authorization"].contains(&text((*set).name).to_lowercase().as_str())
        })
    }
}

/// # Safety
/// `set` must be live.
unsafe fn is_from_current(set: *mut pg_sys::VariableSetStmt) -> bool {
    // SAFETY: guaranteed by the caller.
    unsafe {
        (*set).kind == pg_sys::VariableSetKind::VAR_SET_CURRENT
            && !SETTINGS.contains(&text((*set).name).as_str())
    }
}

/// # Safety
/// `node` must be an `AlterTableStmt`.
unsafe fn commands<'a>(node: *mut Node) -> impl Iterator<Item = &'a pg_sys::AlterTableCmd> {
    // SAFETY: guaranteed by the caller.
    unsafe { list_cells((*node.cast::<pg_sys::AlterTableStmt>()).cmds).map(|cell| &*cell.cast()) }
}

fn detaches_concurrently(command: &pg_sys::AlterTableCmd) -> bool {
    match command.subtype {
        // SAFETY: this command has such a definition.
        AlterTableType::AT_DetachPartition => unsafe {
            (*command.def.cast::<pg_sys::PartitionCmd>()).concurrent
        },
        subtype => subtype == AlterTableType::AT_DetachPartitionFinalize,
    }
}

/// What a statement ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum End {
    Transaction,
    Savepoint,
}

/// # Safety
/// See [`classify`].
pub unsafe fn end_of(node: *mut Node) -> Option<End> {
    use pg_sys::TransactionStmtKind::*;
    // SAFETY: guaranteed by the caller; a node is of the type that its tag names.
    let kind = unsafe {
        ((*node).type_ == NodeTag::T_TransactionStmt).then(|| (*node.cast::<pg_sys::TransactionStmt>()).kind)
    };
    match kind? {
        TRANS_STMT_COMMIT | TRANS_STMT_ROLLBACK => Some(End::Transaction),
        TRANS_STMT_RELEASE | TRANS_STMT_ROLLBACK_TO => Some(End::Savepoint),
        _ => None,
    }
}

/// What is known of DDL before it runs.
#[derive(Clone, Copy, Default, Debug)]
pub struct Forecast {
    /// Its target is a temporary relation.
    pub is_temporary: bool,
    /// It may change something permanent without reporting that.
    pub is_permanent: bool,
    /// The table of an ALTER TABLE, which may use any function if it has no rows.
    pub altered_table: Option<Oid>,
    pub adds_column: bool,
    /// It may compute a column's values, or a partition's bounds.
    pub computes_values: bool,
    /// It calls only functions that are declared immutable, whatever those call.
    pub builds_index: bool,
}

/// # Safety
/// See [`classify`].
pub unsafe fn forecast(node: *mut Node) -> Forecast {
    // SAFETY: guaranteed by the caller; a node is of the type that its tag names. Lookups take no lock.
    unsafe {
        let find = |name: *mut RangeVar| {
            let found = (!name.is_null()).then(|| {
                pg_sys::RangeVarGetRelidExtended(name, 0, pg_sys::RVROption::RVR_MISSING_OK, None, null_mut())
            });
            found.filter(|id| *id != Oid::INVALID)
        };
        let is_temporary = |name| {
            find(name).is_some_and(|id| pg_sys::get_rel_persistence(id) as u8 == pg_sys::RELPERSISTENCE_TEMP)
        };
        let will_be_temporary = |name: *mut RangeVar| {
            (*name).relpersistence as u8 == pg_sys::RELPERSISTENCE_TEMP
                || text((*name).schemaname) == "pg_temp"
        };
        let mut forecast = Forecast::default();
        forecast.is_temporary = match (*node).type_ {
            NodeTag::T_CreateStmt => {
                let create = &*node.cast::<pg_sys::CreateStmt>();
                forecast.computes_values = !create.partbound.is_null();
                will_be_temporary(create.relation)
            }
            NodeTag::T_ViewStmt => will_be_temporary((*node.cast::<pg_sys::ViewStmt>()).view),
            NodeTag::T_CreateSeqStmt => will_be_temporary((*node.cast::<pg_sys::CreateSeqStmt>()).sequence),
            NodeTag::T_AlterSeqStmt => is_temporary((*node.cast::<pg_sys::AlterSeqStmt>()).sequence),
            NodeTag::T_RenameStmt => is_temporary((*node.cast::<pg_sys::RenameStmt>()).relation),
            NodeTag::T_CreateTrigStmt => is_temporary((*node.cast::<pg_sys::CreateTrigStmt>()).relation),
            NodeTag::T_IndexStmt => {
                forecast.builds_index = true;
                is_temporary((*node.cast::<pg_sys::IndexStmt>()).relation)
            }
            NodeTag::T_AlterTableStmt => {
                let table = (*node.cast::<pg_sys::AlterTableStmt>()).relation;
                let has = |subtype| commands(node).any(|command| command.subtype == subtype);
                let attaches = has(AlterTableType::AT_AttachPartition);
                forecast.altered_table = find(table).filter(|_| !attaches);
                forecast.adds_column = has(AlterTableType::AT_AddColumn);
                forecast.computes_values =
                    attaches || forecast.adds_column || has(AlterTableType::AT_AlterColumnType);
                is_temporary(table)
            }
            NodeTag::T_TruncateStmt => {
                let truncate = &*node.cast::<pg_sys::TruncateStmt>();
                list_cells(truncate.relations).any(|name| is_temporary(name.cast()))
            }
            NodeTag::T_DropStmt => {
                let drop = &*node.cast::<pg_sys::DropStmt>();
                let relations = [
                    ObjectType::OBJECT_TABLE,
                    ObjectType::OBJECT_VIEW,
                    ObjectType::OBJECT_INDEX,
                    ObjectType::OBJECT_SEQUENCE,
                ];
                relations.contains(&drop.removeType)
                    && list_cells(drop.objects)
                        .any(|names| is_temporary(pg_sys::makeRangeVarFromNameList(names.cast())))
            }
            _ => false,
        };
        forecast.is_permanent = !forecast.is_temporary
            && matches!(
                (*node).type_,
                NodeTag::T_AlterTableStmt | NodeTag::T_DropOwnedStmt | NodeTag::T_ReassignOwnedStmt
            );
        forecast
    }
}

/// Returns the text of a statement that has not yet run. It is certain to give the same statement with the current settings.
///
/// # Safety
/// `statement` must be a utility statement of `source`.
pub unsafe fn text_of(statement: &pg_sys::PlannedStmt, source: &CStr) -> CString {
    let rest = source
        .to_bytes()
        .get(statement.stmt_location.max(0) as usize..)
        .unwrap_or_default();
    let own = c_text(
        rest.get(..statement.stmt_len as usize)
            .filter(|own| !own.is_empty())
            .unwrap_or(rest),
    );
    // SAFETY: guaranteed by the caller. The parser returns a list of `RawStmt`.
    let is_same = unsafe {
        let parsed = pg_sys::raw_parser(own.as_ptr(), pg_sys::RawParseMode::RAW_PARSE_DEFAULT);
        matches!(Vec::from_iter(list_cells(parsed))[..], [only] if pg_sys::equal((*only.cast::<pg_sys::RawStmt>()).stmt.cast(), statement.utilityStmt.cast()))
    };
    if !is_same {
        refuse("DDL that its text does not describe");
    }
    own
}

/// Whether a text has this word in any case, even in a string or a comment.
pub fn mentions(text: &[u8], word: &[u8]) -> bool {
    let is_in_word =
        |byte: Option<&u8>| byte.is_some_and(|byte| byte.is_ascii_alphanumeric() || *byte == b'_');
    // A longer name is cut.
    let may_continue = word.len() >= pg_sys::NAMEDATALEN as usize - pg_sys::MAX_MULTIBYTE_CHAR_LEN as usize;
    let is_at = |(at, found): (usize, &[u8])| {
        found.eq_ignore_ascii_case(word)
            && !is_in_word(text[..at].last())
            && (may_continue || !is_in_word(text.get(at + word.len())))
    };
    text.windows(word.len().max(1)).enumerate().any(is_at)
}

#[cfg(test)]
mod tests {
    use super::mentions;

    #[test]
    fn only_whole_words_are_mentioned() {
        assert!(mentions(b"GRANT ALL ON \"Scratch\" TO x", b"scratch"));
        assert!(mentions(b"t", b"t"));
        assert!(!mentions(b"CREATE TABLE scratch_2 (a int)", b"scratch"));
    }
}
