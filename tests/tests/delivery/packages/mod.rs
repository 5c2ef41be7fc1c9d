//! The Debian packages, in systems that have nothing else. `cargo xtask test packages` builds both.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use deployment::{
    Account, Binaries, RELEASE_TEST_DISKS, as_root, bare_root_archive, capture, debian_release,
    installation_root, package_directory, workspace_root,
};
use pg_quorum_tests::scratch::Scratch;
use types::PgMajor;

fn packages(major: PgMajor) -> Vec<PathBuf> {
    let entries = fs::read_dir(package_directory(major)).expect("packages from cargo xtask test packages");
    entries.map(|entry| entry.unwrap().path()).collect()
}

/// Returns a block of commands in docs/install/packages.md, for this version. The first has the number 1.
pub fn manual_commands(number: usize, major: PgMajor) -> String {
    let manual = fs::read_to_string(workspace_root().join("docs/install/packages.md")).unwrap();
    let rest = manual.split("```sh\n").nth(number).unwrap();
    let (commands, _) = rest.split_once("```").unwrap();
    commands.replace(" 17", &format!(" {major}"))
}

/// Runs a script in a bare system, to whose root `prepare` may add. Its processes and mounts end with its namespaces, and no
/// directory of this machine is mounted there.
fn install_and_run(major: PgMajor, script: &str, prepare: impl FnOnce(&Path)) {
    let scratch = Scratch::new(&Account::for_servers().unwrap(), "packages");
    let root = scratch.path().join("root");
    let downloads = root.join("downloads");
    fs::create_dir_all(&downloads).unwrap();
    capture(Command::new("cp").args(packages(major)).arg(&downloads)).unwrap();
    for (name, text) in [
        ("manual-1.sh", manual_commands(1, major).as_str()),
        ("manual-2.sh", &manual_commands(2, major)),
        ("test.sh", script),
        ("common.sh", include_str!("common.sh")),
        ("systemctl.sh", include_str!("systemctl.sh")),
        ("databases.sh", include_str!("databases.sh")),
    ] {
        fs::write(downloads.join(name), text).unwrap();
    }
    let archive = bare_root_archive(&Binaries::of(major)).unwrap();
    let mut unpack = as_root("tar").unwrap();
    capture(
        unpack
            .args(["--numeric-owner", "-xf"])
            .arg(archive)
            .arg("-C")
            .arg(&root),
    )
    .unwrap();

    prepare(&root);

    let enter = r#"ip link set lo up && mount -t proc proc "$0/proc" && mount -t tmpfs tmpfs "$0/dev/shm" &&
        exec env -i HOME=/root PATH=/usr/sbin:/usr/bin:/sbin:/bin chroot "$0" bash /downloads/test.sh "$1""#;
    let mut unshare = as_root("unshare").unwrap();
    unshare.args([
        "--mount",
        "--net",
        "--ipc",
        "--pid",
        "--kill-child",
        "sh",
        "-c",
        &format!("{RELEASE_TEST_DISKS}; {enter}"),
    ]);
    let said = capture(unshare.arg(&root).arg(major.to_string())).unwrap();
    println!("Debian {}, PostgreSQL {major}:\n{said}", debian_release(major));
    capture(
        as_root("rm")
            .unwrap()
            .args(["-rf", "--one-file-system"])
            .arg(&root),
    )
    .unwrap();
}

#[test]
fn the_commands_of_the_manual_work_in_a_bare_debian_12_and_a_bare_debian_13() {
    std::thread::scope(|scope| {
        for major in [PgMajor::V15, PgMajor::V17] {
            scope.spawn(move || install_and_run(major, include_str!("in_bare_system.sh"), |_| {}));
        }
    });
}

/// No release of Debian has both versions. So the files of 18 are copied, with their libraries and without the extension.
#[test]
fn a_database_keeps_its_uri_and_its_commits_for_life() {
    let add = r#"tar -c --exclude='pg_quorum[.-]*' "$0" | tar -xC "$1" && cd "$1" && mkdir downloads/18 &&
        cp "$2"/postgresql-18-pg-quorum_*.deb downloads/18 &&
        for part in lib share; do mkdir -p usr/$part/postgresql && ln -s "$0/usr/$part/postgresql/18" usr/$part/postgresql; done"#;
    install_and_run(PgMajor::V15, include_str!("life.sh"), |root| {
        let mut shell = as_root("sh").unwrap();
        shell.args(["-c", add]).arg(installation_root(PgMajor::V18));
        capture(shell.arg(root).arg(package_directory(PgMajor::V18))).unwrap();
    });
}

#[test]
fn lintian_has_no_objection() {
    let by_name: BTreeMap<_, _> = PgMajor::ALL
        .into_iter()
        .flat_map(packages)
        .map(|path| (path.file_name().unwrap().to_owned(), path))
        .collect();
    assert_eq!(by_name.len(), 4 + PgMajor::ALL.len());
    let mut lintian = Command::new("lintian");
    lintian.args(["--fail-on=error,warning", "--tag-display-limit=0"]);
    let output = lintian.args(by_name.values()).output().unwrap();
    let said = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&said));
}
