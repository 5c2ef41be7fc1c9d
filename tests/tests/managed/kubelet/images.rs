//! Brings the images from buildah's storage into the guest.
//!
//! Under emulation, containerd would need many minutes to hash and unpack their layers. So the host unpacks them. containerd
//! imports each image's own configuration with a placeholder as its only layer, which is then replaced by the unpacked files.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use deployment::{Binaries, capture};
use serde_json::{Value, json};

pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// A second tag of the same images, to upgrade to.
pub const NEXT_VERSION: &str = "next";
/// Runs in the guest, in the directory that [`unpack`] has filled.
pub const IMPORT: &str = "tar -c *.json *.tar | ctr --connect-timeout 5m --namespace k8s.io images import -
    for layer in /var/lib/containerd/*.overlayfs/snapshots/*/fs; do
        image=$(cat $layer/placeholder); rm -r $layer; mv $image $layer
    done";

/// Writes each image's files, configuration and placeholder into a new directory, with a manifest as from `docker save`.
pub fn unpack(directory: &Path) -> Result<()> {
    fs::create_dir(directory)?;
    let run = |program: &str, arguments: &[&str]| -> Result<String> {
        let output = capture(Command::new(program).args(arguments).current_dir(directory))?;
        Ok(output.trim().to_owned())
    };
    let compute = format!("compute-{}", Binaries::locate().major);
    let mut manifest = Vec::new();
    for (kind, tag) in [
        ("node", VERSION),
        ("service", VERSION),
        (&compute, VERSION),
        ("test-sandbox", "1"),
    ] {
        let names = [tag, NEXT_VERSION].map(|tag| format!("localhost/pg-quorum-{kind}:{tag}"));
        let container = run("buildah", &["from", "--pull-never", &names[0]])?;
        let copied = run("buildah", &["mount", &container]).and_then(|root| run("cp", &["-a", &root, kind]));
        run("buildah", &["rm", &container])?;
        copied?;

        let (layer, file) = (format!("{kind}.tar"), format!("{kind}.json"));
        fs::write(directory.join("placeholder"), kind)?;
        run("tar", &["-cf", &layer, "placeholder"])?;
        let digest = format!("sha256:{:.64}", run("sha256sum", &[&layer])?);
        let text = run(
            "buildah",
            &["inspect", "--type=image", "--format={{.Config}}", &names[0]],
        )?;
        let mut configuration: Value = serde_json::from_str(&text)?;
        configuration["rootfs"]["diff_ids"] = json!([digest]);
        configuration["history"] = json!([]);
        fs::write(directory.join(&file), configuration.to_string())?;
        manifest.push(json!({"RepoTags": names, "Config": file, "Layers": [layer]}));
    }
    Ok(fs::write(
        directory.join("manifest.json"),
        serde_json::to_vec(&manifest)?,
    )?)
}
