//! The supervisor's own credentials for the nodes.
//!
//! ```text
//! credentials/observer.pem    with a node's rights, to list all volumes; valid for no real host
//!             client.pem      for changes, together with a token
//!             VOLUME.token
//! ```

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use client::{ClientConfig, Timeouts, Transport};
use operations::authority::{Subject, sign_certificate, sign_token};
use parking_lot::Mutex;
use pgdata::write_atomically;
use time::{Duration, OffsetDateTime};
use tls::{Tls, TlsFiles};
use token::{Claims, Role, TokenFile};
use types::VolumeId;

use super::create_private_dir;
use super::renewal::{Renewed, Terms, now};

/// Outlasts any restore, and stays clear of the warnings before an expiry.
const LIFETIME: Duration = Duration::days(90);
/// Outlasts the preparation of a restore, which opens its token by the path.
const IDLE_AFTER: Duration = Duration::days(1);
/// How long to retry while too few nodes answer.
const QUORUM_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

pub struct NodeAccess {
    nodes: Vec<String>,
    authority: Option<PathBuf>,
    directory: PathBuf,
    certificates: Renewed<&'static str, Tls>,
    tokens: Renewed<VolumeId, TokenFile>,
    /// When each token was last asked for, or else written.
    used_at: Mutex<BTreeMap<VolumeId, OffsetDateTime>>,
}

/// Returns the files whose change calls for new credentials.
pub fn authority_files(authority: &Path) -> [PathBuf; 3] {
    ["ca.pem", "ca.key", "token.key"].map(|name| authority.join(name))
}

fn token_written(entry: &fs::DirEntry) -> Option<(VolumeId, OffsetDateTime)> {
    let volume = entry.file_name().to_str()?.strip_suffix(".token")?.parse().ok()?;
    Some((VolumeId(volume), entry.metadata().ok()?.modified().ok()?.into()))
}

impl NodeAccess {
    pub fn open(nodes: Vec<String>, authority: Option<PathBuf>, data_dir: &Path) -> Result<NodeAccess> {
        let directory = data_dir.join("credentials");
        create_private_dir(&directory)?;
        let used_at = fs::read_dir(&directory)?.filter_map(|entry| token_written(&entry.ok()?));
        Ok(NodeAccess {
            nodes,
            authority,
            used_at: Mutex::new(used_at.collect()),
            directory,
            certificates: Renewed::new(),
            tokens: Renewed::new(),
        })
    }

    /// Returns the configuration for changing one volume, or else for reading all.
    pub fn config(&self, volume: Option<VolumeId>) -> Result<ClientConfig> {
        let transport = Transport {
            timeouts: Timeouts {
                quorum: QUORUM_TIMEOUT,
                ..Timeouts::default()
            },
            tls: self.certificate(volume)?,
            token: volume.map_or(Ok(None), |volume| self.token(volume))?,
        };
        Ok(ClientConfig {
            nodes: self.nodes.clone(),
            volume,
            transport,
        })
    }

    /// Returns `None` if the nodes have no TLS.
    pub fn token(&self, volume: VolumeId) -> Result<Option<TokenFile>> {
        let Some(authority) = &self.authority else {
            return Ok(None);
        };
        let terms = Terms::current(LIFETIME, &authority_files(authority));
        self.used_at.lock().insert(volume, terms.now);
        let issue = || {
            let claims = Claims {
                volume,
                role: Role::Compute,
                bearer: "supervisor".to_owned(),
                expires: terms.expiry(),
            };
            write_atomically(
                &self.token_path(volume),
                sign_token(authority, &claims)?.as_bytes(),
            )?;
            Ok(TokenFile::new(self.token_path(volume)))
        };
        self.tokens.get(volume, &terms, issue).map(Some)
    }

    /// Returns the volumes whose tokens have not been used for a long time.
    pub fn idle(&self) -> Vec<VolumeId> {
        let (used_at, limit) = (self.used_at.lock(), now() - IDLE_AFTER);
        let idle = used_at.iter().filter(|(_, at)| **at < limit);
        idle.map(|(volume, _)| *volume).collect()
    }

    pub fn forget(&self, volume: VolumeId) {
        self.used_at.lock().remove(&volume);
        // There is none without TLS.
        drop(fs::remove_file(self.token_path(volume)));
        self.tokens.forget(&volume);
    }

    fn token_path(&self, volume: VolumeId) -> PathBuf {
        self.directory.join(format!("{volume}.token"))
    }

    fn certificate(&self, volume: Option<VolumeId>) -> Result<Option<Tls>> {
        let Some(authority) = &self.authority else {
            return Ok(None);
        };
        let hosts = &["supervisor.invalid".to_owned()];
        let (name, subject) = match volume {
            Some(_) => ("client.pem", Subject::Compute),
            None => ("observer.pem", Subject::Node { hosts }),
        };
        let issue = || {
            // Certificate and key share a file, so that they are replaced together.
            let (issued, path) = (
                sign_certificate(authority, "supervisor", subject, LIFETIME)?,
                self.directory.join(name),
            );
            write_atomically(&path, (issued.certificate + &issued.key).as_bytes())?;
            let files = TlsFiles {
                authority: authority.join("ca.pem"),
                certificate: path.clone(),
                key: path,
            };
            Ok(Tls::load(files)?)
        };
        let terms = Terms::current(LIFETIME, &authority_files(authority));
        self.certificates.get(name, &terms, issue).map(Some)
    }
}
