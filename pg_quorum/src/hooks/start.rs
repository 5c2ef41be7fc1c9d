//! The order of things at the server's start: find and check in `_PG_init`, swap at shared-memory start.

use std::sync::OnceLock;

use pgrx::PgSqlErrorCode;
use pgrx::pg_guard;
use pgrx::pg_sys;

use super::{
    activity, admission, answers, backpressure, death_signal, files, gateway, libraries, outbound, promotion,
    redo, slots, standby_replies, statements, upstream, utility, versions, wakeup, xact,
};
use crate::local::cache_files;
use crate::local::presence_file::{self, Lifetime};
use crate::os::elf::{ElfError, MainProgram};
use crate::os::kernel;
use crate::os::patch::{self, Patch};
use crate::pg::process::{fork, rings, worker};
use crate::pg::versions::layouts;
use crate::pg::{config, report, version};
use crate::shared::{self, shmem};
use crate::{attach, configuration, settings};

/// All pointers to swap, found and checked.
static PATCHES: OnceLock<Vec<Patch>> = OnceLock::new();
static NEXT_REQUEST: OnceLock<pg_sys::shmem_request_hook_type> = OnceLock::new();
static NEXT_STARTUP: OnceLock<pg_sys::shmem_startup_hook_type> = OnceLock::new();

/// Extensions' resource managers begin here (`RM_MIN_CUSTOM_ID`, `rmgr.h` 15.18).
const FIRST_CUSTOM_RMGR: usize = 128;
const RMGR_COUNT: usize = 256;

/// Runs in `_PG_init`. Anything unexpected is a FATAL, raised before any pointer has been changed.
pub fn init() {
    if is_probed_by_pg_upgrade() {
        return;
    }
    refuse_late_load();
    report::without_backtraces();
    settings::define();
    activity::define_settings();
    outbound::define_setting();
    super::agent_role::define_setting();
    super::origin::define_settings();
    super::sites::define_setting();
    crate::link::lookups::configure();
    let later_libraries = configuration::inherit();
    settings::warn_of_unknown();
    settings::force();
    gateway::prepare();
    match find() {
        Ok(patches) => {
            let _ = PATCHES.set(patches);
        }
        Err(error) => refuse_server(&error.to_string()),
    }
    // SAFETY: in _PG_init, the place where hook variables are set.
    unsafe {
        let _ = NEXT_REQUEST.set(pg_sys::shmem_request_hook);
        pg_sys::shmem_request_hook = Some(request);
        let _ = NEXT_STARTUP.set(pg_sys::shmem_startup_hook);
        pg_sys::shmem_startup_hook = Some(startup);
    }
    super::forward::register_transactions();
    xact::register();
    utility::register();
    super::full_storage::register();
    statements::register();
    super::forward::register_statements();
    admission::register();
    worker::register();
    super::sites::register();
    later_libraries.load();
}

/// `pg_upgrade` loads the library of every C function into a stock server, only to see that it exists
/// (`check_loadable_libraries`, function.c, 17.12).
fn is_probed_by_pg_upgrade() -> bool {
    // SAFETY: plain variables of this session.
    unsafe { pg_sys::IsBinaryUpgrade && !pg_sys::process_shared_preload_libraries_in_progress }
}

fn refuse_late_load() {
    // SAFETY: plain variables of the postmaster or of this session.
    let (is_preload, has_postmaster) = unsafe {
        (
            pg_sys::process_shared_preload_libraries_in_progress,
            pg_sys::IsPostmasterEnvironment,
        )
    };
    if !is_preload {
        report::error(
            PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            "pg_quorum must be loaded when the server starts",
            |report| report.set_hint("Add pg_quorum to shared_preload_libraries and restart the server."),
        );
    }
    if !has_postmaster {
        report::fatal(
            PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
            "a pg_quorum volume cannot be opened in single-user mode",
            |report| report.set_hint("Start the server normally."),
        );
    }
}

fn find() -> Result<Vec<Patch>, ElfError> {
    let program = MainProgram::load()?;
    let mut patches = versions::find(&program)?;
    patches.extend(files::find(&program)?);
    patches.extend(slots::find(&program)?);
    patches.extend(death_signal::find(&program)?);
    patches.extend(libraries::find(&program)?);
    patches.extend(outbound::find(&program)?);
    patches.extend(xact::find(&program)?);
    patches.extend(wakeup::find(&program)?);
    patches.extend(answers::find()?);
    patches.extend(promotion::find(&program)?);
    patches.extend(gateway::find(&program)?);
    patches.extend(super::index_scans::find());
    patches.extend(redo::find());
    patches.extend(upstream::find());
    patches.extend(standby_replies::find());
    patches.extend(super::stream_origin::find());
    patches.extend(super::sites::find(&program)?);
    Ok(patches)
}

fn refuse_server(found: &str) -> ! {
    report::fatal(
        PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        "pg_quorum does not support this build of PostgreSQL",
        |report| {
            report.set_detail(found).set_hint(
                "Use an unmodified PostgreSQL for Linux on x86-64 or AArch64, such as Debian's, and a pg_quorum that was built with the headers of a similar release.",
            )
        },
    )
}

#[pg_guard]
unsafe extern "C-unwind" fn request() {
    if let Some(next) = NEXT_REQUEST.get().copied().flatten() {
        // SAFETY: the hook that was there before, in its place.
        unsafe { next() }
    }
    shmem::request();
    super::sites::request_memory();
}

/// Runs in the postmaster, with shared memory in place and no child alive: at the start, and at each crash restart.
///
/// The hooks of libraries that were loaded earlier run last, because they may read and create files in PGDATA, which
/// the attach empties.
#[pg_guard]
unsafe extern "C-unwind" fn startup() {
    fork::with_signals_blocked(prepare_and_attach);
    if let Some(next) = NEXT_STARTUP.get().copied().flatten() {
        // SAFETY: the hook that was there before; shared memory is in the state that it expects.
        unsafe { next() }
    }
}

fn prepare_and_attach() {
    refuse_custom_resource_managers();
    libraries::refuse_preloaded();
    outbound::guard_preloaded();
    if let Some(difference) = layouts::find_difference() {
        refuse_server(&difference);
    }
    rings::close_with_shared_memory();
    shmem::create();
    super::sites::create_memory();
    configuration::note_started();
    create_wakeups();
    open_presence();
    check_holes();
    crate::pg::xlog::wal_buffers::find();
    backpressure::prepare();
    explain_held_once();
    let occasion = match SWAPPED.get() {
        None => attach::Occasion::Start,
        Some(()) => {
            super::early_stop::note_restart();
            attach::Occasion::CrashRestart
        }
    };
    swap();
    attach::attach(occasion);
    shared::state().clients.restart_idle_time();
}

fn create_wakeups() {
    if let Err(error) = shared::create_wakeups() {
        report::fatal(
            PgSqlErrorCode::ERRCODE_INSUFFICIENT_RESOURCES,
            format!("could not create the event descriptors of pg_quorum: {error}"),
            |report| report,
        );
    }
}

/// Opens the presence table that the last run has left. The attach decides whether it is still valid.
fn open_presence() {
    match presence_file::open(&config::data_directory()) {
        Ok(Lifetime::Boot { is_new: true }) if pgdata::was_attached(&config::data_directory()) => pgrx::log!(
            "pg_quorum: the local page cache begins empty, because /dev/shm has no presence table for this directory, as after a restart of the machine or the container"
        ),
        Ok(Lifetime::Boot { .. }) => {}
        Ok(Lifetime::Server(reason)) => pgrx::log!(
            "pg_quorum: the local page cache will be empty after each start of the server, because its presence table cannot be kept in /dev/shm: {reason}"
        ),
        Err(error) => report::fatal(
            PgSqlErrorCode::ERRCODE_OUT_OF_MEMORY,
            format!("could not create the presence table of pg_quorum: {error}"),
            |report| report.set_hint("Make more memory available to the server, or enlarge /dev/shm."),
        ),
    }
}

/// Checks that the file system can punch holes into files. Without holes, the cache can only grow.
fn check_holes() {
    let directory = config::data_directory().join("pg_quorum");
    let can = std::fs::create_dir_all(&directory).and_then(|()| cache_files::can_punch_holes(&directory));
    // If the test itself failed, for example on a full disk, the answer is unknown.
    if can.unwrap_or(true) {
        return;
    }
    if settings::cache_size_pages().is_some() {
        report::fatal(
            PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
            "pg_quorum.cache_size cannot be enforced: this file system does not support punching holes into files",
            |report| {
                report
                    .set_hint("Use ext4, XFS, Btrfs or tmpfs for the data directory, or remove the setting.")
            },
        );
    }
    pgrx::warning!(
        "pg_quorum: this file system does not support punching holes into files, so the local page cache can only grow"
    );
}

fn explain_held_once() {
    static EXPLAINED: OnceLock<()> = OnceLock::new();
    EXPLAINED.get_or_init(|| {
        settings::explain_held();
        version::explain_io_method();
        settings::warn_of_untested_server();
        if !kernel::reports_lost_writes() {
            pgrx::warning!("pg_quorum needs Linux 5.8 or later to learn of lost writes; on this kernel, a restart empties the local page cache");
        }
    });
}

static SWAPPED: OnceLock<()> = OnceLock::new();

/// Swaps the pointers, once in the postmaster's life.
fn swap() {
    let patches = PATCHES.get().map(Vec::as_slice).unwrap_or_default();
    if SWAPPED.get().is_none()
        && let Err(error) = patch::apply(patches)
    {
        refuse_server(&error.to_string());
    }
    let _ = SWAPPED.set(());
}

/// Refuses to start with custom resource managers. Storage replays every record in Rust, and knows only PostgreSQL's
/// own resource managers.
fn refuse_custom_resource_managers() {
    // SAFETY: an array of 256 entries (`RmgrTable`, `rmgr.c` 15.18), declared without its length; names are C
    // strings or null.
    let custom = unsafe {
        let entries = (&raw const pg_sys::RmgrTable).cast::<pg_sys::RmgrData>();
        std::slice::from_raw_parts(entries, RMGR_COUNT)[FIRST_CUSTOM_RMGR..]
            .iter()
            .find(|entry| !entry.rm_name.is_null())
            .map(|entry| {
                std::ffi::CStr::from_ptr(entry.rm_name)
                    .to_string_lossy()
                    .into_owned()
            })
    };
    if let Some(name) = custom {
        report::fatal(
            PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
            format!("pg_quorum cannot replay the records of the custom resource manager \"{name}\""),
            |report| report.set_hint("Remove the extension that registers it from shared_preload_libraries."),
        );
    }
}
