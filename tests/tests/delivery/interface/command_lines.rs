//! Commands, flags and environment variables from `--help`, and the keys that a node accepts in its configuration file.

use std::path::Path;
use std::process::Command;

use deployment::capture;

use super::build::Build;
use super::listing::Listing;

pub fn list(build: &Build, listing: &mut Listing) {
    list_command(&build.binaries.quorumctl(), "quorumctl", listing);
    list_command(&build.binaries.quorumd(), "quorumd", listing);
    list_command(&build.xtask, "xtask", listing);
    list_configuration_keys(&build.binaries.quorumd(), listing);
}

/// Lists a command, such as `quorumctl volume`, and its subcommands.
pub fn list_command(program: &Path, command: &str, listing: &mut Listing) {
    listing.add(format!("command {command}"));
    // The short help has all possible values on one line.
    let help = capture(Command::new(program).args(command.split(' ').skip(1)).arg("-h")).unwrap();
    for entry in section(&help, "Options:") {
        let syntax = entry.split("  ").next().unwrap();
        let kind = if syntax.contains('<') { "value" } else { "switch" };
        for flag in syntax.split([' ', ',']).filter(|word| word.starts_with('-')) {
            let item = format!("flag {command} {flag}");
            listing.add(format!("{item}: {kind}"));
            list_values(&item, &entry, listing);
            if let Some((variable, _)) = note(&entry, "env").and_then(|note| note.split_once('=')) {
                listing.add(format!("environment {variable}: {flag}"));
            }
        }
    }
    for (position, entry) in (1..).zip(section(&help, "Arguments:")) {
        let item = format!("argument {command} {position}");
        list_values(&item, &entry, listing);
        listing.add(item);
    }
    for entry in section(&help, "Commands:") {
        let name = entry.split(' ').next().unwrap();
        if name != "help" {
            list_command(program, &format!("{command} {name}"), listing);
        }
    }
}

fn list_values(item: &str, entry: &str, listing: &mut Listing) {
    for value in note(entry, "possible values")
        .into_iter()
        .flat_map(|values| values.split(", "))
    {
        listing.add(format!("{item} = {value}"));
    }
}

/// Returns the entries under a heading, each on one line.
fn section(help: &str, heading: &str) -> Vec<String> {
    const CONTINUATION: &str = "        ";
    let lines = help.lines().skip_while(|line| *line != heading).skip(1);
    let mut entries: Vec<String> = Vec::new();
    for line in lines.take_while(|line| line.starts_with(' ')) {
        match entries.last_mut() {
            Some(entry) if line.starts_with(CONTINUATION) => entry.push_str(line),
            _ => entries.push(line.trim().to_owned()),
        }
    }
    entries
}

/// Returns the text of a note such as `[env: TEXT]`.
fn note<'a>(entry: &'a str, name: &str) -> Option<&'a str> {
    Some(entry.split_once(&format!("[{name}: "))?.1.split_once(']')?.0)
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
