//! Commands that bypass the storage manager, or that wait for the quorum whatever `synchronous_commit` says.
//!
//! - CREATE DATABASE … STRATEGY FILE_COPY is carried out as WAL_LOG, because files with holes must not be copied.
//! - DROP DATABASE and ALTER DATABASE … SET TABLESPACE update the presence table, even if they fail. So does a CREATE
//!   DATABASE that fails ([`super::databases`]). Files are moved with their holes ([`super::sparse_copy`]).
//! - CHECKPOINT waits for the free space maps that it has written ([`crate::local::free_space`]).
//! - Commands on subscriptions first detach those that a clone has inherited ([`super::subscriptions`]).
//! - ALTER SYSTEM cannot change the settings that the extension holds, and saves the others in the volume.
//! - Commands on roles must leave the agent's intact ([`super::agent_role`]).
//! - `pg_backup_start` is refused, and on a replica `pg_promote`.

use std::ffi::{CStr, OsStr, c_char, c_int, c_void};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::OnceLock;

use pgrx::PgSqlErrorCode;
use pgrx::pg_guard;
use pgrx::pg_sys::{self, NodeTag, Oid};
use types::VolumeId;

use super::databases::{self, Move};
use super::{admission, agent_role, outbound, promotion, subscriptions, xact};
use crate::local::free_space;
use crate::local::presence_file::table;
use crate::pg::session::nodes::{list_cells, text};
use crate::pg::{report, server};
use crate::{configuration, settings, shared};

static NEXT_UTILITY: OnceLock<pg_sys::ProcessUtility_hook_type> = OnceLock::new();
static NEXT_ACCESS: OnceLock<pg_sys::object_access_hook_type> = OnceLock::new();

/// Adds the hooks to their chains. Called in `_PG_init`.
pub fn register() {
    // SAFETY: in _PG_init, the place where hook variables are set.
    unsafe {
        let _ = NEXT_UTILITY.set(pg_sys::ProcessUtility_hook);
        pg_sys::ProcessUtility_hook = Some(process_utility);
        let _ = NEXT_ACCESS.set(pg_sys::object_access_hook);
        pg_sys::object_access_hook = Some(object_access);
    }
}

/// The work to do after a command.
#[derive(Clone, Copy)]
enum Afterwards {
    Nothing,
    ForgetDatabase(Oid),
    ForgetOldPlace(Move),
    /// Marks the tablespace in this location, which is a C string of the statement.
    MarkTablespace(*const c_char),
    AwaitFreeSpace,
    CheckAgentRole,
    /// Saves the parameter of this name, which is a C string of the statement, or null for all.
    PublishSetting(*const c_char),
}

/// Has no pgrx guard: an ERROR of the command passes through this frame unchanged, with all its fields, and the frame
/// holds nothing that needs dropping.
unsafe extern "C-unwind" fn process_utility(
    statement: *mut pg_sys::PlannedStmt,
    query: *const c_char,
    read_only: bool,
    context: pg_sys::ProcessUtilityContext::Type,
    params: pg_sys::ParamListInfo,
    environment: *mut pg_sys::QueryEnvironment,
    dest: *mut pg_sys::DestReceiver,
    completion: *mut pg_sys::QueryCompletion,
) {
    let mut statement = statement;
    let mut afterwards = Afterwards::Nothing;
    // SAFETY: PostgreSQL passes a PlannedStmt; the rest are its own arguments, passed on.
    unsafe {
        prepare(&raw mut statement, context, &raw mut afterwards);
        let next = NEXT_UTILITY
            .get()
            .copied()
            .flatten()
            .unwrap_or(unguarded::standard_ProcessUtility);
        next(
            statement,
            query,
            read_only,
            context,
            params,
            environment,
            dest,
            completion,
        );
        finish(&raw const afterwards);
    }
}

/// PostgreSQL's functions without pgrx's guard, which would reduce an ERROR to its main fields.
mod unguarded {
    use super::{c_char, pg_sys};

    unsafe extern "C-unwind" {
        pub fn standard_ProcessUtility(
            statement: *mut pg_sys::PlannedStmt,
            query: *const c_char,
            read_only: bool,
            context: pg_sys::ProcessUtilityContext::Type,
            params: pg_sys::ParamListInfo,
            environment: *mut pg_sys::QueryEnvironment,
            dest: *mut pg_sys::DestReceiver,
            completion: *mut pg_sys::QueryCompletion,
        );
    }
}

/// Runs before a command, and may replace its statement.
///
/// # Safety
/// Both pointers must point to live values, `statement` to PostgreSQL's own.
#[pg_guard]
unsafe extern "C-unwind" fn prepare(
    statement: *mut *mut pg_sys::PlannedStmt,
    context: pg_sys::ProcessUtilityContext::Type,
    afterwards: *mut Afterwards,
) {
    // In other contexts, the commands that must be alone in their transaction are about to fail.
    let is_alone = context == pg_sys::ProcessUtilityContext::PROCESS_UTILITY_TOPLEVEL;
    // SAFETY: guaranteed by the caller; a utility node is of the type that its tag names.
    unsafe {
        let node = (**statement).utilityStmt;
        match (*node).type_ {
            NodeTag::T_CreatedbStmt => {
                xact::wait_at_commit();
                create_database(statement);
            }
            NodeTag::T_CreateTableSpaceStmt => {
                xact::wait_at_commit();
                let location = (*node.cast::<pg_sys::CreateTableSpaceStmt>()).location;
                *afterwards = Afterwards::MarkTablespace(location);
            }
            NodeTag::T_DropTableSpaceStmt => xact::wait_at_commit(),
            NodeTag::T_DropdbStmt => {
                xact::wait_at_commit();
                let name = (*node.cast::<pg_sys::DropdbStmt>()).dbname;
                *afterwards = Afterwards::ForgetDatabase(pg_sys::get_database_oid(name, true));
            }
            NodeTag::T_AlterDatabaseStmt if is_alone => {
                if let Some(planned) = Move::planned(node.cast()) {
                    xact::wait_at_commit();
                    databases::begin_move(planned);
                    *afterwards = Afterwards::ForgetOldPlace(planned);
                }
            }
            NodeTag::T_AlterRoleStmt | NodeTag::T_DropRoleStmt if agent_role::is_intact() => {
                *afterwards = Afterwards::CheckAgentRole;
            }
            NodeTag::T_RenameStmt
                if (*node.cast::<pg_sys::RenameStmt>()).renameType == pg_sys::ObjectType::OBJECT_ROLE
                    && agent_role::is_intact() =>
            {
                *afterwards = Afterwards::CheckAgentRole;
            }
            NodeTag::T_CheckPointStmt => *afterwards = Afterwards::AwaitFreeSpace,
            NodeTag::T_AlterSystemStmt => {
                let node = node.cast::<pg_sys::AlterSystemStmt>();
                alter_system(node);
                outbound::bind_to_cluster(statement);
                *afterwards = Afterwards::PublishSetting((*(*node).setstmt).name);
            }
            NodeTag::T_CreateSubscriptionStmt
            | NodeTag::T_AlterSubscriptionStmt
            | NodeTag::T_DropSubscriptionStmt => subscriptions::before_command(),
            // These commands read without starting an executor.
            NodeTag::T_CopyStmt | NodeTag::T_FetchStmt => admission::admit_statement(),
            _ => {}
        }
    }
}

/// Runs after a command that has succeeded.
///
/// # Safety
/// `afterwards` must point to a live value.
#[pg_guard]
unsafe extern "C-unwind" fn finish(afterwards: *const Afterwards) {
    // SAFETY: guaranteed by the caller.
    match unsafe { *afterwards } {
        Afterwards::Nothing | Afterwards::ForgetDatabase(Oid::INVALID) => {}
        Afterwards::ForgetDatabase(database) => table().remove_database(database.to_u32(), None),
        Afterwards::ForgetOldPlace(moved) => databases::end_move(moved),
        Afterwards::CheckAgentRole => agent_role::require_intact(),
        Afterwards::AwaitFreeSpace => free_space::wait_until_logged(),
        Afterwards::PublishSetting(name) => {
            // SAFETY: the statement lives until its command has ended.
            let name = (!name.is_null()).then(|| unsafe { text(name) }.to_ascii_lowercase());
            configuration::after_alter_system(name.as_deref());
        }
        // SAFETY: the statement lives until its command has ended.
        Afterwards::MarkTablespace(location) => mark_tablespace(unsafe { CStr::from_ptr(location) }),
    }
}

/// Marks a tablespace's files as ones that a later attach may remove. Without the mark, the attach refuses to, and an
/// administrator has to remove them.
fn mark_tablespace(location: &CStr) {
    let location = Path::new(OsStr::from_bytes(location.to_bytes()));
    let Ok(volume) = shared::state().volume.get().parse() else {
        return;
    };
    if location.as_os_str().is_empty() {
        return; // in the data directory
    }
    let folder = location.join(format!("PG_{}_{}", crate::pg::MAJOR, server::catalog_version()));
    if let Err(failure) =
        pgdata::mark_tablespace(&server::data_directory(), location, &folder, VolumeId(volume))
    {
        pgrx::warning!("pg_quorum: {failure}");
    }
}

/// # Safety
/// `statement` must point to a statement whose node is a CreatedbStmt.
unsafe fn create_database(statement: *mut *mut pg_sys::PlannedStmt) {
    // SAFETY: guaranteed by the caller; a copy is changed, since the tree may be shared with a plan cache.
    unsafe {
        let copy = pg_sys::copyObjectImpl((*statement).cast()).cast::<pg_sys::PlannedStmt>();
        let node = (*copy).utilityStmt.cast::<pg_sys::CreatedbStmt>();
        for option in list_cells((*node).options) {
            let option = option.cast::<pg_sys::DefElem>();
            if text((*option).defname) != "strategy" || (*option).arg.is_null() {
                continue;
            }
            if text(pg_sys::defGetString(option)).eq_ignore_ascii_case("file_copy") {
                let strategy = pg_sys::pstrdup(c"wal_log".as_ptr());
                (*option).arg = pg_sys::makeString(strategy).cast();
                *statement = copy;
                pgrx::notice!("strategy FILE_COPY is carried out as WAL_LOG on a pg_quorum volume");
            }
        }
    }
}

/// # Safety
/// `node` must be a statement's node.
unsafe fn alter_system(node: *mut pg_sys::AlterSystemStmt) {
    // SAFETY: guaranteed by the caller.
    let name = unsafe {
        let set = (*node).setstmt;
        if (*set).name.is_null() {
            String::new()
        } else {
            text((*set).name)
        }
    };
    if settings::is_held(&name) {
        report::error(
            PgSqlErrorCode::ERRCODE_CANT_CHANGE_RUNTIME_PARAM,
            format!("parameter \"{name}\" cannot be changed on a pg_quorum server"),
            |report| report.set_detail("The durability of the volume depends on it."),
        );
    }
    // SAFETY: guaranteed by the caller; the result is null or a C string.
    let value = unsafe { text(pg_sys::ExtractSetVariableArgs((*node).setstmt)) };
    if let Some(why) = settings::would_be_refused(&name, &value) {
        report::error(
            PgSqlErrorCode::ERRCODE_INVALID_PARAMETER_VALUE,
            format!("a pg_quorum server cannot start with {name} = {value}"),
            |report| report.set_detail(why),
        );
    }
}

/// Notes databases that are created or dropped, and refuses `pg_backup_start` and `pg_promote`: every function call passes
/// through here once. Has no pgrx guard, like [`process_utility`].
unsafe extern "C-unwind" fn object_access(
    access: pg_sys::ObjectAccessType::Type,
    class: Oid,
    object: Oid,
    sub: c_int,
    argument: *mut c_void,
) {
    let makes_or_drops = [
        pg_sys::ObjectAccessType::OAT_POST_CREATE,
        pg_sys::ObjectAccessType::OAT_DROP,
    ];
    if class == pg_sys::DatabaseRelationId && makes_or_drops.contains(&access) {
        databases::note_changed(object.to_u32());
    }
    if access == pg_sys::ObjectAccessType::OAT_FUNCTION_EXECUTE {
        // SAFETY: no preconditions.
        match object.to_u32() {
            pg_sys::F_PG_BACKUP_START => unsafe { refuse_backup() },
            pg_sys::F_PG_PROMOTE => unsafe { promotion::refuse_function() },
            _ => {}
        }
    }
    if let Some(next) = NEXT_ACCESS.get().copied().flatten() {
        // SAFETY: the arguments that this hook was called with.
        unsafe { next(access, class, object, sub, argument) }
    }
}

/// Refuses `pg_backup_start`, which is for tools that copy the md files. These have holes.
#[pg_guard]
unsafe extern "C-unwind" fn refuse_backup() {
    report::error(
        PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        "cannot take a file-level backup of this server: its data directory is a cache of the volume",
        |report| {
            report.set_hint(
                "Use \"quorumctl compute create -D DIR\" to create another data directory for the volume, or pg_dump to copy the data.",
            )
        },
    );
}
