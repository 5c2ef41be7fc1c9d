//! The connection to the companion: opening it, and running batches of statements with one round trip each.

use std::cell::Cell;
use std::ffi::{CStr, CString};
use std::time::{Duration, Instant};

use pgdata::configuration::COMPANION_ROLE;
use pgrx::PgSqlErrorCode;
use pgrx::pg_sys::panic::CaughtError;

use super::login;
use super::protocol::{self, Call};
use super::statement::Statement;
use super::upstream::{self, Address};
use crate::pg::forward::backend;
use crate::pg::forward::libpq::{Broken, Connection, Progress, Reply, ReplyKind};
use crate::pg::forward::remote_report::RemoteReport;
use crate::pg::forward::values::Rows;
use crate::pg::report;
use crate::pg::session::interrupts;
use crate::pg::session::wait_event::WaitEvent;
use crate::settings::forwarding;

/// How long to try to connect, also for a cancel, and how long to wait for a rollback.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(30);
/// How often to check for interrupts and for another writer, and to repeat a cancel. The writer ignores a cancel that arrives
/// between two statements.
const POLL: Duration = Duration::from_millis(50);
/// How long to repeat a login that fails for the replicas' password, and how often. A follower learns of a new one within ten seconds.
const ROTATION_TIMEOUT: Duration = Duration::from_secs(15);
const ROTATION_POLL: Duration = Duration::from_millis(250);
/// How often to read from an idle connection. A server that ends a session sends a message or two before it closes it.
const IDLE_READS: usize = 4;

/// Libpq's options that `forward_conninfo` may replace. They notice a dead machine within half a minute.
const DEFAULT_OPTIONS: [(&CStr, &CStr); 4] = [
    (c"keepalives_idle", c"10"),
    (c"keepalives_interval", c"5"),
    (c"keepalives_count", c"3"),
    (c"tcp_user_timeout", c"25000"),
];

pub enum Failure {
    /// The writer has reported an error, and skipped the rest of the batch.
    Error(RemoteReport),
    /// The connection is useless from now on, for this reason.
    Lost(String),
}

impl From<Broken> for Failure {
    fn from(Broken(reason): Broken) -> Failure {
        Failure::Lost(reason)
    }
}

/// What a wait for the writer does about interrupts.
#[derive(Clone, Copy)]
pub enum Wait {
    /// Processes them. After an error, the batch is still in flight, and [`Companion::abandon_batch`] must follow.
    Statement,
    /// Passes a cancel on, and raises no error.
    Commit,
    /// Raises no error, and drops notices.
    Rollback { since: Instant, cancels: bool },
}

impl Wait {
    pub fn rollback() -> Wait {
        Wait::Rollback {
            since: Instant::now(),
            cancels: false,
        }
    }
}

pub struct Companion {
    connection: Connection,
    /// The writer that was listed when the connection was opened.
    address: Option<Address>,
    is_in_flight: bool,
    /// The local error for which a commit has been asked to cancel.
    passed_cancel: Cell<Option<CaughtError>>,
}

impl Companion {
    /// Connects as the session's user. Raises an ERROR if that fails.
    pub fn open() -> Result<Companion, RemoteReport> {
        let address = upstream::address();
        let connection = log_in(address.as_ref()).unwrap_or_else(|Broken(reason)| refuse_writer(reason));
        let mut companion = Companion {
            connection,
            address,
            is_in_flight: false,
            passed_cancel: Cell::new(None),
        };
        let (role, database) = backend::login();
        match companion.run(&[Call::Open { role, database }.to_sql()], Wait::Statement) {
            Ok(()) => {}
            Err(Failure::Error(error)) => return Err(error),
            Err(Failure::Lost(reason)) => refuse_writer(reason),
        }
        match companion.answer(protocol::VOLUME).split_once(' ') {
            Some((_, volume)) if upstream::is_acceptable(volume) => Ok(companion),
            Some((_, volume)) => refuse_writer(format!(
                "The server at its address writes another volume, {volume}."
            )),
            None => refuse_writer("The server at its address does not support write forwarding.".to_owned()),
        }
    }

    /// Returns the last answer of this name.
    pub fn answer(&self, name: &CStr) -> String {
        protocol::join_answer(name, |name| self.connection.status(name))
    }

    pub fn take_passed_cancel(&self) -> Option<CaughtError> {
        self.passed_cancel.take()
    }

    /// Checks without waiting that the companion still exists.
    pub fn check(&self) -> Result<(), Failure> {
        for _ in 0..IDLE_READS {
            if self.is_in_flight || !self.connection.poll(false, Duration::ZERO) {
                break;
            }
            self.connection.receive()?;
            self.connection.is_busy();
            if let Some(last) = self
                .connection
                .take_notices()
                .iter()
                .find(|notice| notice.is_fatal())
            {
                return Err(Failure::Lost(last.message()));
            }
        }
        Ok(())
    }

    /// Checks that the companion's server is still the writer, and so has the session's locks. That takes a round trip only while the
    /// nodes list no writer, or a successor.
    pub fn confirm(&mut self) -> Result<(), Failure> {
        if upstream::address() == self.address && !upstream::is_claimed() {
            return Ok(());
        }
        self.check_address()?;
        // A writer runs a query only under its lease.
        self.run(&[c"SELECT".to_owned()], Wait::Statement)
    }

    /// A paused or dead machine closes no connection.
    fn check_address(&self) -> Result<(), Failure> {
        if upstream::address().is_some_and(|now| self.address.as_ref().is_some_and(|then| *then != now)) {
            return Err(Failure::Lost("Another server has become the writer.".to_owned()));
        }
        Ok(())
    }

    /// Runs commands, and discards their rows.
    pub fn run(&mut self, commands: &[CString], wait: Wait) -> Result<(), Failure> {
        self.send(commands)?;
        self.connection.sync()?;
        self.finish_batch(wait, None)
    }

    /// Runs `before`, the statement, and [`Call::Report`]. Returns the number in the statement's command tag.
    pub fn execute(
        &mut self,
        before: &[CString],
        statement: &Statement,
        rows: &mut Rows,
    ) -> Result<u64, Failure> {
        self.send(before)?;
        self.connection
            .send(&statement.text, &statement.parameters, rows.is_binary())?;
        self.send(&[Call::Report.to_sql()])?;
        self.connection.sync()?;
        let (mut error, mut count) = (None, 0);
        for index in 0..=before.len() {
            if index == before.len() {
                self.connection.stream_rows();
            }
            while let Some(reply) = self.next_reply(Wait::Statement)? {
                note_error(&reply, &mut error)?;
                if index == before.len() && reply.kind() == ReplyKind::Success {
                    rows.add(&reply);
                    count = reply.affected_rows();
                }
            }
        }
        self.finish_batch(Wait::Statement, error).map(|()| count)
    }

    /// Cancels the batch that an error has interrupted, if there is one, and discards its replies.
    pub fn abandon_batch(&mut self) -> Result<(), Failure> {
        if !self.is_in_flight {
            return Ok(());
        }
        let wait = Wait::Rollback {
            since: Instant::now(),
            cancels: true,
        };
        match self.finish_batch(wait, None) {
            Ok(()) | Err(Failure::Error(_)) => Ok(()),
            Err(lost @ Failure::Lost(_)) => Err(lost),
        }
    }

    fn send(&mut self, commands: &[CString]) -> Result<(), Broken> {
        self.is_in_flight = true;
        commands
            .iter()
            .try_for_each(|command| self.connection.send(command, &[], false))
    }

    fn finish_batch(&mut self, wait: Wait, mut error: Option<RemoteReport>) -> Result<(), Failure> {
        let mut last_check = Instant::now();
        loop {
            match self.next_reply(wait)? {
                Some(reply) if reply.kind() == ReplyKind::EndOfBatch => break,
                Some(reply) => note_error(&reply, &mut error)?,
                None => {}
            }
            // A stream of rows never lets the wait time out.
            if last_check.elapsed() >= POLL {
                self.when_slow(wait)?;
                last_check = Instant::now();
            }
        }
        self.is_in_flight = false;
        error.map_or(Ok(()), |error| Err(Failure::Error(error)))
    }

    fn next_reply(&self, wait: Wait) -> Result<Option<Reply>, Failure> {
        let mut last_check = Instant::now();
        loop {
            let is_busy = self.connection.is_busy();
            self.serve_client(wait);
            if !is_busy {
                return Ok(self.connection.reply()?);
            }
            let wants_to_write = self.connection.flush()?;
            // A flush may also read.
            if self.connection.is_busy() {
                let _waiting = WaitEvent::Extension.begin();
                if self.connection.poll(wants_to_write, POLL) {
                    self.connection.receive()?;
                }
            }
            if last_check.elapsed() >= POLL && self.connection.is_busy() {
                self.when_slow(wait)?;
                last_check = Instant::now();
            }
        }
    }

    /// Passes notices to the client, and handles its interrupts.
    fn serve_client(&self, wait: Wait) {
        let notices = self.connection.take_notices();
        let notify = || notices.iter().for_each(RemoteReport::notify);
        match wait {
            Wait::Statement => {
                notify();
                if interrupts::is_pending() {
                    interrupts::process();
                }
            }
            Wait::Commit if !notices.is_empty() => {
                backend::catch(notify);
            }
            Wait::Commit | Wait::Rollback { .. } => {}
        }
    }

    fn when_slow(&self, wait: Wait) -> Result<(), Failure> {
        let lost = |reason: &str| Err(Failure::Lost(reason.to_owned()));
        self.check_address()?;
        match wait {
            Wait::Statement => {}
            _ if backend::is_terminating() => {
                return lost("The session was terminated while it waited for the writer.");
            }
            Wait::Commit => {
                if let Some(error) = backend::take_cancel() {
                    self.passed_cancel.set(Some(error));
                    self.connection.cancel(CONNECT_TIMEOUT)?;
                }
            }
            Wait::Rollback { since, .. } if since.elapsed() >= ROLLBACK_TIMEOUT => {
                return lost("The writer has not answered a rollback.");
            }
            Wait::Rollback { cancels: true, .. } => self.connection.cancel(CONNECT_TIMEOUT)?,
            Wait::Rollback { .. } => {}
        }
        Ok(())
    }
}

/// Keeps the first error of a batch.
fn note_error(reply: &Reply, first: &mut Option<RemoteReport>) -> Result<(), Failure> {
    if reply.kind() == ReplyKind::Error {
        let error = reply.error();
        if error.is_fatal() {
            return Err(Failure::Lost(error.message()));
        }
        first.get_or_insert(error);
    }
    Ok(())
}

fn log_in(address: Option<&Address>) -> Result<Connection, Broken> {
    let began = Instant::now();
    loop {
        match connect(address) {
            // The writer's message names the role in any language.
            Err(Broken(reason)) if reason.contains(COMPANION_ROLE) && began.elapsed() < ROTATION_TIMEOUT => {
                std::thread::sleep(ROTATION_POLL);
                interrupts::process();
            }
            outcome => return outcome,
        }
    }
}

fn connect(address: Option<&Address>) -> Result<Connection, Broken> {
    let Some(address) = address else {
        return Err(Broken("The storage nodes list no writer.".to_owned()));
    };
    let text = |text: String| CString::new(text).unwrap_or_default();
    let (host, port) = (
        text(address.host.clone().unwrap_or_default()),
        text(address.port.to_string()),
    );
    let (conninfo, (user, database)) = (forwarding::conninfo(), backend::login_names());
    let (user, startup_options) = login::identity(&user);
    let options: [(&CStr, &CStr); 9] = [
        (c"host", &host),
        (c"port", &port),
        // Only the first `dbname` is expanded, so the name of the database stays a name.
        (c"dbname", &conninfo),
        (c"dbname", &database),
        (c"user", &user),
        (c"options", &startup_options),
        (c"client_encoding", backend::database_encoding()),
        (c"replication", c"false"),
        (c"target_session_attrs", c"primary"),
    ];
    let connection = Connection::start(&[&DEFAULT_OPTIONS[..], &options].concat())?;
    let (began, mut progress) = (Instant::now(), Progress::Writing);
    let _waiting = WaitEvent::Extension.begin();
    while progress != Progress::Connected {
        if connection.poll(progress == Progress::Writing, POLL) {
            progress = connection.advance()?;
        } else if began.elapsed() >= CONNECT_TIMEOUT {
            return Err(Broken(format!("The server at {address} does not answer.")));
        } else {
            interrupts::process();
        }
    }
    // The client has had the notices of its own login.
    connection.take_notices();
    Ok(connection)
}

fn refuse_writer(reason: String) -> ! {
    report::error(
        PgSqlErrorCode::ERRCODE_SQLCLIENT_UNABLE_TO_ESTABLISH_SQLCONNECTION,
        "could not connect to the writer to forward the statement",
        |report| {
            report.set_detail(reason).set_hint(
                "During a failover, try again. If the database sleeps in the primary's region, start it there. Otherwise check pg_quorum.forward_conninfo, and the writer's pg_hba.conf.",
            )
        },
    )
}
