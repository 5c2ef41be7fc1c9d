//! A pod's volumes, with the owners, modes and links that a kubelet gives them.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use deployment::capture;
use pg_quorum_tests::kubernetes::{list, text};
use reqwest::Method;
use serde_json::{Value, json};

use super::environment::Source;
use super::pod::Pod;

/// Longer than any test.
const TOKEN_SECONDS: u32 = 7 * 24 * 3600;

pub struct Volume {
    pub path: PathBuf,
    /// The content of a read-only volume, by path.
    pub files: Option<Files>,
}

type Files = BTreeMap<String, ProjectedFile>;

#[derive(PartialEq)]
pub struct ProjectedFile {
    encoding: Source,
    content: Value,
    mode: u32,
}

impl Pod<'_> {
    /// Creates missing volumes, and updates those that show objects.
    pub fn sync_volumes(&mut self) -> Result<()> {
        for volume in list(&self.object["spec"]["volumes"].clone()) {
            let name = text(&volume["name"]);
            let (mut path, files) = (self.directory.join("volumes").join(name), self.files(volume)?);
            if self.volumes.get(name).is_some_and(|known| known.files == files) {
                continue;
            }
            if let Some(files) = &files {
                project(&path, files, self.group())?;
            } else if let Some(claim) = volume.get("persistentVolumeClaim") {
                path = self.attach(text(&claim["claimName"]))?;
            } else {
                ensure!(volume["emptyDir"].is_object(), "unsupported volume {volume}");
                fs::create_dir_all(&path)?;
                fs::set_permissions(&path, Permissions::from_mode(0o777))?;
                self.share_with_group(&path)?;
            }
            self.volumes.insert(name.to_owned(), Volume { path, files });
        }
        Ok(())
    }

    pub fn group(&self) -> Option<u32> {
        self.object["spec"]["securityContext"]["fsGroup"]
            .as_u64()
            .map(|group| group as u32)
    }

    fn attach(&self, claim: &str) -> Result<PathBuf> {
        let path = format!(
            "/api/v1/namespaces/{}/persistentvolumeclaims/{claim}",
            self.namespace
        );
        let claim = self.kubelet.api.try_call(Method::GET, &path, None)?;
        let volume = claim["spec"]["volumeName"]
            .as_str()
            .context("the claim is not bound")?;
        let path = self.kubelet.directory.join("volumes").join(volume);
        if !path.exists() || self.object["spec"]["securityContext"]["fsGroupChangePolicy"] != "OnRootMismatch"
        {
            // Most volumes are the root of an ext4 file system.
            fs::create_dir_all(path.join("lost+found"))?;
            self.share_with_group(&path)?;
        }
        Ok(path)
    }

    fn share_with_group(&self, directory: &Path) -> Result<()> {
        if let Some(group) = self.group() {
            capture(
                Command::new("chgrp")
                    .args(["-R", &group.to_string()])
                    .arg(directory),
            )?;
            capture(Command::new("chmod").args(["-R", "g+rwX"]).arg(directory))?;
            capture(Command::new("chmod").arg("g+s").arg(directory))?;
        }
        Ok(())
    }

    /// Returns `None` for a writable volume.
    fn files(&mut self, volume: &Value) -> Result<Option<Files>> {
        let kinds = ["projected", "secret", "configMap", "downwardAPI"];
        let Some(options) = kinds.iter().find_map(|kind| volume.get(kind)) else {
            return Ok(None);
        };
        let mut files = Files::new();
        let mut add = |item: &Value, encoding, content| {
            let mode = item
                .get("mode")
                .unwrap_or(&options["defaultMode"])
                .as_u64()
                .unwrap_or(0o644) as u32;
            files.insert(
                text(&item["path"]).to_owned(),
                ProjectedFile {
                    encoding,
                    content,
                    mode,
                },
            );
        };
        for source in options.get("sources").map_or(std::slice::from_ref(volume), list) {
            if let Some(item) = source.get("serviceAccountToken") {
                add(item, Source::ConfigMap, self.token()?);
            }
            for item in list(&source["downwardAPI"]["items"]) {
                add(item, Source::ConfigMap, self.field(item)?.into());
            }
            for (kind, field) in [(Source::Secret, "secret"), (Source::ConfigMap, "configMap")] {
                let Some(reference) = source.get(field) else {
                    continue;
                };
                let data = self.data(kind, reference)?;
                let all = data.keys().map(|key| json!({"key": key, "path": key})).collect();
                for item in list(reference.get("items").unwrap_or(&all)) {
                    match data.get(text(&item["key"])) {
                        Some(content) => add(item, kind, content.clone()),
                        None if reference["optional"] == true => {}
                        None => bail!("key not found: {item}"),
                    }
                }
            }
        }
        Ok(Some(files))
    }

    fn token(&mut self) -> Result<Value> {
        if self.token.is_null() {
            let account = text(&self.object["spec"]["serviceAccountName"]);
            let path = format!(
                "/api/v1/namespaces/{}/serviceaccounts/{account}/token",
                self.namespace
            );
            let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": self.name});
            let request = json!({"spec": {"expirationSeconds": TOKEN_SECONDS, "boundObjectRef": owner}});
            self.token =
                self.kubelet.api.try_call(Method::POST, &path, Some(&request))?["status"]["token"].take();
        }
        Ok(self.token.clone())
    }
}

/// Replaces all files together, by renaming the link `..data` through which their names lead.
fn project(directory: &Path, files: &Files, group: Option<u32>) -> Result<()> {
    let version = format!("..{}", uuid::Uuid::new_v4());
    fs::create_dir_all(directory.join(&version))?;
    for (name, file) in files {
        let path = directory.join(&version).join(name);
        fs::create_dir_all(path.parent().context("a path without a parent")?)?;
        fs::write(&path, file.encoding.decode(&file.content))?;
        chown(&path, None, group)?;
        fs::set_permissions(
            &path,
            Permissions::from_mode(file.mode | group.map_or(0, |_| 0o440)),
        )?;
    }
    let previous = fs::read_link(directory.join("..data"));
    symlink(&version, directory.join("..data_tmp"))?;
    fs::rename(directory.join("..data_tmp"), directory.join("..data"))?;
    for entry in fs::read_dir(directory.join(version))? {
        let name = entry?.file_name();
        if !directory.join(&name).is_symlink() {
            symlink(Path::new("..data").join(&name), directory.join(&name))?;
        }
    }
    if let Ok(previous) = previous {
        fs::remove_dir_all(directory.join(previous))?;
    }
    Ok(())
}
