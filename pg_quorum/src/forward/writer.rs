//! The companion's side, on the writer.
//!
//! Any client may make its session a companion. That gives it no rights: it only gains the refusals, takes one of the places, and can
//! shift `now()` about as far as it could by an early BEGIN.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ffi::{CStr, CString};
use std::sync::atomic::Ordering;

use pgrx::PgSqlErrorCode;
use pgrx::pg_sys::Oid;

use super::mirror::{self, Mirror};
use super::protocol::{self, Call, Effects, Outcome};
use super::refusal::{self, refuse};
use crate::pg::forward::commands::Command;
use crate::pg::forward::settings::{self, Scope, Setting};
use crate::pg::forward::{backend, cursors};
use crate::pg::report;
use crate::pg::xlog::wal;
use crate::settings::forwarding;
use crate::shared;

/// How far the replica's `now()` may be before the companion's login, and after the companion's own `now()`, in microseconds.
const CLOCK_BEHIND_US: i64 = 300_000_000;
const CLOCK_AHEAD_US: i64 = 5_000_000;

thread_local! {
    static EFFECTS: RefCell<Effects> = RefCell::default();
    static IS_COMPANION: Cell<bool> = const { Cell::new(false) };
    static SERIAL: Cell<u64> = const { Cell::new(0) };
    static MIRROR: RefCell<Mirror> = RefCell::new(Mirror::new());
    /// The settings as the replica knows them, from the transaction's first [`Call::Apply`] on.
    static KNOWN: RefCell<Option<Vec<Setting>>> = const { RefCell::new(None) };
    /// The names of the settings that this transaction has reported with the scope of the session.
    static WAS_SET: RefCell<BTreeSet<CString>> = const { RefCell::new(BTreeSet::new()) };
}

pub fn is_companion() -> bool {
    IS_COMPANION.get()
}

fn answer(name: &CStr, words: &str) {
    SERIAL.set(SERIAL.get() + 1);
    for (name, value) in protocol::split_answer(name, SERIAL.get(), words) {
        backend::send_status(&name, &value);
    }
}

/// Notes an effect of the user's code, for the next report.
pub fn note_effect(note: impl FnOnce(&mut Effects)) {
    EFFECTS.with_borrow_mut(note);
}

fn report_effects() {
    let effects = Effects {
        cursors: cursors::open(),
        ..EFFECTS.take()
    };
    note_effect(|next| next.has_locked = effects.has_locked);
    if effects != Effects::default() {
        answer(protocol::EFFECTS, &effects.encode());
    }
}

fn set_clock(start: i64) {
    let plausible =
        backend::session_start() - CLOCK_BEHIND_US..=backend::transaction_start() + CLOCK_AHEAD_US;
    if !plausible.contains(&start) && !backend::has_logged_in_as_superuser() {
        refuse(
            "a transaction whose now() is minutes before its session's first write, or ahead of the writer's clock",
        );
    }
    backend::set_transaction_start(start);
}

/// Handles the value of a `SET` of [`protocol::CALL`].
pub fn handle(value: &str) {
    match Call::parse(value) {
        Some(Call::Open { role, database }) if !is_companion() && !shared::state().is_replica() => {
            open(role, database)
        }
        Some(Call::Apply(settings)) if is_companion() => apply(&settings),
        Some(Call::Defaults(settings)) if is_companion() => set_defaults(&settings),
        Some(Call::Clock(start)) if is_companion() => set_clock(start),
        Some(Call::Report) if is_companion() => {
            report_changes();
            report_effects();
        }
        _ => report::error(
            PgSqlErrorCode::ERRCODE_CANT_CHANGE_RUNTIME_PARAM,
            "parameter \"pg_quorum.companion\" is reserved for write forwarding",
            |report| report.set_hint("To forward writes, set pg_quorum.forward_writes on a replica."),
        ),
    }
}

fn open(role: Oid, database: Oid) {
    if backend::login() != (role, database) {
        report::error(
            PgSqlErrorCode::ERRCODE_INVALID_AUTHORIZATION_SPECIFICATION,
            "the name of the session's user or database has another meaning on the writer",
            |report| report.set_hint("Connect again."),
        );
    }
    let (state, limit) = (shared::state(), forwarding::max_companions());
    let take_place = |count| (count < limit).then_some(count + 1);
    if state
        .companions
        .fetch_update(Ordering::Relaxed, Ordering::Relaxed, take_place)
        .is_err()
    {
        report::error(
            PgSqlErrorCode::ERRCODE_TOO_MANY_CONNECTIONS,
            "too many sessions of replicas forward writes",
            |report| {
                report
                    .set_detail(format!("The writer admits {limit}."))
                    .set_hint("Close some of them, or raise pg_quorum.max_companions on the writer.")
            },
        );
    }
    backend::at_exit(|| {
        shared::state().companions.fetch_sub(1, Ordering::Relaxed);
    });
    IS_COMPANION.set(true);
    // The replica's session may be busy with reads. If it ends, a statement that waits for a lock must end too.
    for (name, value) in [
        (c"idle_session_timeout", c"0"),
        (c"client_connection_check_interval", c"1s"),
    ] {
        settings::set(name, value, mirror::SERVER, Scope::Default);
    }
    answer(protocol::HAS_CLOCK, "");
    answer(protocol::VOLUME, &format!(" {}", state.volume.get()));
    answer(
        protocol::CHANGES,
        &protocol::encode(&MIRROR.with_borrow_mut(Mirror::read)),
    );
}

fn set_defaults(wanted: &[Setting]) {
    wanted
        .iter()
        .for_each(|setting| set_if_different(setting, Scope::Default));
}

fn apply(wanted: &[Setting]) {
    for setting in wanted {
        if setting.scope == Scope::Default && !settings::has_default(&setting.name) && differs(setting) {
            settings::reset_in_transaction(&setting.name);
        }
        set_if_different(setting, Scope::Transaction);
    }
    KNOWN.set(Some(read_settings()));
}

fn differs(setting: &Setting) -> bool {
    settings::get(&setting.name).as_ref() != Some(&setting.value)
}

fn set_if_different(setting: &Setting, scope: Scope) {
    if !differs(setting) {
        return;
    }
    let author = settings::within_own_rights(setting.author);
    // An administrator's default that the user could not change stays the writer's.
    let is_fixed = setting.scope == Scope::Default && author.is_superuser != setting.author.is_superuser;
    if !(is_fixed && settings::is_for_superusers(&setting.name)) {
        settings::set(&setting.name, &setting.value, author, scope);
    }
}

fn read_settings() -> Vec<Setting> {
    MIRROR.with_borrow_mut(|mirror| {
        mirror.include(c"transaction_read_only");
        mirror.read()
    })
}

/// Sends the settings that the user's code has changed. Also called before a commit, for those of deferred triggers.
pub fn report_changes() {
    refusal::repeat();
    let Some(known) = KNOWN.take() else {
        return;
    };
    if settings::is_changed(c"client_encoding") {
        refuse("a change of client_encoding by a function");
    }
    let now = read_settings();
    let is_new = |setting: &&Setting| !known.contains(setting) && settings::is_changed(&setting.name);
    let changes: Vec<_> = now.iter().filter(is_new).cloned().collect();
    for change in &changes {
        // The replica would get only the second value.
        if settings::is_masked(&change.name) && !WAS_SET.with_borrow(|names| names.contains(&change.name)) {
            refuse("SET and SET LOCAL of the same parameter in one statement");
        }
        if change.scope == Scope::Session {
            WAS_SET.with_borrow_mut(|names| names.insert(change.name.clone()));
        }
    }
    if !changes.is_empty() {
        answer(protocol::CHANGES, &protocol::encode(&changes));
    }
    KNOWN.set(Some(now));
}

/// Tells the replica how the transaction has ended. A commit is durable by now.
pub fn report_outcome(is_committed: bool) {
    if backend::is_exiting() {
        return;
    }
    KNOWN.set(None);
    WAS_SET.take();
    // A rollback does not undo the seed.
    let has_seeded = EFFECTS.take().has_seeded;
    note_effect(|next| next.has_seeded = has_seeded);
    let commit_end = backend::commit_end().filter(|_| is_committed);
    // An asynchronous commit is visible before it is durable, and a lock that its session has released tells nothing of it.
    let durable_end = commit_end.unwrap_or_else(|| {
        let end = wal::inserted_end();
        wal::ensure_written(end);
        end
    });
    let outcome = Outcome {
        is_committed,
        has_written: commit_end.is_some(),
        durable_end: durable_end.max(shared::state().vdl()),
    };
    answer(protocol::OUTCOME, &outcome.encode());
}

/// Refuses a command of the user's code whose effect the replica's session would not see. `name` returns the command's name.
pub fn check(command: Command, name: impl FnOnce() -> String) {
    match command {
        Command::Unsupported | Command::OfServer => refuse(&name()),
        // The replica would replay this lock, and the session's next statement would wait for it for ever.
        Command::Lock {
            is_access_exclusive: true,
        } => refuse("LOCK in ACCESS EXCLUSIVE mode"),
        Command::HeldCursor => refuse("DECLARE WITH HOLD in a function"),
        Command::Seed => note_effect(|effects| effects.has_seeded = true),
        _ => {}
    }
}
