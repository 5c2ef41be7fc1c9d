//! The commands and their flags.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use api::{Change, DatabaseName, LifecycleChange, Locale, Logs, MaintenanceWindow, PolicyChange};
use archive::Timestamp;
use clap::builder::BoolishValueParser;
use clap::{ArgGroup, Args, Subcommand, value_parser};
use types::ShareCount;

use super::insight::Look;
use super::lifecycle::Verb;
use super::operations::Consent;
use super::policy::{PolicyFlags, parse_idle_time, parse_milliseconds};
use super::supervisors::SupervisorFlags;
use super::tokens::Access;
use crate::commands::quota::QuotaFlag;

#[derive(Args, Debug)]
#[command(
    after_help = "Example:\n  psql \"$(quorumctl database create shop --cpu 0.25:4 --sleep-after 5m)\""
)]
pub struct DatabaseCommand {
    #[command(flatten)]
    pub(super) supervisor: SupervisorFlags,
    #[command(subcommand)]
    pub(super) action: Action,
}

#[derive(Subcommand, Debug)]
pub enum Action {
    #[command(flatten)]
    Request(Box<Request>),
    #[command(flatten)]
    Lifecycle(Box<Verb>),
    #[command(flatten)]
    Look(Look),
    #[command(flatten)]
    Access(Access),
    /// Store --supervisor and --admin-token as this user's defaults, also for --nodes if given
    Use {
        /// Remove the defaults for --supervisor or --nodes instead
        #[arg(long)]
        forget: bool,
    },
}

#[derive(Subcommand, Debug)]
pub enum Request {
    /// Create a database, and print its URI
    Create {
        /// Up to 40 lower-case letters, digits, '_' and '-'
        name: DatabaseName,
        /// The major version of PostgreSQL [default: the supervisor's first installation]
        #[arg(long, value_name = "VERSION")]
        postgres: Option<u32>,
        /// Print the URI of the role owner, which is no superuser
        #[arg(long)]
        owner: bool,
        #[command(flatten)]
        locale: LocaleFlags,
        #[command(flatten)]
        storage: StorageFlags,
        #[command(flatten)]
        policy: PolicyFlags,
        #[command(flatten)]
        lifecycle: LifecycleFlags,
    },
    /// Copy a database as it is now or was at a time, and print the copy's URI
    Branch {
        /// The database to copy
        original: DatabaseName,
        /// The new database
        name: DatabaseName,
        /// Leave out the transactions that ended after this time, such as '2026-03-01 14:30+01' or '10 minutes ago'
        #[arg(long)]
        time: Option<Timestamp>,
        /// Limit the total size of the copy's tables and indexes [default: the original's quota]
        #[arg(long, value_name = "SIZE|none")]
        quota: Option<QuotaFlag>,
        #[command(flatten)]
        policy: PolicyFlags,
        #[command(flatten)]
        lifecycle: LifecycleFlags,
    },
    /// Give a database its data of an earlier time, or that of another database; its URI stays
    #[command(
        group = ArgGroup::new("data").args(["time", "from"]).required(true).multiple(true),
        after_help = "Example:\n  quorumctl database restore shop --time '10 minutes ago'"
    )]
    Restore {
        /// The database
        name: DatabaseName,
        /// Leave out the transactions that ended after this time, such as '2026-03-01 14:30+01' or '10 minutes ago'
        #[arg(long)]
        time: Option<Timestamp>,
        /// Take the data of this database, such as a former state or a branch
        #[arg(long, value_name = "DATABASE")]
        from: Option<DatabaseName>,
        #[command(flatten)]
        flags: ReplaceFlags,
    },
    /// Give a branch the present data of its original; its URI stays
    Reset {
        /// The branch
        name: DatabaseName,
        #[command(flatten)]
        flags: ReplaceFlags,
    },
    /// Rename a database, which ends its sessions, and print its new URI
    Rename {
        /// The database
        name: DatabaseName,
        /// The new name
        new_name: DatabaseName,
    },
    /// Wait for the end of a database's operation, such as a restore or an import
    Wait(Named),
    /// Cancel a database's operation
    Cancel(Named),
    /// Change a database's policy, parameters, access rules, quota, shares, protection or expiry
    #[command(
        after_help = "Example:\n  quorumctl database set shop work_mem=64MB --replicas 1:3 --hba pg_hba.conf"
    )]
    Set(SetFlags),
    /// Show a database's state, why it is awake, and what it has used
    Show(Named),
    /// List the databases
    List {
        /// List the deleted and the lost databases that the archive has instead
        #[arg(long)]
        deleted: bool,
    },
    /// Make an existing volume a database: the one of the same name, or --volume
    #[command(
        after_help = "Example:\n  quorumctl database adopt shop\n\nIt gets the policy of the database that it follows, has been, or is a copy of."
    )]
    Adopt(AdoptFlags),
    /// Print the last lines of the logs of a database's computes
    Logs {
        /// The database
        name: DatabaseName,
        /// The number of lines
        #[arg(long, short = 'n', default_value_t = Logs::DEFAULT_LINES)]
        #[arg(value_parser = value_parser!(u32).range(1..=i64::from(Logs::MAX_LINES)))]
        lines: u32,
    },
    /// End a database's sessions, and refuse connections until it is started
    Stop(Named),
    /// Start a stopped database, or wake a sleeping one
    Start(Named),
    /// Give a database's computes their new parameters, release or image now, by a failover if that is possible
    Restart(Named),
    /// Make another compute the database's writer
    Failover {
        /// The database
        name: DatabaseName,
        /// The new writer [default: a replica, which is started if there is none]
        #[arg(long, value_name = "COMPUTE")]
        to: Option<String>,
    },
    /// Replace the password of a database's URI, and print the new URI
    ResetPassword {
        /// The database
        name: DatabaseName,
        /// Replace that of the role owner instead, and create this role if it is missing
        #[arg(long)]
        owner: bool,
    },
    /// Replace the secrets that a database's superuser can read on its computes; no session ends
    Rotate(Named),
    /// Delete a database and its data; its branches stay
    Delete {
        /// The database
        name: DatabaseName,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Print a database's URI, with the password
    Uri {
        /// The database
        name: DatabaseName,
        /// Print the URI for readers
        #[arg(long)]
        reader: bool,
        /// Print the URI of the role owner, which is no superuser
        #[arg(long)]
        owner: bool,
        /// Print the URI that leads through PgBouncer, which shares the server's connections between transactions
        #[arg(long)]
        pooled: bool,
    },
}

#[derive(Args, Debug)]
pub struct Named {
    /// The database
    pub name: DatabaseName,
}

#[derive(Args, Debug)]
pub struct StorageFlags {
    /// Limit the total size of the database's tables and indexes
    #[arg(long, value_name = "SIZE|none")]
    pub quota: Option<QuotaFlag>,
    /// Divide the pages into 2, 4, 8 or 16 shares, with three copies of each instead of six; shares are never merged
    #[arg(long, value_name = "N")]
    pub shares: Option<ShareCount>,
    /// Accept shares although the nodes have no archive
    #[arg(long, requires = "shares")]
    pub without_archive: bool,
}

#[derive(Args, Debug)]
pub struct LifecycleFlags {
    /// Refuse to delete or rename the database, or to replace its data
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    #[arg(value_parser = BoolishValueParser::new(), require_equals = true)]
    protected: Option<bool>,
    /// Delete the database after this time, such as 7d, or never
    #[arg(long, value_name = "DURATION", value_parser = parse_idle_time)]
    expires: Option<u64>,
    /// Let clients from the networks of --allow connect to the computes' own ports, past the gateway
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    #[arg(value_parser = BoolishValueParser::new(), require_equals = true)]
    direct: Option<bool>,
    /// Limit each compute's temporary files and unlogged tables [default: a quarter of its disk]
    #[arg(long, value_name = "SIZE|none")]
    local_disk: Option<QuotaFlag>,
    /// Restart for new parameters, releases and images only at these times in UTC, such as 'sat,sun 03:00-04:00'
    #[arg(long, value_name = "WINDOW|none", value_parser = |text: &str| MaintenanceWindow::normalize(text).map(|_| text.to_owned()))]
    maintenance_window: Option<String>,
    /// Run the writer in the first of these regions, and a replica in each of the others; the storage is in all three anyway
    #[arg(long, value_name = "REGION,…|default")]
    regions: Option<String>,
}

impl LifecycleFlags {
    pub fn change(&self) -> Result<Option<LifecycleChange>> {
        ensure!(
            self.protected != Some(true) || self.expires.unwrap_or(0) == 0,
            "a database cannot both be protected and expire"
        );
        let change = LifecycleChange {
            is_protected: self.protected,
            expires_after_ms: self.expires,
            allows_direct_clients: self.direct,
            local_disk_bytes: quota_bytes(self.local_disk),
            maintenance_window: self.maintenance_window.clone(),
            regions: self.regions.as_deref().map(|text| match text.trim() {
                "default" => Vec::new(),
                names => names.split(',').map(|name| name.trim().to_owned()).collect(),
            }),
        };
        Ok(Some(change).filter(|change| *change != LifecycleChange::default()))
    }
}

#[derive(Args, Debug)]
pub struct ReplaceFlags {
    /// How long to keep the present data, so that this can be undone [default: 7d]
    #[arg(long, value_name = "DURATION", value_parser = parse_milliseconds)]
    pub keep: Option<u64>,
    #[command(flatten)]
    pub consent: ConsentFlags,
}

#[derive(Args, Debug)]
pub struct LocaleFlags {
    /// A locale of the C library, such as en_US.UTF-8, or of ICU, such as icu:de-DE [default: C.UTF-8; for an import, the source's]
    #[arg(long, value_name = "NAME")]
    locale: Option<String>,
    /// The encoding, such as LATIN1 [default: that of the locale]
    #[arg(long, value_name = "NAME")]
    encoding: Option<String>,
}

impl LocaleFlags {
    pub fn get(&self) -> Locale {
        Locale {
            name: self.locale.clone(),
            encoding: self.encoding.clone(),
        }
    }
}

#[derive(Args, Debug)]
pub struct ConsentFlags {
    /// Only print the plan
    #[arg(long)]
    check: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

impl ConsentFlags {
    pub fn get(&self) -> Consent {
        match (self.check, self.yes) {
            (true, _) => Consent::OnlyPlan,
            (false, true) => Consent::Given,
            (false, false) => Consent::Ask,
        }
    }
}

/// Returns a quota as the API takes it.
pub fn quota_bytes(flag: Option<QuotaFlag>) -> Option<u64> {
    flag.map(|QuotaFlag(bytes)| bytes.map_or(0, NonZeroU64::get))
}

#[derive(Args, Debug)]
pub struct AdoptFlags {
    /// The new database
    pub name: DatabaseName,
    /// A superuser of the volume [default: postgres]
    #[arg(long, value_name = "ROLE")]
    pub superuser: Option<String>,
    /// Write the key that servers need to accept the gateway's connections, if they are run by hand
    #[arg(long, value_name = "FILE")]
    pub gateway_key_file: Option<PathBuf>,
    #[command(flatten)]
    pub policy: PolicyFlags,
}

#[derive(Args, Debug)]
pub struct SetFlags {
    /// The database
    pub name: DatabaseName,
    /// Parameters of PostgreSQL
    #[arg(value_name = "PARAMETER=VALUE", value_parser = parse_assignment)]
    parameters: Vec<(String, String)>,
    /// Return a parameter to its default; can be repeated
    #[arg(long, value_name = "PARAMETER", value_delimiter = ',')]
    reset: Vec<String>,
    /// Replace pg_hba.conf with this file; - reads standard input
    #[arg(long, value_name = "FILE")]
    hba: Option<PathBuf>,
    /// Replace pg_ident.conf with this file; - reads standard input
    #[arg(long, value_name = "FILE")]
    ident: Option<PathBuf>,
    /// Leave parameters that need a restart for the next start, instead of restarting now
    #[arg(long)]
    no_restart: bool,
    #[command(flatten)]
    storage: StorageFlags,
    #[command(flatten)]
    policy: PolicyFlags,
    #[command(flatten)]
    pub lifecycle: LifecycleFlags,
}

impl SetFlags {
    /// Returns `None` if only the lifecycle changes.
    pub fn change(&self) -> Result<Option<Change>> {
        let assigned = self
            .parameters
            .iter()
            .map(|(name, value)| (name, Some(value.clone())));
        let mut parameters = BTreeMap::new();
        for (name, value) in assigned.chain(self.reset.iter().map(|name| (name, None))) {
            let earlier = parameters.insert(name.trim().to_ascii_lowercase(), value);
            ensure!(earlier.is_none(), "the parameter {name:?} is given twice");
        }
        let (policy, has_file) = (self.policy.change(), self.hba.is_some() || self.ident.is_some());
        let has_storage = self.storage.quota.is_some() || self.storage.shares.is_some();
        if !has_file && !has_storage && parameters.is_empty() && policy == PolicyChange::default() {
            return Ok(None);
        }
        ensure!(
            !has_file || self.hba != self.ident,
            "--hba and --ident must be different files"
        );
        Ok(Some(Change {
            policy,
            parameters,
            hba: self.hba.as_deref().map(read).transpose()?,
            ident: self.ident.as_deref().map(read).transpose()?,
            defer_restart: self.no_restart,
            quota_bytes: quota_bytes(self.storage.quota),
            shares: self.storage.shares.map(u32::from),
            without_archive: self.storage.without_archive,
        }))
    }
}

fn read(path: &Path) -> Result<String> {
    let path = if path == Path::new("-") {
        Path::new("/dev/stdin")
    } else {
        path
    };
    let text = input::read_text(path).with_context(|| format!("could not read {}", path.display()))?;
    // For PostgreSQL, a lone carriage return ends no line, so a comment would hide the rules after it.
    Ok(text.replace('\r', "\n"))
}

/// Reads `name=value`, or `name = 'value'` as in `postgresql.conf`.
fn parse_assignment(text: &str) -> Result<(String, String), &'static str> {
    let parts = text.split_once('=').filter(|(name, _)| !name.trim().is_empty());
    let (name, value) = parts.ok_or("expected PARAMETER=VALUE, such as work_mem=64MB")?;
    let quoted = value
        .trim()
        .strip_prefix('\'')
        .and_then(|rest| rest.strip_suffix('\''));
    let value = match quoted {
        Some(inner) if !inner.replace("''", "").contains('\'') => inner.replace("''", "'"),
        _ if name.ends_with(char::is_whitespace) => value.trim().to_owned(),
        // A blank may be part of the value, as at the end of log_line_prefix.
        _ => value.to_owned(),
    };
    Ok((name.trim().to_owned(), value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assignments_are_read_from_shells_and_configuration_files() {
        let cases = [
            ("a=b=c", "b=c"),
            ("a=", ""),
            ("a=%m ", "%m "),
            (" a = 64MB ", "64MB"),
            ("a = 'it''s '", "it's "),
            ("a='b', 'c'", "'b', 'c'"),
        ];
        for (text, value) in cases {
            assert_eq!(parse_assignment(text), Ok(("a".into(), value.into())), "{text}");
        }
        assert!(parse_assignment("a").is_err() && parse_assignment("=b").is_err());
    }
}
