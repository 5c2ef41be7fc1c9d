//! Attach: making PGDATA ready at the volume's durable LSN at each start.
//!
//! Every start of a writer takes the same path, under a new epoch: the first one, a start after a clean stop or a crash, the
//! postmaster's crash restart, and a start on another machine. There is no redo pass. A replica's start does not take the
//! volume (`open_replica`). A replica that takes over attaches as a writer, and a writer that finds the volume taken
//! attaches as a replica if it can.
//!
//! A requested start fails if the nodes cannot be reached within `pg_quorum.attach_timeout`. A crash restart and the first start
//! after a reboot wait for them as long as it takes, because no operator is watching who would start the server again.
//!
//! ```text
//!  postmaster                       child                                   nodes
//!  shmem_startup_hook ──fork──►  take the volume ─────────────────────────► promise, start
//!      waits, logs               (empty volume: import this cluster ──────► base)
//!      obeys stop requests       epoch-start record ──────────────────────► four segments
//!                                PGDATA from the image at the VDL ◄──────── image, WAL
//!  pg_control into shared ◄──────  exit
//!  memory, start goes on
//! ```

mod child;
mod clean_stop;
mod control_file;
mod import;
mod last_lease;
mod legacy;
mod open_replica;
mod open_volume;
mod own_report;
mod replica_pages;
mod report;
mod room;
mod slots;
mod stages;
mod take;
mod takeovers;
mod wal;
mod warm;

use std::path::{Path, PathBuf};
use std::time::Duration;

use client::Attachment;
use pgdata::Result;
use pgrx::PgLogLevel;
use tls::TlsFiles;
use types::VolumeId;

use crate::local::presence_file;
use crate::os::child::ChildEnd;
use crate::pg::process::fork::{pause, run_in_child};
use crate::pg::process::listeners::SuspendedListeners;
use crate::pg::storage::left_buffers;
use crate::pg::xlog::control_file::{CONTROL_FILE_BYTES, publish};
use crate::pg::{config, server};
use crate::shared::{self, LinkState, SegmentStatus};

pub use own_report::{own_details, own_report};
pub use pgdata::{Failure, Layout};
use report::Report;
pub use takeovers::{has_takeover_failed, is_takeover_suspended};
pub use warm::{pass_on_note, renew_note};

/// How long one attempt waits for the nodes. Each attempt logs what it is waiting for.
const RESTART_ATTEMPT: Duration = Duration::from_mins(1);
/// How long to pause between two attempts.
const RESTART_PAUSE: Duration = Duration::from_millis(500);

/// Why the server attaches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Occasion {
    /// The server was started.
    Start,
    /// A process of a running server has crashed, or the server changes its role.
    CrashRestart,
}

/// The settings that the child needs.
#[derive(Clone, Debug)]
pub struct AttachSettings {
    pub pgdata: PathBuf,
    /// The server's port, for the owner's description.
    pub port: i32,
    pub nodes: Vec<String>,
    pub occasion: Occasion,
    pub volume: Option<VolumeId>,
    /// Files for TLS connections to the nodes. `None`: connections are not encrypted.
    pub tls: Option<TlsFiles>,
    /// A file with a token for the nodes.
    pub token: Option<PathBuf>,
    /// How long to wait for four nodes.
    pub patience: Duration,
    pub max_prepared_transactions: u64,
    pub max_replication_slots: u64,
    /// Whether `wal_level` is `logical`.
    pub has_logical_wal: bool,
    /// `primary_slot_name`, if this server has been a replica until now.
    pub own_slot: Option<String>,
    /// `CATALOG_VERSION_NO` of this server.
    pub catalog_version: u32,
    /// Whether this server is a read replica.
    pub is_replica: bool,
    /// Whether this server becomes a replica if another compute has the volume.
    pub can_follow: bool,
    /// Whether the link worker has ordered this attach to take the volume, whichever compute has had it last.
    pub takes_over: bool,
}

impl AttachSettings {
    fn current(occasion: Occasion, takes_over: bool) -> Result<AttachSettings> {
        let tls = crate::settings::tls_files();
        Ok(AttachSettings {
            pgdata: server::data_directory(),
            port: server::port(),
            nodes: crate::settings::nodes(),
            occasion,
            volume: crate::settings::volume(),
            tls: tls.map_err(|error| Failure::new(error.to_string()))?,
            token: crate::settings::token_file(),
            patience: match occasion {
                Occasion::Start => crate::settings::attach_timeout().unwrap_or(RESTART_ATTEMPT),
                Occasion::CrashRestart => RESTART_ATTEMPT,
            },
            max_prepared_transactions: config::get_number("max_prepared_transactions"),
            max_replication_slots: config::get_number("max_replication_slots"),
            has_logical_wal: config::get("wal_level") == "logical",
            own_slot: server::data_directory()
                .join("standby.signal")
                .exists()
                .then(|| config::get("primary_slot_name")),
            catalog_version: server::catalog_version(),
            is_replica: !takes_over && pgdata::starts_as_replica(&server::data_directory()),
            takes_over,
            can_follow: crate::settings::can_follow(),
        })
    }
}

/// Attaches to the volume. Called in the postmaster's `shmem_startup_hook`, after [`crate::shared::create`]. If this
/// fails, a FATAL message ends the start.
pub fn attach(occasion: Occasion) {
    let listeners = SuspendedListeners::suspend();
    if let Ok(last) = load_attachment(&server::data_directory()) {
        allow_following(&last);
    }
    let attached = attach_in_any_role(occasion);
    let resumed = listeners
        .resume()
        .map_err(|error| Failure::new(format!("could not listen for connections again: {error}")));
    if let Err(failure) = attached.and(resumed) {
        report_failure(failure, PgLogLevel::FATAL);
    }
    left_buffers::before_next_restart(replica_pages::save);
    clean_stop::prepare();
}

fn attach_in_any_role(occasion: Occasion) -> Result<()> {
    let pgdata = server::data_directory();
    let mut takes_over = shared::take_takeover_order();
    let identity = pgdata::ComputeIdentity::load(&pgdata).ok().flatten();
    let has_rebooted = identity.is_some_and(|identity| !identity.is_in_same_place(&pgdata));
    let waits_for_nodes = occasion == Occasion::CrashRestart
        || crate::settings::attach_timeout().is_none()
        || (has_rebooted && pgdata::was_attached(&pgdata));
    loop {
        let settings = AttachSettings::current(occasion, takes_over)?;
        let is_replica = settings.is_replica;
        let may_be_replica = settings.can_follow || pgdata::starts_as_replica(&pgdata);
        let outcome = try_attach(settings);
        drop(replica_pages::take()); // the child has inherited them
        let Err(failure) = outcome else {
            return Ok(());
        };
        if std::mem::take(&mut takes_over) && may_be_replica {
            takeovers::note_failure();
            pgdata::become_replica(&pgdata).map_err(|error| Failure::new(error.to_string()))?;
        }
        let wait = if !is_replica && pgdata::starts_as_replica(&pgdata) {
            let message = format!("{failure}; this server goes on as a replica");
            report_failure(Failure { message, ..failure }, PgLogLevel::LOG);
            Duration::ZERO
        } else if waits_for_nodes && failure.ends_with_nodes {
            let message =
                format!("{failure}; the server will continue as soon as enough storage nodes can take part");
            report_failure(
                Failure {
                    message,
                    hint: None,
                    ..failure
                },
                PgLogLevel::LOG,
            );
            RESTART_PAUSE
        } else {
            return Err(failure);
        };
        if !pause(wait) {
            return Err(stop_requested());
        }
    }
}

fn stop_requested() -> Failure {
    Failure::new("attaching to the volume was interrupted by a stop request")
}

fn try_attach(settings: AttachSettings) -> Result<()> {
    let (pgdata, is_replica) = (settings.pgdata.clone(), settings.is_replica);
    if is_replica {
        refuse_recovery_settings()?;
    }
    let mut failed = None;
    let end = run_in_child(
        presence_file::descriptor(),
        move |pipe| child::run(&settings, pipe),
        |line| match serde_json::from_str(line) {
            Ok(Report::Log(text)) => pgrx::log!("pg_quorum: {text}"),
            Ok(Report::Failed(failure)) => failed = Some(failure),
            Err(_) => pgrx::log!("pg_quorum: {line}"),
        },
    )
    .map_err(|error| {
        Failure::new(format!(
            "could not start the process that attaches to the volume: {error}"
        ))
    })?;
    match (end, failed) {
        (ChildEnd::Exited(0), _) => adopt(&pgdata, is_replica),
        (_, Some(failure)) => Err(failure),
        (ChildEnd::StopRequested, None) => Err(stop_requested()),
        (ChildEnd::Exited(code), None) => Err(Failure::new(format!(
            "the process that attaches to the volume exited with exit code {code}"
        ))),
        (ChildEnd::Signaled(signal), None) => Err(Failure::new(format!(
            "the process that attaches to the volume was terminated by signal {signal}"
        ))),
    }
}

/// Refuses settings with which a replica would stop following the volume.
fn refuse_recovery_settings() -> Result<()> {
    const REFUSED: [&str; 5] = [
        "recovery_target",
        "recovery_target_lsn",
        "recovery_target_name",
        "recovery_target_time",
        "recovery_target_xid",
    ];
    let set = REFUSED.iter().find(|name| !config::get(name).is_empty());
    set.map_or(Ok(()), |name| {
        Err(Failure::new(format!("a replica does not support {name}"))
            .detail("It shows the volume as it is now.")
            .hint(format!("Remove {name} from the configuration.")))
    })
}

/// Takes over the child's results in the postmaster.
fn adopt(pgdata: &Path, is_replica: bool) -> Result<()> {
    let attachment = load_attachment(pgdata)?;
    let path = pgdata.join("global/pg_control");
    let file = std::fs::read(&path).map_err(Failure::file("read", &path))?;
    let content = file
        .first_chunk::<CONTROL_FILE_BYTES>()
        .ok_or_else(|| Failure::new(format!("\"{}\" is too short", path.display())))?;
    publish(content);
    let state = shared::state();
    state.set_epoch(attachment.epoch.number);
    state.volume.set(&attachment.volume.to_string());
    state.publish_vdl(attachment.vdl);
    state.segments.publish(&members(&attachment));
    state.raise_read_floor(attachment.vdl);
    state.set_replica(is_replica);
    crate::pg::process::one_shot_workers::note_role(is_replica);
    allow_following(&attachment);
    let is_follower = attachment.membership.source().is_some();
    state.succession.set_follower(is_follower);
    state.log_source.set_wants_nodes(is_follower);
    if !is_replica && crate::settings::can_follow() {
        state.succession.set_needs_lease();
    }
    state.set_link(LinkState::Starting);
    Ok(())
}

/// Lets the servers of a volume that is, or has been, a follower be replicas without any setting.
fn allow_following(attachment: &Attachment) {
    if attachment.membership.replication.is_some() {
        crate::settings::follow_nodes_by_default();
    }
}

/// Returns the segments that SQL shows until the link worker knows more, so that a server that accepts connections
/// always shows all of them.
fn members(attachment: &Attachment) -> Vec<SegmentStatus> {
    let members = attachment.membership.all_members();
    members
        .map(|member| SegmentStatus {
            node: member.node.to_string(),
            az: member.az.to_string(),
            address: member.address.clone(),
            segment: member.segment.to_string(),
            state: client::LaneState::Connecting.to_string(),
            epoch: attachment.epoch.number,
            ..SegmentStatus::default()
        })
        .collect()
}

fn load_attachment(pgdata: &Path) -> Result<Attachment> {
    pgdata::load_attachment(pgdata)
        .map_err(|error| Failure::new(error.to_string()))?
        .ok_or_else(|| Failure::new("attaching left no attach.json"))
}

fn report_failure(failure: Failure, level: PgLogLevel) {
    let mut report = pgrx::pg_sys::panic::ErrorReport::new(
        pgrx::PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
        format!("pg_quorum: {}", failure.message),
        "attach",
    );
    if let Some(detail) = failure.detail {
        report = report.set_detail(detail);
    }
    if let Some(hint) = failure.hint {
        report = report.set_hint(hint);
    }
    report.report(level);
}
