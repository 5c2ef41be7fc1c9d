//! The user's file of the certificates and tokens that `quorumctl` uses for known nodes by default, written by
//! `quorumctl pki use`.
//!
//! ```toml
//! ["10.0.0.1:7101"]
//! ca = "/etc/pg_quorum/pki/ca.pem"
//! cert = "/etc/pg_quorum/pki/compute.pem"
//! key = "/etc/pg_quorum/pki/compute.key"
//! token = "/etc/pg_quorum/pki/compute.token"
//! ```

use std::collections::BTreeMap;
use std::env;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tls::TlsFiles;

/// The files to use for each node, by its address.
#[derive(Serialize, Deserialize, Default, Debug)]
#[serde(transparent)]
pub(super) struct KnownNodes(BTreeMap<String, Files>);

#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
struct Files {
    ca: PathBuf,
    cert: PathBuf,
    key: PathBuf,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    token: Option<PathBuf>,
}

impl KnownNodes {
    /// Returns `$XDG_CONFIG_HOME/pg_quorum/nodes.toml`, or the same path below `~/.config`. Returns `None` if the user
    /// has no home directory.
    pub(super) fn path() -> Option<PathBuf> {
        let configured = env::var_os("XDG_CONFIG_HOME").filter(|path| !path.is_empty());
        let config = configured
            .map(PathBuf::from)
            .or_else(|| Some(env::home_dir()?.join(".config")))?;
        Some(config.join("pg_quorum/nodes.toml"))
    }

    /// Reads the user's file. A missing file has no entries.
    ///
    /// # Errors
    /// The file cannot be read, or is invalid.
    pub(super) fn read(path: &Path) -> Result<KnownNodes> {
        read_defaults(path)
    }

    /// Writes the user's file.
    ///
    /// # Errors
    /// The file cannot be written.
    pub(super) fn write(&self, path: &Path) -> Result<()> {
        write_defaults(path, self)
    }

    /// Returns the TLS files for the first of the nodes that has an entry.
    pub(super) fn find(&self, nodes: &[String]) -> Option<TlsFiles> {
        let files = nodes.iter().find_map(|node| self.0.get(node))?;
        Some(TlsFiles {
            authority: files.ca.clone(),
            certificate: files.cert.clone(),
            key: files.key.clone(),
        })
    }

    /// Returns the file with the token for the first of the nodes that has an entry.
    pub(super) fn token(&self, nodes: &[String]) -> Option<PathBuf> {
        nodes.iter().find_map(|node| self.0.get(node))?.token.clone()
    }

    /// Sets the files for these nodes. If `files` is `None`, connections to them are in the clear.
    pub(super) fn set(&mut self, nodes: &[String], files: Option<&TlsFiles>, token: Option<&Path>) {
        for node in nodes {
            match files {
                None => drop(self.0.remove(node)),
                Some(files) => {
                    let files = Files {
                        ca: files.authority.clone(),
                        cert: files.certificate.clone(),
                        key: files.key.clone(),
                        token: token.map(Path::to_owned),
                    };
                    self.0.insert(node.clone(), files);
                }
            }
        }
    }
}

/// Reads one of the user's TOML files, which may be missing.
pub(super) fn read_defaults<T: DeserializeOwned + Default>(path: &Path) -> Result<T> {
    let text = match input::read_text(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(T::default()),
        text => text.with_context(|| format!("read {}", path.display()))?,
    };
    toml::from_str(&text).with_context(|| format!("{} cannot be used", path.display()))
}

pub(super) fn write_defaults(path: &Path, defaults: &impl Serialize) -> Result<()> {
    let text = toml::to_string(defaults)?;
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory).with_context(|| format!("make {}", directory.display()))?;
    }
    // A reader sees the old file or the new one.
    let draft = path.with_extension(format!("{}.tmp", std::process::id()));
    fs::write(&draft, text).with_context(|| format!("write {}", draft.display()))?;
    fs::rename(&draft, path).with_context(|| format!("write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_found_by_any_of_the_addresses_until_it_is_forgotten() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config/nodes.toml");
        assert!(
            KnownNodes::read(&path)
                .unwrap()
                .find(&["a:1".to_owned()])
                .is_none()
        );
        let files = TlsFiles {
            authority: "/p/ca.pem".into(),
            certificate: "/p/c.pem".into(),
            key: "/p/c.key".into(),
        };
        let nodes = ["a:1".to_owned(), "b:1".to_owned()];
        let mut known = KnownNodes::default();
        known.set(&nodes, Some(&files), Some(Path::new("/p/c.token")));
        known.write(&path).unwrap();
        let mut known = KnownNodes::read(&path).unwrap();
        assert_eq!(known.find(&["c:1".to_owned(), "b:1".to_owned()]), Some(files));
        assert_eq!(known.token(&nodes), Some("/p/c.token".into()));
        known.set(&nodes, None, None);
        assert!(known.find(&nodes).is_none());
        fs::write(&path, "nonsense").unwrap();
        assert!(KnownNodes::read(&path).is_err());
    }
}
