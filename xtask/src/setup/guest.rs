//! The emulator, its kernel, and the guest's files for the suite `kubelet`, in `target/guest`.
//!
//! All packages are only unpacked. Installing them would start containerd on this machine, and replace its kernel.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use deployment::{as_root, capture, target_directory};

use super::packages::install_tools;
use super::repository::Repository;
use crate::report;

const RELEASE: &str = "trixie";
const GUEST_PACKAGES: [&str; 6] = [
    "base-files",
    "busybox-static",
    "containerd",
    "containernetworking-plugins",
    "mount",
    "runc",
];
/// The image that holds a pod's namespaces.
const SANDBOX_IMAGE: &str = "localhost/pg-quorum-test-sandbox:1";
const SANDBOX_CONTAINERFILE: &str = r#"
FROM scratch
COPY busybox /
USER 65535:65535
ENTRYPOINT ["/busybox", "sleep", "365d"]
"#;

/// Fetches the emulator, the kernel and the guest's files, if they are missing.
///
/// # Errors
/// A download fails.
pub fn install_emulator() -> Result<PathBuf> {
    let directory = target_directory().join("guest");
    if !directory.exists() {
        report::step("Fetching QEMU, Linux and containerd");
        let draft = tempfile::tempdir_in(target_directory())?;
        fetch(draft.path())?;
        fs::rename(draft.path(), &directory)?;
    }
    Ok(directory)
}

/// Fetches the missing parts, and builds the image for pods' namespaces.
///
/// # Errors
/// A download fails.
pub fn prepare_guest() -> Result<()> {
    let directory = install_emulator()?;
    install_tools(&["buildah"])?;
    let containerfile = directory.join("Containerfile");
    fs::write(&containerfile, SANDBOX_CONTAINERFILE)?;
    capture(
        as_root("buildah")?
            .args([
                "build",
                "--isolation=chroot",
                "--layers",
                "--tag",
                SANDBOX_IMAGE,
                "--file",
            ])
            .args([containerfile, directory.join("root/usr/bin")]),
    )
    .map(drop)
}

fn fetch(directory: &Path) -> Result<()> {
    let repository = Repository::open(RELEASE)?;
    let emulator = with_dependencies(&repository, &["qemu-system-x86"])?;
    repository.extract(&emulator, &directory.join("emulator"))?;

    let root = directory.join("root");
    let kernel = with_dependencies(&repository, &["linux-image-cloud-amd64"])?
        .into_iter()
        .find(|name| name.starts_with("linux-image-") && name.contains('.'))
        .context("Debian offers no kernel for virtual machines")?;
    let kernel_file = root.join(kernel.replace("linux-image", "boot/vmlinuz"));
    let mut packages = with_dependencies(&repository, &GUEST_PACKAGES)?;
    packages.push(kernel);
    repository.extract(&packages, &root)?;
    fs::copy(kernel_file, directory.join("vmlinuz"))?;
    Ok(())
}

fn with_dependencies(repository: &Repository, packages: &[&str]) -> Result<Vec<String>> {
    let mut simulate = repository.apt("apt-get");
    simulate.args(["install", "--simulate", "--no-install-recommends"]);
    Ok(capture(simulate.args(packages))?
        .lines()
        .filter_map(|line| line.strip_prefix("Inst ")?.split(' ').next())
        .map(str::to_owned)
        .collect())
}
