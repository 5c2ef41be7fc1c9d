//! Commands, flags and environment variables from `--help`, and the keys that a node accepts in its configuration file.

use std::path::Path;
use std::process::Command;

use super::build::Build;
use super::exits;
use super::help::{Entry, Help, invocation};
use super::listing::Listing;

/// The programs that users run. Only a supervisor or the operator runs `quorum-agent`.
pub const PROGRAMS: [&str; 4] = ["quorumctl", "quorumd", "quorum-supervisor", "quorum-gateway"];

pub fn list(build: &Build, listing: &mut Listing) {
    let programs = PROGRAMS.map(|name| (name, build.binaries.ours.join(name)));
    for (name, program) in programs.iter().filter(|(_, program)| program.exists()) {
        // The short help has all possible values on one line.
        for help in Help::read(program, name, "-h").tree() {
            list_command(help, listing);
            let title = format!("{} (unknown flag)", help.command);
            exits::list(
                &title,
                invocation(program, &help.command).arg("--no-such-flag"),
                listing,
            );
        }
        exits::list(
            &format!("{name} --version"),
            invocation(program, name).arg("--version"),
            listing,
        );
    }
    for help in Help::read(&build.xtask, "xtask", "-h").tree() {
        list_command(help, listing);
    }
    list_configuration_keys(&build.binaries.quorumd(), listing);
}

fn list_command(help: &Help, listing: &mut Listing) {
    let command = &help.command;
    listing.add(format!("command {command}"));
    for entry in &help.flags {
        let kind = if entry.syntax.contains('<') {
            "value"
        } else {
            "switch"
        };
        let names = [
            Some(entry.syntax.as_str()),
            entry.note("alias"),
            entry.note("aliases"),
        ];
        let words = names
            .into_iter()
            .flatten()
            .flat_map(|names| names.split([' ', ',', '[']));
        for flag in words.filter(|word| word.starts_with('-')) {
            let item = format!("flag {command} {flag}");
            listing.add(format!("{item}: {kind}"));
            list_values(&item, entry, listing);
            if let Some(variable) = entry.note("env") {
                listing.add(format!("environment {}: {flag}", variable.trim_end_matches('=')));
            }
        }
    }
    for (position, entry) in (1..).zip(&help.arguments) {
        let item = format!("argument {command} {position}");
        list_values(&item, entry, listing);
        listing.add(item);
    }
}

fn list_values(item: &str, entry: &Entry, listing: &mut Listing) {
    for value in entry
        .note("possible values")
        .into_iter()
        .flat_map(|values| values.split(", "))
    {
        listing.add(format!("{item} = {value}"));
    }
}

/// Tries the name of each flag as a key, with a value of each type.
fn list_configuration_keys(quorumd: &Path, listing: &mut Listing) {
    const VALUES: [(&str, &str); 4] = [
        ("boolean", "true"),
        ("integer", "1"),
        ("string", "''"),
        ("strings", "['']"),
    ];
    let file = tempfile::NamedTempFile::new().unwrap();
    // One key is never enough to start a node. The error names the file if it is invalid, or else a missing flag.
    let is_accepted = |key: &str, value: &str| {
        std::fs::write(&file, format!("{key} = {value}\n")).unwrap();
        let output = Command::new(quorumd)
            .env_remove("RUST_LOG")
            .arg("--config")
            .arg(file.path())
            .output()
            .unwrap();
        !String::from_utf8_lossy(&output.stderr).contains(file.path().to_str().unwrap())
    };
    assert!(!is_accepted("no_such_key", "1"), "quorumd accepts an unknown key");
    let flags = listing
        .lines()
        .filter_map(|line| line.strip_prefix("flag quorumd --")?.split_once(':'));
    let keys: Vec<String> = flags.map(|(flag, _)| flag.replace('-', "_")).collect();
    for key in keys {
        for (kind, value) in VALUES {
            if is_accepted(&key, value) {
                listing.add(format!("toml {key}: {kind}"));
            }
        }
    }
}
