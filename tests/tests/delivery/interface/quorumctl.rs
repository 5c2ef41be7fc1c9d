//! Runs the commands of `quorumctl` for nodes and volumes, to list their exit statuses and their JSON.

use std::process::Command;

use pg_quorum_tests::cluster::Cluster;

use self::Mode::{Once, Report, StatusOnly};
use super::listing::Listing;
use super::{databases, exits, json};

#[derive(Clone, Copy, PartialEq)]
pub enum Mode {
    Once,
    /// It changes nothing, and is repeated until it succeeds.
    Report,
    /// It runs once, and its output is not JSON or depends on timing.
    StatusOnly,
}

/// A mode, a title and arguments. The title is the command, which may be followed by circumstances in parentheses.
/// Paths are in the cluster's directory.
pub type Run = (Mode, &'static str, &'static str);

/// For a volume that is archived and has a replica.
pub const HEALTHY: &[Run] = &[
    (StatusOnly, "completions", "bash"),
    (
        StatusOnly,
        "pki node (no authority)",
        "--dir pki --host 127.0.0.1",
    ),
    (StatusOnly, "pki compute (no authority)", "--dir pki"),
    (StatusOnly, "pki token (no authority)", "--dir pki"),
    (StatusOnly, "pki use (no such files)", CERTIFICATES),
    (StatusOnly, "pki init (not a directory)", "--dir bin/quorumd"),
    (Once, "pki init", "--dir pki"),
    (Once, "pki node", "--dir pki --host 127.0.0.1"),
    (Once, "pki compute", "--dir pki"),
    (Once, "pki token", "--dir pki"),
    (Once, "pki use", CERTIFICATES),
    (Report, "node status", ""),
    (Report, "volume list", ""),
    (Report, "volume show", ""),
    (Once, "volume export", "-D exported"),
    (Once, "compute create", "-D created"),
    (Once, "failover", "-D created --force"),
    (Once, "replica create", "-D standby --primary host=127.0.0.1"),
    (Report, "failover --check", "--to REPLICA"),
    (StatusOnly, "failover --check (no successor)", ""),
    (Report, "replica list", ""),
    (Report, "heal", ""),
    (Report, "archive status", "--wait 60"),
    (Report, "archive verify", ""),
    (Report, "archive list", ""),
    (Report, "volume settings", ""),
    (Report, "doctor", "--ignore successor,disks,credentials"),
    (Once, "doctor (no successor)", ""),
    (Once, "archive drill", "--bindir BINDIR"),
    (
        StatusOnly,
        "wal fetch",
        "--from ARCHIVE --volume VOLUME WAL fetched",
    ),
    (
        StatusOnly,
        "wal fetch (end of the log)",
        "00000001000000FF00000000 fetched",
    ),
    (
        StatusOnly,
        "wal fetch --abort-on-error (end of the log)",
        "--from ARCHIVE --volume VOLUME 00000001000000FF00000000 fetched",
    ),
    (Once, "volume clone (not kept)", "--time 2001-01-01T00:00:00Z"),
    // There is no spare node, so these two report a failure for the volume.
    (Once, "node replace", "az3-2"),
    (Once, "node drain", "az3-2"),
    (Once, "node drain --undo", "az3-2"),
    (Once, "volume restore", "--volume VOLUME --name restored"),
    (Once, "volume clone", "--volume VOLUME --name cloned"),
    (Once, "volume rename", "--volume cloned renamed"),
    (
        Once,
        "volume split",
        "--volume renamed --shares 2 --without-archive --dry-run",
    ),
    (Once, "volume create", "--name empty"),
    (Once, "volume set", "--volume empty --quota 1GB"),
    (Once, "volume delete", "--volume empty --yes"),
    // A follower on its source's nodes saves a second cluster.
    (
        Once,
        "follower create",
        "--source NODES --of VOLUME --name follower",
    ),
    (StatusOnly, "follower status (no relay)", "--volume follower"),
];

pub const WITH_RELAY: &[Run] = &[
    (Report, "follower status", "--volume follower"),
    (Once, "follower set", "--volume follower --max-loss off"),
];

pub const WITH_NODE_DOWN: &[Run] = &[
    (StatusOnly, "node status (node down)", ""),
    (StatusOnly, "volume list (node down)", ""),
    (StatusOnly, "volume show (node down)", "--volume VOLUME"),
    (
        StatusOnly,
        "heal (node down)",
        "--volume VOLUME --replace-after 1",
    ),
    (StatusOnly, "volume delete (node down)", "--volume restored --yes"),
];

/// Only a failure is listed for these. Most need a second major version of PostgreSQL, a second region, or a loss.
const ONLY_FAILING: &[Run] = &[
    (StatusOnly, "wal fetch --abort-on-error", "WAL fetched"),
    (StatusOnly, "follower run", ""),
    (StatusOnly, "follower switchover", ""),
    (StatusOnly, "follower promote", "--accept-loss"),
    (StatusOnly, "follower rejoin", "--source NODES"),
    (StatusOnly, "follower remove", "VOLUME"),
    (StatusOnly, "volume upgrade", "--to 18 -D upgraded"),
    (StatusOnly, "volume rebuild", ""),
    (StatusOnly, "archive init", ""),
    (StatusOnly, "archive delete", "--yes"),
];

const CERTIFICATES: &str = "--tls-ca pki/ca.pem --tls-cert pki/compute.pem --tls-key pki/compute.key";

/// The values of the upper-case words in arguments.
#[derive(Default)]
pub struct Quorumctl(pub Vec<(&'static str, String)>);

impl Quorumctl {
    pub fn command(&self, cluster: &Cluster, title: &str, arguments: &str) -> Command {
        let (mut command, root) = (cluster.quorumctl(), &cluster.layout.root);
        // A directory for each command keeps `pki use` from affecting the others.
        command
            .current_dir(root)
            .env("XDG_CONFIG_HOME", root.join("config").join(title));
        command
            .arg("--json")
            .args(without_circumstances(title).split(' '));
        for word in arguments.split_whitespace() {
            let variable = self.0.iter().find(|(name, _)| *name == word);
            command.arg(variable.map_or(word, |(_, value)| value));
        }
        command
    }

    /// Runs those commands that the build has.
    pub fn list(&self, cluster: &Cluster, runs: &[(Mode, &str, &str)], listing: &mut Listing) {
        for &(mode, title, arguments) in runs {
            let name = format!("quorumctl {}", without_circumstances(title));
            if !listing.offers(&format!("command {name}")) && !listing.offers(&format!("flag {name}")) {
                continue;
            }
            let run = if mode == Report {
                exits::list_success
            } else {
                exits::list
            };
            let output = run(
                &format!("quorumctl {title}"),
                &mut self.command(cluster, title, arguments),
                listing,
            );
            if mode != StatusOnly {
                json::list(title, &output, listing);
            }
        }
    }

    /// Runs each command that uses the nodes with a volume that they do not have.
    pub fn list_failures(&self, cluster: &Cluster, listing: &mut Listing) {
        let runs = [HEALTHY, WITH_RELAY, ONLY_FAILING].concat();
        assert_every_command_is_run(&runs, listing);
        for (_, title, arguments) in runs {
            if title.contains('(') || title.starts_with("pki") || title == "completions" {
                continue;
            }
            let mut words = Vec::from_iter(arguments.split_whitespace());
            match words.iter().position(|word| ["--volume", "--of"].contains(word)) {
                Some(flag) => words[flag + 1] = "missing",
                None => words.extend(["--volume", "missing"]),
            }
            let title = format!("{title} (unknown volume)");
            self.list(cluster, &[(StatusOnly, &title, &words.join(" "))], listing);
        }
    }
}

fn without_circumstances(title: &str) -> &str {
    title.split_once(" (").map_or(title, |(command, _)| command)
}

fn assert_every_command_is_run(runs: &[Run], listing: &Listing) {
    let titles = runs
        .iter()
        .map(|(_, title, _)| *title)
        .chain(databases::RUNS.map(|(title, _)| title));
    let titles = Vec::from_iter(titles.map(|title| format!("{title} ")));
    for command in listing
        .lines()
        .filter_map(|line| line.strip_prefix("command quorumctl "))
    {
        let is_run = titles
            .iter()
            .any(|title| title.starts_with(&format!("{command} ")));
        assert!(is_run, "add a run of quorumctl {command}");
    }
}
