//! A walreceiver whose upstream is the storage nodes ([`crate::link::node_log`]).
//!
//! Such a process gets a table of functions of its own (`WalReceiverFunctionsType`, walreceiver.h 15.18), which play the part of a
//! walsender. They ignore slots, replies and feedback.
//!
//! PostgreSQL asks for the log from the start of a segment. The stream begins at the end of the last record that was replayed instead: the
//! local files have everything before that, and `XLogWalRcvWrite` (walreceiver.c 15.18) writes each message at its own position.

use std::cell::RefCell;
use std::ffi::{CString, c_char, c_int};
use std::ptr::{NonNull, null_mut};

use pgrx::pg_sys::{self, TimeLineID, WalReceiverConn};
use pgrx::{PgSqlErrorCode, pg_guard};
use types::Lsn;

use super::versions;
use crate::link::node_log::{NodeEvent, NodeLog};
use crate::pg::report;
use crate::pg::xlog::standby;
use crate::settings;
use crate::shared::{self, Trust};

/// The most WAL in one message, and between two pauses. The walreceiver flushes and checks its signals only in a pause.
const BURST_BYTES: usize = 1 << 20;

thread_local! {
    static STREAM: RefCell<Option<Stream>> = const { RefCell::new(None) };
}

struct Stream {
    log: NodeLog,
    /// The last piece of WAL, and the number of its bytes that have been passed on.
    piece: Vec<u8>,
    passed: usize,
    piece_start: Lsn,
    /// The end of the node's log.
    end: Lsn,
    burst_bytes: usize,
    /// The last message, which PostgreSQL reads until it asks for the next.
    message: Vec<u8>,
}

/// Makes this walreceiver use the nodes. Returns a connection that is never dereferenced.
///
/// # Safety
/// The table of `libpqwalreceiver` must have been loaded.
pub unsafe fn connect() -> *mut WalReceiverConn {
    // SAFETY: a plain variable of this process, which points to a table. The new one is never freed.
    unsafe {
        pg_sys::WalReceiverFunctions = Box::into_raw(Box::new(pg_sys::WalReceiverFunctionsType {
            walrcv_get_conninfo: Some(get_conninfo),
            walrcv_get_senderinfo: Some(get_sender),
            walrcv_identify_system: Some(identify_system),
            walrcv_readtimelinehistoryfile: Some(read_history_file),
            walrcv_get_backend_pid: Some(get_backend_pid),
            walrcv_create_slot: Some(versions::create_no_slot),
            walrcv_startstreaming: Some(start_streaming),
            walrcv_receive: Some(receive),
            walrcv_send: Some(send),
            walrcv_disconnect: Some(disconnect),
            ..*pg_sys::WalReceiverFunctions
        }));
    }
    let source = &shared::state().log_source;
    source.set_node_receiver(std::process::id().cast_signed());
    NonNull::dangling().as_ptr()
}

fn copy_text(text: &str) -> *mut c_char {
    let text = CString::new(text).unwrap_or_default();
    // SAFETY: a C string, which is copied.
    unsafe { pg_sys::pstrdup(text.as_ptr()) }
}

fn fail(problem: &str) -> ! {
    report::fatal(
        PgSqlErrorCode::ERRCODE_CONNECTION_FAILURE,
        format!("could not receive the log from the storage nodes: {problem}"),
        |report| report,
    )
}

#[pg_guard]
unsafe extern "C-unwind" fn get_conninfo(_connection: *mut WalReceiverConn) -> *mut c_char {
    copy_text(settings::NODES_AS_UPSTREAM)
}

unsafe extern "C-unwind" fn get_sender(_: *mut WalReceiverConn, host: *mut *mut c_char, port: *mut c_int) {
    // SAFETY: the caller's variables.
    unsafe { (*host, *port) = (null_mut(), 0) }
}

/// The attach has compared the volume's identity with the directory's.
#[pg_guard]
unsafe extern "C-unwind" fn identify_system(
    _connection: *mut WalReceiverConn,
    timeline: *mut TimeLineID,
) -> *mut c_char {
    // SAFETY: the caller's variable, and values in shared memory that do not change while this process runs.
    let identifier = unsafe {
        *timeline = (*pg_sys::WalRcv).receiveStartTLI;
        pg_sys::GetSystemIdentifier()
    };
    copy_text(&identifier.to_string())
}

/// Called only for a file that is missing, and the attach has written all that the volume has. An empty history is what PostgreSQL
/// assumes without the file (`readTimeLineHistory`, timeline.c 15.18).
#[pg_guard]
unsafe extern "C-unwind" fn read_history_file(
    _connection: *mut WalReceiverConn,
    timeline: TimeLineID,
    name: *mut *mut c_char,
    content: *mut *mut c_char,
    bytes: *mut c_int,
) {
    let texts = (copy_text(&format!("{timeline:08X}.history")), copy_text(""));
    // SAFETY: the caller's variables.
    unsafe { ((*name, *content), *bytes) = (texts, 0) }
}

unsafe extern "C-unwind" fn get_backend_pid(_: *mut WalReceiverConn) -> pg_sys::pid_t {
    0
}

#[pg_guard]
unsafe extern "C-unwind" fn start_streaming(
    _connection: *mut WalReceiverConn,
    _options: *const pg_sys::WalRcvStreamOptions,
) -> bool {
    let state = shared::state();
    let from = state.vdl();
    let log = NodeLog::start(from).unwrap_or_else(|error| fail(&format!("{error:#}")));
    // Below the received end, the local files may be read before this stream has overwritten them.
    let trust = Trust::From(from.max(standby::received_end()));
    state
        .log_source
        .begin_stream(std::process::id().cast_signed(), trust);
    STREAM.set(Some(Stream {
        log,
        piece: Vec::new(),
        passed: 0,
        piece_start: from,
        end: from,
        burst_bytes: 0,
        message: Vec::new(),
    }));
    true
}

/// Returns the length of the next message, or 0 and the descriptor to wait on. The stream never ends without an error.
#[pg_guard]
unsafe extern "C-unwind" fn receive(
    _connection: *mut WalReceiverConn,
    buffer: *mut *mut c_char,
    descriptor: *mut pg_sys::pgsocket,
) -> c_int {
    let outcome: Result<usize, String> = STREAM.with_borrow_mut(|stream| {
        let stream = stream.as_mut().expect("streaming has started");
        stream.next_message()?;
        // SAFETY: the caller's variables.
        unsafe { (*buffer, *descriptor) = (stream.message.as_mut_ptr().cast(), stream.log.descriptor()) };
        Ok(stream.message.len())
    });
    outcome.unwrap_or_else(|problem| fail(&problem)) as c_int
}

unsafe extern "C-unwind" fn send(_: *mut WalReceiverConn, _message: *const c_char, _bytes: c_int) {}

/// The process is exiting, which ends the thread.
unsafe extern "C-unwind" fn disconnect(_: *mut WalReceiverConn) {}

impl Stream {
    /// Leaves the message empty for a pause.
    fn next_message(&mut self) -> Result<(), String> {
        let source = &shared::state().log_source;
        self.message.clear();
        if self.burst_bytes >= BURST_BYTES {
            self.burst_bytes = 0;
            self.log.wake();
            return Ok(());
        }
        while self.passed == self.piece.len() {
            match self.log.try_next() {
                None => {
                    self.burst_bytes = 0;
                    return Ok(());
                }
                Some(NodeEvent::Wal { start, bytes, end }) => {
                    source.receiver_error.set("");
                    (self.piece_start, self.piece, self.passed, self.end) = (start, bytes, 0, end);
                    break;
                }
                Some(NodeEvent::Interrupted(problem)) => {
                    let reason = format!("no storage node sends the log: {}", problem.replace('\n', "; "));
                    source.receiver_error.set(&reason);
                }
                Some(NodeEvent::Gap(problem)) => source.reject(&format!(
                    "the storage nodes no longer keep the log that this replica needs: {problem}"
                )),
                Some(NodeEvent::Failed(problem)) => return Err(problem),
            }
        }
        self.write_message();
        Ok(())
    }

    /// WAL is `w` | start BE u64 | end of the log BE u64 | time BE i64 | bytes. A keepalive is `k` | end | time | 0.
    fn write_message(&mut self) {
        let rest = &self.piece[self.passed..];
        let wal = &rest[..rest.len().min(BURST_BYTES)];
        let start = (self.piece_start + self.passed as u64).0.to_be_bytes();
        // SAFETY: reads the clock.
        let now = unsafe { pg_sys::GetCurrentTimestamp() }.to_be_bytes();
        let end = self.end.0.to_be_bytes();
        self.message = match wal.is_empty() {
            true => [b"k".as_slice(), &end, &now, &[0]].concat(),
            false => [b"w".as_slice(), &start, &end, &now, wal].concat(),
        };
        self.passed += wal.len();
        self.burst_bytes += wal.len();
    }
}
