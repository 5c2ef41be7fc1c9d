//! A libpq connection in pipeline mode. Only [`Connection::poll`], [`Connection::cancel`] and the lookup of a host name block.
//!
//! The extension does not link libpq. `libpqwalreceiver` has loaded it.

use std::cell::RefCell;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::ptr::{null, null_mut};
use std::sync::{LazyLock, mpsc};
use std::time::Duration;

use pgrx::pg_sys::Oid;

use super::remote_report::RemoteReport;
use crate::os::elf::exported;
use crate::os::thread::spawn_quiet_thread;
use crate::pg::session::nodes::text;

type Handle = *mut c_void;
type Texts = *const *const c_char;

/// Declares functions of libpq-fe.h, which are looked up at their first use.
macro_rules! functions {
    ($($name:ident($($kind:ty),*) $(-> $result:ty)?;)*) => {
        #[allow(non_snake_case)] // libpq's names
        struct Functions {
            $($name: unsafe extern "C" fn($($kind),*) $(-> $result)?,)*
        }

        static PQ: LazyLock<Functions> = LazyLock::new(|| Functions {
            $($name: {
                let name = CString::new(stringify!($name)).expect("a name has no zero byte");
                let address = exported(&name).expect("libpqwalreceiver has loaded libpq 14 or later");
                // SAFETY: the signature is that of libpq-fe.h.
                unsafe { std::mem::transmute::<usize, unsafe extern "C" fn($($kind),*) $(-> $result)?>(address) }
            },)*
        });
    };
}

functions! {
    PQconnectStartParams(Texts, Texts, c_int) -> Handle;
    PQconnectPoll(Handle) -> c_int;
    PQstatus(Handle) -> c_int;
    PQfinish(Handle);
    PQerrorMessage(Handle) -> *const c_char;
    PQparameterStatus(Handle, *const c_char) -> *const c_char;
    PQsetNoticeReceiver(Handle, unsafe extern "C" fn(Handle, Handle), Handle) -> Handle;
    PQsetnonblocking(Handle, c_int) -> c_int;
    PQenterPipelineMode(Handle) -> c_int;
    PQsendQueryParams(Handle, *const c_char, c_int, *const Oid, Texts, *const c_int, *const c_int, c_int) -> c_int;
    PQpipelineSync(Handle) -> c_int;
    PQsetSingleRowMode(Handle) -> c_int;
    PQflush(Handle) -> c_int;
    PQsocket(Handle) -> c_int;
    PQconsumeInput(Handle) -> c_int;
    PQisBusy(Handle) -> c_int;
    PQgetResult(Handle) -> Handle;
    PQgetCancel(Handle) -> Handle;
    PQcancel(Handle, *mut c_char, c_int) -> c_int;
    PQfreeCancel(Handle);
    PQclear(Handle);
    PQresultStatus(Handle) -> c_int;
    PQresultErrorField(Handle, c_int) -> *const c_char;
    PQcmdTuples(Handle) -> *const c_char;
    PQntuples(Handle) -> c_int;
    PQnfields(Handle) -> c_int;
    PQfname(Handle, c_int) -> *const c_char;
    PQftype(Handle, c_int) -> Oid;
    PQfmod(Handle, c_int) -> c_int;
    PQgetisnull(Handle, c_int, c_int) -> c_int;
    PQgetlength(Handle, c_int, c_int) -> c_int;
    PQgetvalue(Handle, c_int, c_int) -> *const c_char;
    PQexitPipelineMode(Handle) -> c_int;
    PQsendQuery(Handle, *const c_char) -> c_int;
    PQgetCopyData(Handle, *mut *mut c_char, c_int) -> c_int;
    PQputCopyData(Handle, *const c_char, c_int) -> c_int;
    PQfreemem(Handle);
    PQconninfoParse(*const c_char, Handle) -> *mut ConnectionOption;
    PQconninfoFree(*mut ConnectionOption);
}

/// `PQconninfoOption`.
#[repr(C)]
struct ConnectionOption {
    keyword: *const c_char,
    defaults: [*const c_char; 2],
    value: *const c_char,
    display: [*const c_char; 2],
    display_size: c_int,
}

/// Returns an option of a connection string. It is empty if the string lacks it or is invalid.
pub fn option_of(conninfo: &CStr, keyword: &str) -> String {
    // SAFETY: the result is null or an array that ends with a null keyword. The value is copied before that is freed.
    unsafe {
        let options = (PQ.PQconninfoParse)(conninfo.as_ptr(), null_mut());
        if options.is_null() {
            return String::new();
        }
        let mut all = (0..)
            .map(|at| &*options.add(at))
            .take_while(|option| !option.keyword.is_null());
        let value = all
            .find(|option| text(option.keyword) == keyword)
            .map(|option| text(option.value));
        (PQ.PQconninfoFree)(options);
        value.unwrap_or_default()
    }
}

const CONNECTION_BAD: c_int = 1;

thread_local! {
    /// The notices that libpq has parsed. A session has one connection.
    static NOTICES: RefCell<Vec<RemoteReport>> = const { RefCell::new(Vec::new()) };
}

/// The value of a statement's parameter.
pub struct Parameter {
    pub type_id: Oid,
    pub is_binary: bool,
    /// Text ends with a zero byte.
    pub value: Option<Vec<u8>>,
}

/// The connection is broken, for this reason.
#[derive(Debug)]
pub struct Broken(pub String);

/// The state of an attempt to connect.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    Reading,
    Writing,
    Connected,
}

/// A `PGconn`.
pub struct Connection(Handle);

impl Connection {
    /// Begins to connect. The first `dbname` may be a connection string, and a later value replaces an earlier one.
    pub fn start(options: &[(&CStr, &CStr)]) -> Result<Connection, Broken> {
        let names = options.iter().map(|(name, _)| name.as_ptr());
        let values = options.iter().map(|(_, value)| value.as_ptr());
        let names: Vec<_> = names.chain([null()]).collect();
        let values: Vec<_> = values.chain([null()]).collect();
        // SAFETY: two arrays of C strings that end with null. libpq's functions accept a null connection.
        unsafe {
            let connection = Connection((PQ.PQconnectStartParams)(names.as_ptr(), values.as_ptr(), 1));
            connection.check((PQ.PQstatus)(connection.0) != CONNECTION_BAD)?;
            (PQ.PQsetNoticeReceiver)(connection.0, receive_notice, null_mut());
            Ok(connection)
        }
    }

    /// Continues to connect, when the socket is ready.
    pub fn advance(&self) -> Result<Progress, Broken> {
        // SAFETY: a live connection. The numbers are those of `PostgresPollingStatusType`.
        unsafe {
            match (PQ.PQconnectPoll)(self.0) {
                1 => Ok(Progress::Reading),
                2 => Ok(Progress::Writing),
                status => {
                    self.check(status == 3)?;
                    self.check((PQ.PQsetnonblocking)(self.0, 1) == 0)?;
                    self.check((PQ.PQenterPipelineMode)(self.0) == 1)?;
                    Ok(Progress::Connected)
                }
            }
        }
    }

    fn check(&self, has_succeeded: bool) -> Result<(), Broken> {
        if has_succeeded {
            return Ok(());
        }
        // SAFETY: the message is a C string of the connection.
        let message = unsafe { text((PQ.PQerrorMessage)(self.0)) };
        Err(Broken(message.trim_end().to_owned()))
    }

    /// Queues a statement.
    pub fn send(&self, text: &CStr, parameters: &[Parameter], wants_binary: bool) -> Result<(), Broken> {
        let values = || parameters.iter().map(|parameter| parameter.value.as_deref());
        let types: Vec<_> = parameters.iter().map(|parameter| parameter.type_id).collect();
        let formats: Vec<c_int> = parameters
            .iter()
            .map(|parameter| parameter.is_binary.into())
            .collect();
        let lengths: Vec<_> = values()
            .map(|value| value.map_or(0, <[u8]>::len) as c_int)
            .collect();
        let pointers: Vec<*const c_char> = values()
            .map(|value| value.map_or(null(), |value| value.as_ptr().cast()))
            .collect();
        // SAFETY: the arrays have one element for each parameter, and libpq copies the values.
        let sent = unsafe {
            (PQ.PQsendQueryParams)(
                self.0,
                text.as_ptr(),
                parameters.len() as c_int,
                types.as_ptr(),
                pointers.as_ptr(),
                lengths.as_ptr(),
                formats.as_ptr(),
                wants_binary.into(),
            )
        };
        self.check(sent == 1)
    }

    /// Leaves pipeline mode, and queues a command of the simple protocol, the only one that a walsender accepts.
    pub fn send_simple(&self, command: &CStr) -> Result<(), Broken> {
        // SAFETY: a live connection, and a C string.
        unsafe {
            self.check((PQ.PQexitPipelineMode)(self.0) == 1)?;
            self.check((PQ.PQsendQuery)(self.0, command.as_ptr()) == 1)
        }
    }

    /// Returns the next message of a COPY, if all of it has been read. The end of the COPY counts as a broken connection.
    pub fn copy_data(&self) -> Result<Option<Vec<u8>>, Broken> {
        let mut buffer = null_mut();
        // SAFETY: a live connection. A positive result is the length of a buffer that the caller must free.
        unsafe {
            let length = (PQ.PQgetCopyData)(self.0, &raw mut buffer, 1);
            self.check(length >= 0)?;
            let data =
                (length > 0).then(|| std::slice::from_raw_parts(buffer.cast(), length as usize).to_vec());
            (PQ.PQfreemem)(buffer.cast());
            Ok(data)
        }
    }

    /// Queues a message of a COPY.
    pub fn send_copy_data(&self, data: &[u8]) -> Result<(), Broken> {
        // SAFETY: a live connection; libpq copies the data.
        self.check(unsafe { (PQ.PQputCopyData)(self.0, data.as_ptr().cast(), data.len() as c_int) } == 1)
    }

    pub fn socket(&self) -> c_int {
        // SAFETY: a live connection.
        unsafe { (PQ.PQsocket)(self.0) }
    }

    /// Ends a batch of statements. After an error, the server skips the rest of the batch.
    pub fn sync(&self) -> Result<(), Broken> {
        // SAFETY: a live connection.
        self.check(unsafe { (PQ.PQpipelineSync)(self.0) } == 1)
    }

    /// Asks for the rows of the statement whose replies come next one by one.
    pub fn stream_rows(&self) {
        // SAFETY: a live connection. If libpq declines, one reply has all rows.
        unsafe { (PQ.PQsetSingleRowMode)(self.0) };
    }

    /// Sends as much as the socket takes. Returns whether something is left.
    pub fn flush(&self) -> Result<bool, Broken> {
        // SAFETY: a live connection.
        let status = unsafe { (PQ.PQflush)(self.0) };
        self.check(status >= 0).map(|()| status == 1)
    }

    /// Waits until the socket is readable, or writable if that is wanted. Returns false after the timeout or a signal.
    pub fn poll(&self, wants_to_write: bool, timeout: Duration) -> bool {
        // SAFETY: a live connection, and one `pollfd` of ours.
        unsafe {
            let mut socket = libc::pollfd {
                fd: (PQ.PQsocket)(self.0),
                events: libc::POLLIN | if wants_to_write { libc::POLLOUT } else { 0 },
                revents: 0,
            };
            socket.fd < 0 || libc::poll(&raw mut socket, 1, timeout.as_millis() as c_int) > 0
        }
    }

    /// Reads what has arrived.
    pub fn receive(&self) -> Result<(), Broken> {
        // SAFETY: a live connection.
        self.check(unsafe { (PQ.PQconsumeInput)(self.0) } == 1)
    }

    /// Parses what has been read. Returns whether [`Connection::reply`] would have to wait.
    pub fn is_busy(&self) -> bool {
        // SAFETY: a live connection.
        unsafe { (PQ.PQisBusy)(self.0) == 1 }
    }

    /// Returns the next reply, or `None` after the last one of a statement.
    pub fn reply(&self) -> Result<Option<Reply>, Broken> {
        // SAFETY: a live connection.
        unsafe {
            let result = (PQ.PQgetResult)(self.0);
            let reply = (!result.is_null()).then(|| Reply(result));
            self.check((PQ.PQstatus)(self.0) != CONNECTION_BAD)?;
            Ok(reply)
        }
    }

    /// Returns the value of the server's last `ParameterStatus` message with this name, or nothing.
    pub fn status(&self, name: &CStr) -> String {
        // SAFETY: a live connection. The result is null or a C string.
        unsafe { text((PQ.PQparameterStatus)(self.0, name.as_ptr())) }
    }

    pub fn take_notices(&self) -> Vec<RemoteReport> {
        NOTICES.take()
    }

    /// Asks the server to cancel the current statement, and waits until it has signaled the session. It may have no effect.
    /// `PQcancel` has no timeout, so it runs on a thread.
    ///
    /// # Errors
    /// The server does not answer in time. The connection must not be used again, because the cancel may still arrive.
    pub fn cancel(&self, timeout: Duration) -> Result<(), Broken> {
        // SAFETY: a live connection. The result is a copy, which any thread may use.
        let request = unsafe { (PQ.PQgetCancel)(self.0) } as usize;
        let (sender, receiver) = mpsc::channel();
        let send = move || {
            let mut message = [0; 256];
            // SAFETY: only this thread has the request. Both functions accept null.
            unsafe {
                (PQ.PQcancel)(request as Handle, message.as_mut_ptr(), message.len() as c_int);
                (PQ.PQfreeCancel)(request as Handle);
            }
            let _ = sender.send(());
        };
        spawn_quiet_thread("cancel", send)
            .map_err(|error| Broken(format!("Could not send a cancel request: {error}.")))?;
        receiver
            .recv_timeout(timeout)
            .map_err(|_| Broken("The writer has not answered a cancel request.".to_owned()))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // SAFETY: the connection is not used again.
        unsafe { (PQ.PQfinish)(self.0) }
    }
}

unsafe extern "C" fn receive_notice(_argument: Handle, result: Handle) {
    // SAFETY: libpq passes a live result.
    let notice = unsafe { report_of(result) };
    NOTICES.with_borrow_mut(|notices| notices.push(notice));
}

/// # Safety
/// `result` must be a live `PGresult`.
unsafe fn report_of(result: Handle) -> RemoteReport {
    RemoteReport::from_fields(|code| {
        // SAFETY: guaranteed by the caller. A field is null or a C string.
        unsafe {
            let field = (PQ.PQresultErrorField)(result, code.into());
            (!field.is_null()).then(|| CStr::from_ptr(field).to_owned())
        }
    })
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ReplyKind {
    /// Rows, the successful end of a statement, or the start of a replication stream.
    Success,
    /// An earlier statement of the batch has failed.
    Skipped,
    EndOfBatch,
    Error,
}

/// A `PGresult`.
pub struct Reply(Handle);

impl Reply {
    pub fn kind(&self) -> ReplyKind {
        // SAFETY: a live result. The numbers are those of `ExecStatusType`.
        match unsafe { (PQ.PQresultStatus)(self.0) } {
            1 | 2 | 8 | 9 => ReplyKind::Success,
            10 => ReplyKind::EndOfBatch,
            11 => ReplyKind::Skipped,
            _ => ReplyKind::Error,
        }
    }

    pub fn error(&self) -> RemoteReport {
        // SAFETY: a live result.
        unsafe { report_of(self.0) }
    }

    /// Returns the number in the command tag, or zero.
    pub fn affected_rows(&self) -> u64 {
        // SAFETY: a live result. The number is a C string.
        unsafe { text((PQ.PQcmdTuples)(self.0)) }.parse().unwrap_or(0)
    }

    /// Returns the name, type and type modifier of each column.
    pub fn columns(&self) -> impl ExactSizeIterator<Item = (&CStr, Oid, c_int)> {
        // SAFETY: a live result, which owns the names of its columns.
        let column = |at| unsafe {
            (
                CStr::from_ptr((PQ.PQfname)(self.0, at)),
                (PQ.PQftype)(self.0, at),
                (PQ.PQfmod)(self.0, at),
            )
        };
        // SAFETY: a live result.
        (0..unsafe { (PQ.PQnfields)(self.0) }).map(column)
    }

    pub fn row_count(&self) -> usize {
        // SAFETY: a live result.
        unsafe { (PQ.PQntuples)(self.0) as usize }
    }

    /// Returns a value, or `None` for a null.
    pub fn value(&self, row: usize, column: usize) -> Option<&[u8]> {
        let (row, column) = (row as c_int, column as c_int);
        // SAFETY: a live result, which owns its values. libpq treats a position out of range as null.
        unsafe {
            ((PQ.PQgetisnull)(self.0, row, column) == 0).then(|| {
                let length = (PQ.PQgetlength)(self.0, row, column) as usize;
                std::slice::from_raw_parts((PQ.PQgetvalue)(self.0, row, column).cast(), length)
            })
        }
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        // SAFETY: the result is not used again.
        unsafe { (PQ.PQclear)(self.0) }
    }
}
