//! The packages' units under a real systemd with version 2 of cgroups, in an emulated machine.

use std::fs::{self, File};
use std::process::Command;
use std::time::Duration;

use deployment::{
    Account, Binaries, capture, distribution_major, systemd_root_archive, test_package_directory,
};
use pg_quorum_tests::scratch::Scratch;
use pg_quorum_tests::{emulator, wait_for};

use crate::packages::manual_commands;

const BOOT: &str = r#"systemd.show_status=0 systemd.run="/bin/bash /downloads/test.sh"
    systemd.run_success_action=reboot-immediate systemd.run_failure_action=reboot-immediate"#;
const TIME_LIMIT: Duration = Duration::from_secs(40 * 60);

/// Boots a system that installs the packages, creates a database as the manual says, and runs `script`.
fn run_in_guest(script: &str) {
    let major = distribution_major();
    let scratch = Scratch::new(&Account::for_servers().unwrap(), "systemd");
    let root = scratch.path().join("root");
    fs::create_dir(&root).unwrap();
    let archive = systemd_root_archive(&Binaries::of(major)).unwrap();
    let mut unpack = Command::new("tar");
    capture(
        unpack
            .args(["--numeric-owner", "-xf"])
            .arg(archive)
            .current_dir(&root),
    )
    .unwrap();
    let downloads = root.join("downloads");
    capture(
        Command::new("cp")
            .arg("-r")
            .arg(test_package_directory(major))
            .arg(&downloads),
    )
    .unwrap();
    for (name, text) in [
        ("manual.sh", manual_commands(2, major).as_str()),
        ("test.sh", include_str!("in_guest.sh")),
        ("script.sh", script),
    ] {
        fs::write(downloads.join(name), text).unwrap();
    }
    emulator::create_disk(&root, scratch.path()).unwrap();
    fs::remove_dir_all(&root).unwrap();

    let console = scratch.path().join("console.log");
    let mut command = emulator::command(scratch.path(), BOOT);
    let mut machine = command.stdout(File::create(&console).unwrap()).spawn().unwrap();
    wait_for("the guest has ended", TIME_LIMIT, || {
        machine.try_wait().unwrap().is_some()
    });
    let console = String::from_utf8_lossy(&fs::read(console).unwrap()).into_owned();
    println!("{console}");
    assert!(console.contains("all checks have passed"));
}

#[test]
fn computes_return_with_their_limits_when_the_process_of_their_unit_is_killed() {
    run_in_guest(include_str!("killed_unit.sh"));
}

#[test]
fn computes_outlive_needrestart_and_stop_with_their_unit() {
    run_in_guest(include_str!("restarts.sh"));
}
