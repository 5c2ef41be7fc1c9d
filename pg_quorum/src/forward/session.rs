//! Runs statements in the companion, and keeps its transaction in step with the local one.
//!
//! Savepoints are mirrored by depth, not by name, and only when a statement needs them. PostgreSQL calls back for each
//! subtransaction that ends, whether by RELEASE, ROLLBACK TO or an error.

use std::cell::{Cell, RefCell};
use std::ffi::{CStr, CString};

use pgrx::{PgLogLevel, PgSqlErrorCode};

use super::companion::{Companion, Failure, Wait};
use super::mirror::{self, Mirror};
use super::protocol::{self, Call, Effects, Outcome};
use super::refusal::refuse;
use super::statement::Statement;
use super::{replay, routing};
use crate::pg::forward::commands::ModeChange;
use crate::pg::forward::remote_report::RemoteReport;
use crate::pg::forward::settings::{self, Scope, Setting};
use crate::pg::forward::values::{self, Rows};
use crate::pg::forward::{backend, cursors};
use crate::pg::report;
use crate::pg::session::interrupts;

const READ_ONLY: &CStr = c"transaction_read_only";

struct Session {
    companion: Companion,
    mirror: Mirror,
    /// Whether BEGIN has been sent, and neither COMMIT nor ROLLBACK has been answered.
    is_in_transaction: bool,
    /// The numbers of the companion's savepoints, from the outermost. No number is used twice, so that a rollback to a
    /// savepoint that a failed batch has skipped fails too.
    savepoints: Vec<u64>,
    last_savepoint: u64,
    /// The outermost savepoint that is released here, but not yet in the companion.
    released: Option<u64>,
    /// The settings that the companion is known to have.
    sent_settings: Option<Vec<Setting>>,
    /// The last value of [`protocol::CHANGES`] that has been handled.
    seen_changes: String,
    /// The effects of the last statement.
    effects: Effects,
    is_seeded: bool,
}

thread_local! {
    /// It is borrowed during a wait, in which a FATAL error runs the callbacks below without unwinding.
    static SESSION: RefCell<Option<Session>> = const { RefCell::new(None) };
    /// Why the companion was lost, at a time when no error could be raised.
    static LOSS: RefCell<Option<String>> = const { RefCell::new(None) };
    static EXECUTED: Cell<u64> = const { Cell::new(0) };
    static HOLDS_INTERRUPTS: Cell<bool> = const { Cell::new(false) };
}

fn sql(text: String) -> CString {
    CString::new(text).expect("a command has no zero byte")
}

/// Calls `work` if there is a companion that is not in use.
fn with_session<T>(work: impl FnOnce(&mut Session) -> T) -> Option<T> {
    SESSION.with(|session| session.try_borrow_mut().ok()?.as_mut().map(work))
}

fn close() {
    SESSION.with(|session| drop(session.try_borrow_mut().map(|mut session| session.take())));
}

/// Closes the connection. The session ends at its next statement.
fn note_loss(failure: Failure) {
    close();
    LOSS.set(Some(match failure {
        Failure::Error(error) => error.message(),
        Failure::Lost(reason) => reason,
    }));
}

/// Ends the session, because its advisory locks and the state of its sequences are gone.
fn end_session(reason: String) -> ! {
    report::fatal(
        PgSqlErrorCode::ERRCODE_CONNECTION_FAILURE,
        "terminating connection because its connection to the writer was lost",
        |report| {
            report
                .set_detail(reason)
                .set_hint("An open transaction was rolled back. Connect again.")
        },
    )
}

fn error_or_end(failure: Failure) -> RemoteReport {
    match failure {
        Failure::Error(error) => error,
        Failure::Lost(reason) => end_session(reason),
    }
}

/// Returns the number of statements that this session has forwarded.
pub fn executed() -> u64 {
    EXECUTED.get()
}

pub fn has_companion() -> bool {
    with_session(|_| ()).is_some()
}

/// Whether the session has set the seed of `random()`.
pub(super) fn is_seeded() -> bool {
    with_session(|session| session.is_seeded) == Some(true)
}

/// Ends the session if another server has become the writer. Called before a query runs here, because the client may take its
/// success as proof that it still has its locks.
pub fn confirm_writer() {
    if let Some(Err(failure)) = with_session(|session| session.companion.confirm()) {
        let message = error_or_end(failure).message();
        report::error(PgSqlErrorCode::ERRCODE_CANNOT_CONNECT_NOW, message, |report| {
            report
        });
    }
}

/// Refuses the last statement, which has done more on the writer than PostgreSQL would have. A rollback undoes that, except for
/// a session's advisory locks.
pub fn refuse_afterwards(what: &str) -> ! {
    if with_session(|session| session.effects.has_locked) != Some(true) {
        refuse(what);
    }
    report::fatal(
        PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        format!("terminating connection because write forwarding does not support {what}"),
        |report| {
            report
                .set_detail("The query may have taken advisory locks for rows that were not fetched.")
                .set_hint("Fetch all rows together, add LIMIT, or connect to the writer.")
        },
    )
}

/// Ends the session if it has lost its companion. Called before each of the client's statements.
pub fn check_companion() {
    if let Some(Err(failure)) = with_session(|session| session.companion.check()) {
        note_loss(failure);
    }
    if let Some(reason) = LOSS.take() {
        end_session(reason);
    }
}

/// Runs a statement on the writer, and moves the transaction there. Returns the number in the command tag.
///
/// # Errors
/// The writer's error, which the caller must raise.
pub fn execute(statement: &Statement, rows: &mut Rows) -> Result<u64, RemoteReport> {
    if rows.has_records() {
        refuse("result columns of type record");
    }
    if !rows.is_binary() && !backend::has_exact_text() {
        refuse("columns without a binary form, unless DateStyle is ISO and extra_float_digits is positive");
    }
    if statement.may_be_misread() {
        refuse("a backslash in a statement that may be older than a change of standard_conforming_strings");
    }
    if statement.parameters.iter().any(values::has_nested_xml) {
        refuse("parameters with XML in an array or a row");
    }
    check_companion();
    EXECUTED.set(EXECUTED.get() + 1);
    if !has_companion() {
        SESSION.set(Some(Session::open()?));
        backend::at_exit(close);
    }
    routing::set_moved();
    settings::unlimit_lock_waits();
    let count = with_session(|session| {
        let before = session.catch_up();
        let earlier = session.companion.answer(protocol::EFFECTS);
        let count = session.companion.execute(&before, statement, rows)?;
        let answer = session.companion.answer(protocol::EFFECTS);
        session.effects = Effects::parse(&answer)
            .filter(|_| answer != earlier)
            .unwrap_or_default();
        session.is_seeded |= session.effects.has_seeded;
        session.take_changes().iter().for_each(apply);
        check_cursors(session.effects.has_missed_cursor, &session.effects.cursors);
        Ok(count)
    });
    limit_lock_waits();
    count
        .expect("forwarded statements are not nested")
        .map_err(|failure| {
            let mut error = error_or_end(failure);
            check_cursors(error.has_code("34000"), &[]);
            error.position = statement.position_in_message(error.position);
            error
        })
}

/// Each server knows only its own cursors, and numbers its unnamed ones from 1.
fn check_cursors(has_missed_one: bool, of_companion: &[CString]) {
    let own = cursors::open();
    if has_missed_one && !own.is_empty() {
        refuse("the use of a cursor that was opened before the transaction moved to the writer");
    }
    if of_companion.iter().any(|name| own.contains(name)) {
        refuse("a cursor with the name of one that was opened before the transaction moved to the writer");
    }
}

/// Parsing a statement waits for the exclusive locks that this replica has replayed. Their owner on the writer may wait for the
/// companion, and neither server sees that deadlock. So in a moved transaction these waits have a limit.
pub fn limit_lock_waits() {
    if routing::is_moved() {
        settings::limit_lock_waits();
    }
}

/// Applies a setting that the user's code has changed on the writer.
fn apply(change: &Setting) {
    if change.name.as_c_str() == READ_ONLY {
        routing::change_modes(ModeChange {
            is_read_only: Some(change.value.as_c_str() == c"on"),
            is_serializable: None,
        })
        .unwrap_or_else(routing::reject_modes);
    } else {
        settings::set(&change.name, &change.value, change.author, change.scope);
    }
}

/// Runs a DISCARD or CLOSE ALL in the companion, if there is one.
///
/// # Errors
/// As for [`execute`].
pub fn discard(command: &CStr) -> Result<(), RemoteReport> {
    let result = with_session(|session| {
        let mut commands = if session.is_in_transaction {
            session.catch_up()
        } else {
            Vec::new()
        };
        commands.push(command.to_owned());
        session.companion.run(&commands, Wait::Statement)
    });
    result.unwrap_or(Ok(())).map_err(error_or_end)
}

/// Commits on the writer, as the last step of the local commit that may fail. If it succeeds, interrupts stay held off until
/// [`after_commit`].
///
/// # Errors
/// The writer has refused the commit.
pub fn commit() -> Result<(), RemoteReport> {
    if !routing::is_moved() {
        return Ok(());
    }
    check_companion();
    settings::unlimit_lock_waits();
    let commit = |session: &mut Session| {
        interrupts::process();
        let mut commands = session.catch_up();
        commands.push(c"COMMIT".to_owned());
        backend::hold_interrupts();
        let (result, outcome) = session.end(&commands, Wait::Commit);
        (
            result,
            outcome.filter(|outcome| outcome.is_committed),
            session.companion.take_passed_cancel(),
        )
    };
    let (result, committed, cancel) = with_session(commit).expect("a moved transaction has a companion");
    // Only the outcome counts: an error, such as that of a cancel, can also follow a commit.
    let Some(outcome) = committed else {
        backend::resume_interrupts();
        return match result {
            // Only this server knows why it has canceled.
            Err(Failure::Error(error)) => cancel.map_or(Err(error), |cancel| cancel.rethrow()),
            Err(Failure::Lost(reason)) => end_in_doubt(reason),
            Ok(()) => end_in_doubt("The writer has reported no outcome.".to_owned()),
        };
    };
    HOLDS_INTERRUPTS.set(true);
    replay::expect(outcome);
    let refusal = backend::catch(|| {
        with_session(|session| {
            session.is_in_transaction = false;
            session.take_changes().iter().for_each(apply);
        });
    });
    match result {
        Err(lost @ Failure::Lost(_)) => note_loss(lost),
        _ if refusal.is_some() => note_loss(Failure::Lost(
            "This replica has refused a setting that the commit has changed.".to_owned(),
        )),
        _ => {}
    }
    Ok(())
}

fn end_in_doubt(reason: String) -> ! {
    report::raise(
        PgLogLevel::FATAL,
        PgSqlErrorCode::ERRCODE_TRANSACTION_RESOLUTION_UNKNOWN,
        "terminating connection because the outcome of its commit on the writer is unknown",
        |report| {
            report
                .set_detail(reason)
                .set_hint("Check on the writer whether the transaction has committed before you repeat it.")
        },
    )
}

/// Called when the local transaction has committed.
pub fn after_commit() {
    if HOLDS_INTERRUPTS.take() {
        backend::resume_interrupts();
    }
}

/// Rolls the companion's transaction back. Raises no error.
pub fn abort() {
    HOLDS_INTERRUPTS.set(false);
    if routing::is_moved() {
        settings::unlimit_lock_waits();
    }
    // The end of the connection rolls back.
    if backend::is_exiting() {
        return;
    }
    let abort = |session: &mut Session| {
        session.companion.abandon_batch()?;
        if session.is_in_transaction {
            let (result, _) = session.end(&[c"ROLLBACK".to_owned()], Wait::rollback());
            session.is_in_transaction = false;
            // After an error, the outcome has come with it.
            if let Some(outcome) = Outcome::parse(&session.companion.answer(protocol::OUTCOME)) {
                replay::expect(Outcome {
                    is_committed: false,
                    ..outcome
                });
            }
            result?;
        }
        Ok(())
    };
    if let Some(Err(failure)) = with_session(abort) {
        note_loss(failure);
    }
}

/// Called when the current subtransaction commits.
pub fn release_savepoint() {
    with_session(|session| {
        if let Some(savepoint) = session.pop_savepoint() {
            session.released = Some(savepoint);
        }
    });
}

/// Called when the current subtransaction aborts. Raises no error.
pub fn roll_back_savepoint() {
    if backend::is_exiting() {
        return;
    }
    let roll_back = |session: &mut Session| {
        session.companion.abandon_batch()?;
        let Some(savepoint) = session.pop_savepoint() else {
            return Ok(());
        };
        session.released = Some(savepoint);
        session
            .companion
            .run(&[sql(format!("ROLLBACK TO s{savepoint}"))], Wait::rollback())
    };
    if let Some(Err(failure)) = with_session(roll_back) {
        note_loss(failure);
    }
}

impl Session {
    fn open() -> Result<Session, RemoteReport> {
        let mut session = Session {
            companion: Companion::open()?,
            mirror: Mirror::new(),
            is_in_transaction: false,
            savepoints: Vec::new(),
            last_savepoint: 0,
            released: None,
            sent_settings: None,
            seen_changes: String::new(),
            effects: Effects::default(),
            is_seeded: false,
        };
        // The role may have got settings since this session's login. They are now mirrored, and so replaced.
        session.take_changes();
        let defaults = Call::Defaults(session.mirror.read_defaults()).to_sql();
        session
            .companion
            .run(&[defaults], Wait::Statement)
            .map_err(error_or_end)?;
        Ok(session)
    }

    /// Returns the commands that give the companion this session's transaction, savepoints and settings. The caller must send them.
    fn catch_up(&mut self) -> Vec<CString> {
        let modes = routing::modes_as_settings();
        let mut settings = self.mirror.read();
        for setting in settings
            .iter_mut()
            .filter(|setting| settings::has_default(&setting.name))
        {
            setting.scope = Scope::Default;
        }
        let mut commands = Vec::new();
        if !std::mem::replace(&mut self.is_in_transaction, true) {
            let isolation = modes[0].1.to_string_lossy();
            let deferrable = if backend::is_deferrable() { "" } else { "NOT " };
            // READ ONLY is among the settings, because it may end with a savepoint.
            commands.push(sql(format!(
                "BEGIN ISOLATION LEVEL {isolation}, READ WRITE, {deferrable}DEFERRABLE"
            )));
            if routing::has_read_clock() && !self.companion.answer(protocol::HAS_CLOCK).is_empty() {
                commands.push(Call::Clock(backend::transaction_start()).to_sql());
            }
        }
        commands.extend(
            self.released
                .take()
                .map(|savepoint| sql(format!("RELEASE s{savepoint}"))),
        );
        while self.savepoints.len() < backend::savepoint_depth() {
            self.last_savepoint += 1;
            self.savepoints.push(self.last_savepoint);
            commands.push(sql(format!("SAVEPOINT s{}", self.last_savepoint)));
        }
        settings.extend(modes.map(|(name, value)| Setting {
            name: name.to_owned(),
            value,
            author: mirror::SERVER,
            scope: Scope::Transaction,
        }));
        if self.sent_settings.as_ref() != Some(&settings) {
            commands.push(Call::Apply(settings.clone()).to_sql());
            self.sent_settings = Some(settings);
        }
        self.seen_changes = self.companion.answer(protocol::CHANGES);
        commands
    }

    /// Returns the settings that the last batch has changed.
    fn take_changes(&mut self) -> Vec<Setting> {
        let answer = self.companion.answer(protocol::CHANGES);
        if answer == self.seen_changes {
            return Vec::new();
        }
        self.sent_settings = None;
        let changes = protocol::parse_changes(&answer).expect("the writer's answer is well-formed");
        for change in changes
            .iter()
            .filter(|change| change.name.as_c_str() != READ_ONLY)
        {
            self.mirror.include(&change.name);
        }
        self.seen_changes = answer;
        changes
    }

    /// Returns the companion's savepoint for the current subtransaction, which is ending, if it has one.
    fn pop_savepoint(&mut self) -> Option<u64> {
        if self.savepoints.len() < backend::savepoint_depth() {
            return None;
        }
        self.sent_settings = None;
        self.savepoints.pop()
    }

    /// Runs commands that end the transaction. Also returns the outcome that they have caused.
    fn end(&mut self, commands: &[CString], wait: Wait) -> (Result<(), Failure>, Option<Outcome>) {
        self.savepoints.clear();
        self.released = None;
        self.sent_settings = None;
        let earlier = self.companion.answer(protocol::OUTCOME);
        let result = self.companion.run(commands, wait);
        let answer = self.companion.answer(protocol::OUTCOME);
        (result, Outcome::parse(&answer).filter(|_| answer != earlier))
    }
}
