//! The part of a server's report that tells how a failover would end.

use serde::{Deserialize, Serialize};

/// The longest text, and the most obstacles and warnings, in a report.
const MAX_TEXT_BYTES: usize = 240;
const MAX_TEXTS: usize = 5;

/// The settings that must not be lower on a standby than on its primary (`CheckRequiredParameterValues`, xlog.c 15.18).
pub const STANDBY_LIMITS: [&str; 5] = [
    "max_connections",
    "max_worker_processes",
    "max_wal_senders",
    "max_prepared_transactions",
    "max_locks_per_transaction",
];

/// The settings and slots that a server's successor must match.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct ServerSetup {
    /// The values of [`STANDBY_LIMITS`].
    pub limits: [u32; STANDBY_LIMITS.len()],
    pub max_replication_slots: u32,
    /// The number of persistent replication slots, and of the logical ones among them.
    pub slots: u32,
    pub logical_slots: u32,
    pub has_logical_wal: bool,
    /// Whether `primary_conninfo` is set.
    pub can_follow: bool,
    /// `default_transaction_read_only`.
    pub is_read_only: bool,
    pub has_ssl: bool,
}

/// The facts that servers announce from release 0.2.0 on.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct ServerDetails {
    /// The version of pg_quorum.
    pub release: String,
    pub setup: ServerSetup,
    /// The reason why a replica gets or replays no log.
    pub waiting_reason: Option<String>,
    /// Whether a replica knows the setup of the last writer and of all running servers.
    pub is_compared: bool,
    /// The reasons why a replica's takeover would fail, or strand clients or other servers.
    pub obstacles: Vec<String>,
    /// Its other consequences.
    pub warnings: Vec<String>,
    /// The names of the settings and rules that differ from the volume's and matter. `None` if they have not been compared.
    pub setting_differences: Option<String>,
}

impl ServerDetails {
    /// Limits the texts, and makes each of them one line.
    #[must_use]
    pub fn bounded(mut self) -> ServerDetails {
        self.obstacles.truncate(MAX_TEXTS);
        self.warnings.truncate(MAX_TEXTS);
        let texts = self
            .obstacles
            .iter_mut()
            .chain(&mut self.warnings)
            .chain(&mut self.waiting_reason)
            .chain(&mut self.setting_differences);
        for text in texts.chain([&mut self.release]) {
            *text = text[..text.floor_char_boundary(MAX_TEXT_BYTES)].replace(char::is_control, " ");
        }
        self
    }
}
