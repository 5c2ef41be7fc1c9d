//! The container images, which `cargo xtask test images` builds. The derived image needs Debian's public mirror.

use std::fs;

use deployment::{Binaries, as_root, capture, workspace_root};

const VERSION: &str = env!("CARGO_PKG_VERSION");

fn buildah(arguments: &[&str]) -> anyhow::Result<String> {
    Ok(capture(as_root("buildah")?.args(arguments))?.trim().to_owned())
}

fn compute() -> String {
    format!("compute-{}", Binaries::locate().major)
}

/// A working container, removed on drop.
struct Container(String);

impl Container {
    fn of(kind: &str) -> Container {
        let image = format!("localhost/pg-quorum-{kind}:{VERSION}");
        Container(buildah(&["from", "--pull-never", &image]).unwrap())
    }

    fn root(&self) -> String {
        buildah(&["mount", &self.0]).unwrap()
    }

    /// Runs a script as the image's user. It has no network, and leaves no process behind.
    fn run(&self, options: &[&str], script: &str) -> String {
        let mut command = as_root("unshare").unwrap();
        command
            .args(["--net", "--ipc", "--pid", "--mount-proc", "--kill-child"])
            .args(["sh", "-c", r#"ip link set lo up && "$0" "$@""#])
            .args(["buildah", "run", "--isolation=chroot", "--cap-drop=all"])
            .args(options);
        capture(command.args([&self.0, "tini", "-s", "--", "sh", "-ec", script])).unwrap()
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        if let Err(error) = buildah(&["rm", &self.0]) {
            eprintln!("{error:#}");
        }
    }
}

#[test]
fn every_program_runs_as_user_999() {
    for (kind, programs) in [
        ("node", "quorumctl quorumd"),
        ("service", "quorumctl quorum-gateway quorum-operator"),
        (&compute(), "quorumctl quorum-agent quorum-supervisor"),
    ] {
        let container = Container::of(kind);
        assert_eq!(container.run(&[], "id -u; id -g; id -un"), "999\n999\npostgres\n");
        for program in programs.split(' ') {
            let output = container.run(&[], &format!("/usr/bin/{program} --version"));
            assert_eq!(output, format!("{program} {VERSION}\n"));
        }
    }
}

#[test]
fn no_image_has_a_private_key_or_settings_of_the_building_machine() {
    let leftovers = r#"cd "$0" || exit
        cat etc/hostname etc/hosts etc/resolv.conf
        find etc/apt/auth.conf* etc/apt/sources.list.d etc/postgresql etc/ssl/private mnt tmp \
            usr/local/share/ca-certificates var/lib/apt/lists -type f
        grep -v '^deb http://deb.debian.org/debian' etc/apt/sources.list
        grep -riE 'proxy|Acquire::(http|Check)' etc/apt/apt.conf* etc/environment
        grep -rl 'PRIVATE KEY' etc
        true"#;
    for kind in ["node", "service", &compute()] {
        let container = Container::of(kind);
        let found = capture(as_root("sh").unwrap().args(["-c", leftovers, &container.root()]));
        assert_eq!(found.unwrap(), "", "in {kind}");
        let metadata = buildah(&["inspect", "--format={{.OCIv1}}", &container.0]).unwrap();
        assert!(!metadata.to_lowercase().contains("_proxy"), "{metadata}");
    }
}

#[test]
fn the_derived_image_of_the_manual_adds_a_working_extension() {
    let manual = fs::read_to_string(workspace_root().join("docs/install/images.md")).unwrap();
    let (_, rest) = manual.split_once("```dockerfile\n").unwrap();
    let (example, _) = rest.split_once("```").unwrap();
    let context = tempfile::tempdir().unwrap();
    fs::write(
        context.path().join("Containerfile"),
        example.replace("compute-17", &compute()),
    )
    .unwrap();
    let image = format!("localhost/pg-quorum-test-derived:{VERSION}");
    let directory = context.path().to_str().unwrap();
    buildah(&[
        "build",
        "--isolation=chroot",
        "--pull-never",
        "--tag",
        &image,
        directory,
    ])
    .unwrap();

    let node = Container::of("node");
    let programs = format!("--volume={}/usr/bin:/mnt:ro", node.root());
    let output = Container::of("test-derived").run(&[&programs], include_str!("use_extension.sh"));
    assert_eq!(output, "6 segments\n1 index\n");
    buildah(&["rmi", &image]).unwrap();
}
