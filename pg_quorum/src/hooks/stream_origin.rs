//! The handshake by which a walreceiver learns whose log it is about to receive. [`crate::link::log_check`] uses the result.
//!
//! Walsenders have the read-only setting `pg_quorum.stream_origin`: the volume, and the position from which on the sender vouches
//! for its log. A writer vouches for all of it. A replica vouches for what its running walreceiver gets from a trusted stream. When
//! that changes, it ends the connections that have asked.

use std::cell::Cell;
use std::ffi::{CStr, CString, c_char};
use std::sync::OnceLock;
use std::sync::atomic::AtomicPtr;

use anyhow::{Context, Result, ensure};
use pgrx::{PgSqlErrorCode, pg_guard, pg_sys};
use types::Lsn;

use crate::os::patch::Patch;
use crate::pg::report;
use crate::pg::xlog::libpq::Connection;
use crate::pg::xlog::standby::{self, Receiver};
use crate::shared::{self, Trust};

type StartStreaming =
    unsafe extern "C-unwind" fn(*mut pg_sys::WalReceiverConn, *const pg_sys::WalRcvStreamOptions) -> bool;

const SETTING: &CStr = c"pg_quorum.stream_origin";
/// The column of `IDENTIFY_SYSTEM` with the end of the flushed log.
const FLUSHED_COLUMN: i32 = 2;

static ORIGINAL: OnceLock<StartStreaming> = OnceLock::new();

/// The log for which a walsender vouches.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Vouched {
    Nothing,
    Received { receiver: i32, from: Lsn },
    Everything,
}

thread_local! {
    /// This walsender's answer, if its client has asked.
    static ANSWER: Cell<Option<Vouched>> = const { Cell::new(None) };
}

/// Defines the setting in this process, which is a walsender.
pub fn define_setting() {
    static VALUE: AtomicPtr<c_char> = AtomicPtr::new(std::ptr::null_mut());
    // SAFETY: the texts and the variable live as long as the process.
    unsafe {
        pg_sys::DefineCustomStringVariable(
            SETTING.as_ptr(),
            c"The volume whose log this connection sends.".as_ptr(),
            std::ptr::null(),
            VALUE.as_ptr(),
            c"".as_ptr(),
            pg_sys::GucContext::PGC_INTERNAL,
            pg_sys::GUC_NO_SHOW_ALL as _,
            None,
            None,
            Some(show),
        );
    }
}

fn vouched() -> Vouched {
    let state = shared::state();
    if !state.is_replica() {
        Vouched::Everything
    } else if let Receiver::Connected { pid } = standby::receiver()
        && let Trust::From(from) = state.log_source.trust_in(pid)
    {
        Vouched::Received { receiver: pid, from }
    } else {
        Vouched::Nothing
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn show() -> *const c_char {
    let (volume, vouched) = (shared::state().volume.get(), vouched());
    ANSWER.set(Some(vouched));
    let text = match vouched {
        Vouched::Nothing => volume,
        Vouched::Received { from, .. } => format!("{volume} {from}"),
        Vouched::Everything => format!("{volume} {}", Lsn::INVALID),
    };
    let text = CString::new(text).unwrap_or_default();
    // SAFETY: a C string, which is copied into the command's memory.
    unsafe { pg_sys::pstrdup(text.as_ptr()) }
}

/// Ends a walsender whose answer is outdated. Must be called between reading log and sending it.
pub fn check_answer() {
    if ANSWER.get().is_some_and(|answer| answer != vouched()) {
        report::fatal(
            PgSqlErrorCode::ERRCODE_CONNECTION_FAILURE,
            "terminating walsender because the source of this replica's log has changed",
            |report| report,
        );
    }
}

/// Returns the patch for `walrcv_startstreaming`. Called in `_PG_init`, after [`super::upstream::find`] has loaded the table.
pub fn find() -> Option<Patch> {
    // SAFETY: a plain variable, which is null or points to a table that stays.
    let table = unsafe { pg_sys::WalReceiverFunctions.as_ref()? };
    let original = table.walrcv_startstreaming?;
    Some(Patch {
        slot: &raw const table.walrcv_startstreaming as usize,
        expected: *ORIGINAL.get_or_init(|| original) as usize,
        replacement: start_streaming as StartStreaming as usize,
    })
}

/// Has no pgrx guard, and holds nothing that needs dropping: an ERROR passes through this frame unchanged.
unsafe extern "C-unwind" fn start_streaming(
    connection: *mut pg_sys::WalReceiverConn,
    options: *const pg_sys::WalRcvStreamOptions,
) -> bool {
    let original = ORIGINAL.get().expect("the function was found");
    // SAFETY: the caller's arguments, and a plain variable of this process.
    unsafe {
        if pg_sys::MyBackendType != pg_sys::BackendType::B_WAL_RECEIVER {
            return original(connection, options);
        }
        begin_stream(connection, (*options).startpoint);
        let has_started = original(connection, options);
        shared::state().log_source.receiver_error.set("");
        has_started
    }
}

/// # Safety
/// `connection` must be idle.
#[pg_guard]
unsafe extern "C-unwind" fn begin_stream(connection: *mut pg_sys::WalReceiverConn, start: u64) {
    let state = shared::state();
    // Below this position, the local files may be read before this stream has overwritten them.
    let start = Lsn(start).max(standby::received_end()).max(state.vdl());
    // SAFETY: guaranteed by the caller.
    let sender = unsafe { Connection::of(connection) };
    match identify(&sender, &state.volume.get(), start) {
        Ok(trust) => state
            .log_source
            .begin_stream(std::process::id().cast_signed(), trust),
        Err(error) => report::fatal(
            PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            format!("could not follow the upstream server: {error}"),
            |report| report,
        ),
    }
}

fn identify(sender: &Connection, volume: &str, start: Lsn) -> Result<Trust> {
    let position = |text: &str| text.parse::<Lsn>().ok().map(|lsn| lsn.max(start));
    if let Some(origin) = sender.show(&SETTING.to_string_lossy())? {
        let mut words = origin.split(' ');
        let theirs = words.next().unwrap_or_default();
        ensure!(
            theirs == volume,
            "it is not a server of volume {volume}, but of {theirs}"
        );
        return Ok(words.next().and_then(position).map_or(Trust::None, Trust::From));
    }
    if sender.show("in_hot_standby")?.as_deref() != Some("off") {
        return Ok(Trust::None);
    }
    // Every release forces this setting.
    let standbys = sender.show("synchronous_standby_names")?.unwrap_or_default();
    ensure!(
        standbys.contains("pg_quorum"),
        "it is not a server of volume {volume}, but an ordinary one, such as an export"
    );
    let flushed = sender.value("IDENTIFY_SYSTEM", FLUSHED_COLUMN)?;
    let flushed = flushed
        .as_deref()
        .and_then(position)
        .context("it does not report the end of its log")?;
    Ok(Trust::AfterCommitFrom(flushed))
}
