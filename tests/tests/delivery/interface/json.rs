//! The keys that `quorumctl --json` prints, with the types of their values.

use std::collections::BTreeSet;

use pg_quorum_tests::cluster::Cluster;
use serde_json::Value;

use super::databases;
use super::listing::Listing;

/// The first three print no JSON. The others need a second major version of PostgreSQL, a second region, a loss, or the archive of a deleted volume.
const NOT_RUN: [&str; 12] = [
    "completions",
    "wal fetch",
    "follower run",
    "follower create",
    "follower switchover",
    "follower promote",
    "follower rejoin",
    "follower set",
    "volume upgrade",
    "volume rebuild",
    "archive init",
    "archive delete",
];

/// Commands and their arguments, for a volume that is archived and has a replica. Paths are in the cluster's directory.
const RUNS: [(&str, &str); 31] = [
    ("pki init", "--dir pki"),
    ("pki node", "--dir pki --host 127.0.0.1"),
    ("pki compute", "--dir pki"),
    ("pki token", "--dir pki"),
    ("node status", ""),
    ("volume list", ""),
    ("volume show", ""),
    ("volume export", "-D exported"),
    ("compute create", "-D created"),
    ("failover", "-D created --force"),
    ("replica create", "-D standby --primary host=127.0.0.1"),
    ("replica list", ""),
    ("heal", ""),
    ("archive status", "--wait 60"),
    ("archive verify", ""),
    ("archive list", ""),
    ("volume settings", ""),
    ("doctor", ""),
    ("follower status", ""),
    ("archive drill", "--bindir BINDIR"),
    // There is no spare node, so these two report a failure for the volume.
    ("node replace", "az3-2"),
    ("node drain", "az3-2"),
    ("node drain", "az3-2 --undo"),
    ("volume restore", "--volume VOLUME --name restored"),
    ("volume clone", "--volume VOLUME --name cloned"),
    ("volume rename", "--volume cloned renamed"),
    (
        "volume split",
        "--volume renamed --shares 2 --without-archive --dry-run",
    ),
    ("volume create", "--name empty"),
    ("volume set", "--volume empty --quota 1GB"),
    ("volume delete", "--volume empty --yes"),
    (
        "pki use",
        "--tls-ca pki/ca.pem --tls-cert pki/compute.pem --tls-key pki/compute.key",
    ),
];

/// Runs each command that the listing has.
pub fn list_all(cluster: &Cluster, volume: &str, listing: &mut Listing) {
    assert_every_command_is_run(listing);
    let bindir = cluster.server.binaries.postgres.to_str().unwrap();
    for (command, arguments) in RUNS {
        if listing.offers(&format!("command quorumctl {command}")) {
            let words = command.split(' ').chain(arguments.split_whitespace());
            let words = words.map(|word| match word {
                "VOLUME" => volume,
                "BINDIR" => bindir,
                _ => word,
            });
            list(cluster, command, &Vec::from_iter(words), listing);
        }
    }
}

fn assert_every_command_is_run(listing: &Listing) {
    let commands = || {
        listing
            .lines()
            .filter_map(|line| line.strip_prefix("command quorumctl "))
    };
    let groups = commands().filter_map(|command| Some(command.rsplit_once(' ')?.0));
    let known: BTreeSet<&str> = groups
        .chain(RUNS.map(|(command, _)| command))
        .chain(databases::RUNS.map(|(command, _)| command))
        .chain(NOT_RUN)
        .collect();
    for command in commands() {
        assert!(known.contains(command), "add quorumctl {command} to RUNS");
    }
}

/// Runs one command. Its exit status is ignored, because a report of a problem has keys too.
pub fn list(cluster: &Cluster, title: &str, arguments: &[&str], listing: &mut Listing) {
    let (mut command, root) = (cluster.quorumctl(), &cluster.layout.root);
    // A directory for each command keeps `pki use` from affecting the others.
    command
        .current_dir(root)
        .env("XDG_CONFIG_HOME", root.join("config").join(title));
    let output = command
        .arg("--json")
        .args(arguments)
        .output()
        .expect("run quorumctl");
    let value = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|error| panic!("{title}: {error}\n{}", String::from_utf8_lossy(&output.stderr)));
    list_value(&format!("json {title} $"), &value, listing);
}

pub fn list_value(path: &str, value: &Value, listing: &mut Listing) {
    match value {
        Value::Null => listing.add(path.to_owned()),
        Value::Bool(_) => listing.add(format!("{path}: boolean")),
        Value::Number(_) => listing.add(format!("{path}: number")),
        Value::String(_) => listing.add(format!("{path}: string")),
        Value::Array(elements) => {
            listing.add(format!("{path}: array"));
            for element in elements {
                list_value(&format!("{path}[]"), element, listing);
            }
        }
        Value::Object(members) => {
            for (key, member) in members {
                list_value(&format!("{path}.{key}"), member, listing);
            }
        }
    }
}
