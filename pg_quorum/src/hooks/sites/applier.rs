//! The applier: the background worker that commits the journal's entries at a site, in their order. [`sites::next_step`] decides.
//!
//! An error ends the worker, and the next one tries the same entry again. No entry is ever skipped.

use std::cell::Cell;
use std::ffi::c_int;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use pgrx::bgworkers::{BackgroundWorkerBuilder, BgWorkerStartTime};
use pgrx::{PgSqlErrorCode, pg_guard, pg_sys};
use sites::{Answer, Confirmations, Entry, FENCE_LEASE, Position, Request, Step, Token};

use super::connection::{self, RETRY_PAUSE, TICK};
use super::state::{self, Mode, POLL, Trouble, session_of, site};
use super::stream::Stream;
use super::{blockers, replay, transaction, verify};
use crate::pg::process::{postmaster_death, worker};
use crate::pg::session::nodes::text;
use crate::pg::sites::backend::{self, Process};
use crate::pg::sites::mismatch;
use crate::pg::{config, version};
use crate::settings::sites as settings;
use crate::shared;

/// The most entries in one local transaction.
const MAX_BATCH: usize = 50;
/// How often to confirm a position and to renew fences.
const ROUND: Duration = Duration::from_secs(1);
/// How often to delete old positions.
const CLEANUP_PERIOD: Duration = Duration::from_secs(10);
/// How long to wait before trying again what has stopped the site.
const RESTART: Duration = Duration::from_secs(2);
/// No setting of the server or the database may keep the workers from their work. The applier never loses a deadlock.
const HELD: [(&str, &str); 8] = [
    ("check_function_bodies", "off"),
    ("deadlock_timeout", "2147483647"),
    ("default_tablespace", ""),
    ("default_transaction_isolation", "read committed"),
    ("default_transaction_read_only", "off"),
    ("lock_timeout", "0"),
    ("pg_quorum.site_local_snapshots", "on"),
    ("transaction_timeout", "0"),
];

const _: () = assert!(3 * ROUND.as_secs() < FENCE_LEASE.as_secs());

thread_local! {
    static IS_APPLIER: Cell<bool> = const { Cell::new(false) };
}

pub fn is_this_process() -> bool {
    IS_APPLIER.get()
}

pub fn register() {
    BackgroundWorkerBuilder::new("pg_quorum applier")
        .set_type("pg_quorum applier")
        .set_library("pg_quorum")
        .set_function("pg_quorum_applier_main")
        .enable_spi_access()
        .set_start_time(BgWorkerStartTime::RecoveryFinished)
        .set_restart_time(Some(RESTART))
        .load();
}

/// Connects a worker to the site's database, as a superuser.
pub fn connect() {
    unsafe extern "C-unwind" {
        fn die(signal: c_int);
        fn SignalHandlerForConfigReload(signal: c_int);
    }
    postmaster_death::die_with_postmaster();
    // SAFETY: at the start of a worker, with PostgreSQL's own handlers.
    unsafe {
        version::set_signal_handler(libc::SIGTERM, Some(die));
        version::set_signal_handler(libc::SIGHUP, Some(SignalHandlerForConfigReload));
        pg_sys::BackgroundWorkerUnblockSignals();
        pg_sys::BackgroundWorkerInitializeConnection(
            settings::database().unwrap_or_default().as_ptr(),
            std::ptr::null(),
            0,
        );
    }
    for (name, value) in HELD
        .into_iter()
        .filter(|(name, _)| *name != "transaction_timeout" || !config::get(name).is_empty())
    {
        config::force(name, value);
    }
}

#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn pg_quorum_applier_main(_argument: pg_sys::Datum) {
    IS_APPLIER.set(true);
    connect();
    if let Err(error) = blockers::win_all_locks() {
        pgrx::error!("could not prepare the applier: {error}");
    }
    site().database.store(backend::database().to_u32(), SeqCst);
    site().applier.enter();
    loop {
        worker::reload_configuration_if_asked();
        match site().mode() {
            Mode::Unknown => load(),
            Mode::Plain | Mode::Copy => backend::sleep(None, Duration::from_secs(60)),
            Mode::Site => {
                let mut applier = Applier::default();
                let outcome = applier.follow();
                applier.commit();
                if let Err(trouble) = outcome {
                    pause_after(&trouble);
                }
            }
        }
    }
}

fn pause_after(trouble: &Trouble) {
    if site().problem.get() != trouble.reason() {
        pgrx::log!(
            "pg_quorum: this site cannot follow its journal: {}",
            trouble.reason()
        );
    }
    site().problem.set(trouble.reason());
    if matches!(trouble, Trouble::Stopped(_)) {
        site().is_stopped.store(true, SeqCst);
    }
    backend::sleep(
        None,
        if site().is_stopped.load(SeqCst) {
            RESTART
        } else {
            RETRY_PAUSE
        },
    );
}

/// Called for an error that ends the applier.
pub fn note_failure(error: &pg_sys::ErrorData) {
    use PgSqlErrorCode::*;
    let has_code = |code: PgSqlErrorCode| error.sqlerrcode == code as c_int;
    if has_code(ERRCODE_INVALID_CATALOG_NAME) && backend::database() == pg_sys::Oid::INVALID {
        site().set_mode(Mode::Plain);
    } else if !has_code(ERRCODE_ADMIN_SHUTDOWN) && !has_code(ERRCODE_QUERY_CANCELED) {
        // SAFETY: a report's message is null or a C string.
        site().problem.set(&unsafe { text(error.message) });
        site().is_stopped.store(true, SeqCst);
    }
    // The site that ran the DDL could not know of the temporary objects here that depend on its target.
    if super::ddl::is_replaying()
        && (has_code(ERRCODE_DEPENDENT_OBJECTS_STILL_EXIST) || has_code(ERRCODE_FEATURE_NOT_SUPPORTED))
    {
        Process::all()
            .filter(|process| process.has_temporary_schema())
            .for_each(|process| process.signal(libc::SIGTERM));
    }
}

fn query(statement: &str) -> Vec<Vec<u8>> {
    backend::in_transaction(|| backend::run_as_superuser(statement))
}

/// Reads the mode from the site's tables. Nothing commits meanwhile.
fn load() {
    let has_tables = query("SELECT to_regclass('quorum_sites.site_state') IS NOT NULL") == [b"t"];
    let row = match has_tables {
        true => query(
            "SELECT s.volume, s.journal, s.conninfo, max(p.position) - '0/0', min(p.position) - '0/0' \
               FROM quorum_sites.site_state s, quorum_sites.site_progress p GROUP BY 1, 2, 3",
        ),
        false => Vec::new(),
    };
    let row = Vec::from_iter(row.iter().map(|value| String::from_utf8_lossy(value)));
    site().problem.set("");
    site().is_stopped.store(false, SeqCst);
    site().set_mode(match &row[..] {
        [volume, journal, conninfo, last, _] if *volume == shared::state().volume.get() => {
            let last = Position(last.parse().expect("a position is a number"));
            site().journal.set(journal);
            site().conninfo.set(conninfo);
            site().has_caught_up.store(false, SeqCst);
            site()
                .commit_end
                .store(crate::pg::xlog::wal::inserted_end().0, SeqCst);
            site().committed.store(last.0, SeqCst);
            site().set_applied(last);
            Mode::Site
        }
        [.., first] if first != "0" => Mode::Copy,
        _ => Mode::Plain,
    });
}

#[derive(Default)]
struct Applier {
    /// The open transaction: its last position, and its number of entries.
    batch: Option<(Position, usize)>,
    confirmations: Confirmations,
}

impl Applier {
    /// Follows the journal until the connection breaks or the mode changes.
    fn follow(&mut self) -> Result<(), Trouble> {
        // A session may still have the turn that the last applier has offered.
        while state::sessions()
            .any(|session| site().turn_of(Token(session.token.load(SeqCst).max(1))).is_some())
        {
            backend::sleep(None, POLL);
        }
        let after = site().applied();
        let Some(check) = query(&format!("SELECT quorum_sites.site_greeting('{after}')")).pop() else {
            // The site has just been disabled.
            return Ok(());
        };
        let mut stream = Stream::open(&check, after)?;
        let Answer::Accepted(end) = connection::ask_once(&Request::Latest, &|| false)? else {
            mismatch("the journal does not tell its position");
        };
        let (mut end, mut round_at, mut cleaned_at) = (Some(end), Instant::now(), Instant::now());
        while site().mode() == Mode::Site {
            let entry = stream.next()?;
            match &entry {
                Some((position, bytes)) => self.process(
                    *position,
                    &Entry::decode(bytes).unwrap_or_else(|error| mismatch(error)),
                ),
                None => self.commit(),
            }
            if end.take_if(|end| site().applied() >= *end).is_some() {
                site().problem.set("");
                site().is_stopped.store(false, SeqCst);
                site().has_caught_up.store(true, SeqCst);
            }
            if round_at.elapsed() >= ROUND {
                round_at = Instant::now();
                self.commit();
                self.round(&mut stream, &mut cleaned_at)?;
            }
            stream.keep_alive()?;
            if entry.is_none() {
                stream.sleep()?;
            }
        }
        Ok(())
    }

    fn process(&mut self, position: Position, entry: &Entry<'_>) {
        let holder =
            |token: Token| Process::all().find(|process| session_of(*process).token.load(SeqCst) == token.0);
        let applied = self.batch.map_or(site().applied(), |(last, _)| last);
        match sites::next_step(applied, position, entry, |token| holder(token).is_some())
            .unwrap_or_else(|gap| mismatch(gap))
        {
            Step::Skip => {}
            step @ (Step::Pass | Step::Verify) => {
                self.commit();
                if step == Step::Verify {
                    verify::start_worker(position);
                }
                site().set_applied(position);
            }
            Step::Offer(token) => {
                self.commit();
                site().offer_turn(token, position);
                holder(token).into_iter().for_each(Process::wake);
                while holder(token).is_some() {
                    backend::sleep(None, TICK);
                }
                self.process(position, entry);
            }
            Step::Apply {
                changes,
                changes_schema,
            } => {
                if changes_schema {
                    self.commit();
                }
                if self.batch.is_none() {
                    // SAFETY: in a worker with a database, outside a transaction.
                    unsafe {
                        pg_sys::SetCurrentStatementStartTimestamp();
                        pg_sys::StartTransactionCommand();
                    }
                }
                let entries = self.batch.map_or(1, |(_, entries)| entries + 1);
                self.batch = Some((position, entries));
                backend::in_scratch_memory(|| replay::apply(changes));
                if changes_schema || entries >= MAX_BATCH {
                    self.end_batch(changes_schema);
                }
            }
        }
    }

    fn commit(&mut self) {
        self.end_batch(false);
    }

    fn end_batch(&mut self, changes_schema: bool) {
        if let Some((position, _)) = self.batch.take() {
            transaction::record(transaction::open_progress(), position, changes_schema);
            // SAFETY: the batch's transaction is open.
            unsafe { pg_sys::CommitTransactionCommand() };
        }
    }

    fn round(&mut self, stream: &mut Stream, cleaned_at: &mut Instant) -> Result<(), Trouble> {
        worker::reload_configuration_if_asked();
        let committed = Position(site().committed.load(SeqCst));
        if let Some(durable) =
            self.confirmations
                .advance(committed, site().commit_end.load(SeqCst), shared::state().vdl().0)
        {
            stream.confirm(durable)?;
        }
        for token in state::sessions()
            .map(|session| session.fence.load(SeqCst))
            .filter(|token| *token != 0)
        {
            connection::ask_once(&Request::Renew(Token(token)), &|| false)?;
        }
        if cleaned_at.elapsed() >= CLEANUP_PERIOD {
            *cleaned_at = Instant::now();
            query("SELECT quorum_sites.site_forget_progress()");
        }
        // SAFETY: outside a transaction. Autovacuum goes by these counters.
        unsafe { pg_sys::pgstat_report_stat(false) };
        Ok(())
    }
}
