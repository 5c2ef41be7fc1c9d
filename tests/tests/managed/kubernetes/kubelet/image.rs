//! The root file system of a container: the machine's `/usr`, with the built programs that the real image has. Only one tag has a meaning.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use deployment::{Binaries, CACHE_DIRECTORY, Release, capture, installation_root, target_directory};
use pg_quorum_tests::is_full;

/// On the test's own tmpfs, so that no mount keeps the test's directory from being removed.
const DIRECTORY: &str = "/run/netns/.images";
/// It gets the programs of [`Release::LATEST`].
const RELEASED_TAG: &str = ":0.2.0";
const IMAGES: [(&str, &[&str]); 3] = [
    ("pg-quorum-node", &["quorumd", "quorumctl"]),
    (
        "pg-quorum-service",
        &["pgbouncer", "quorum-gateway", "quorum-operator", "quorumctl"],
    ),
    ("pg-quorum-compute", &["quorum-agent", "quorumctl"]),
];
const FROM_THE_MACHINE: [&str; 9] = [
    "/usr",
    "/lib",
    "/lib64",
    "/etc/alternatives",
    "/etc/ld.so.cache",
    "/etc/locale.alias",
    "/etc/localtime",
    "/etc/ssl/certs",
    CACHE_DIRECTORY,
];
const ACCOUNTS: [(&str, &str); 2] = [
    (
        "passwd",
        "root:x:0:0::/root:/bin/sh\npostgres:x:999:999::/var/lib/postgresql:/bin/sh\n",
    ),
    ("group", "root:x:0:\npostgres:x:999:\n"),
];

/// Makes a view of `/usr/bin` that has an empty file for each of the product's programs.
pub fn prepare() -> Result<()> {
    let directory = Path::new(DIRECTORY);
    fs::create_dir_all(directory.join("programs"))?;
    for program in IMAGES.iter().flat_map(|(_, programs)| *programs) {
        fs::write(directory.join("programs").join(program), "")?;
    }
    for (name, content) in ACCOUNTS {
        fs::write(directory.join(name), content)?;
    }
    let mut mount = Command::new("mount");
    mount.args([
        "--mkdir",
        "--types=overlay",
        "--options=lowerdir=programs:/usr/bin",
        "overlay",
        "bin",
    ]);
    capture(mount.current_dir(directory)).map(drop)
}

/// Returns the read-only mounts that make up an image, as source and target.
pub fn mounts(image: &str) -> Result<Vec<(PathBuf, String)>> {
    let known = IMAGES.iter().find(|(name, _)| image.contains(name));
    let (_, programs) = known.with_context(|| format!("unknown image {image}"))?;
    let mut mounts = FROM_THE_MACHINE
        .map(|path| (PathBuf::from(path), path.to_owned()))
        .to_vec();
    mounts.retain(|(source, _)| source.exists());
    let (is_released, binaries) = (image.ends_with(RELEASED_TAG), Binaries::locate());
    let root = match is_released {
        true => Release::LATEST.installation(),
        false => installation_root(binaries.major),
    };
    mounts.extend(
        ["usr/lib/postgresql", "usr/share/postgresql"].map(|path| (root.join(path), format!("/{path}"))),
    );
    mounts.extend(ACCOUNTS.map(|(name, _)| (Path::new(DIRECTORY).join(name), format!("/etc/{name}"))));
    mounts.push((Path::new(DIRECTORY).join("bin"), "/usr/bin".to_owned()));
    for program in *programs {
        let built = match *program {
            "pgbouncer" => deployment::pgbouncer(),
            _ if is_released => root.join(program),
            "quorum-operator" if is_full() => target_directory().join("dist").join(program),
            "quorum-operator" => target_directory().join("operator").join(program),
            _ => binaries.ours.join(program),
        };
        mounts.push((built, format!("/usr/bin/{program}")));
    }
    Ok(mounts)
}
