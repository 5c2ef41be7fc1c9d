//! The data directory. Only its owner can read the files, and the supervisor can replace all of them.
//!
//! ```text
//!  routes.json             the supervisor's last answer
//!  credentials/            copies from it, because the nodes' client reads files
//!    authority.pem, client.pem, VOLUME.token
//! ```

use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use client::{ClientConfig, Transport};
use tls::{Tls, TlsFiles};
use token::TokenFile;
use types::VolumeId;

use super::{Route, Table};

pub struct Store {
    routes: PathBuf,
    credentials: PathBuf,
    _lock: File,
}

impl Store {
    pub fn open(directory: &Path) -> Result<Store> {
        let credentials = directory.join("credentials");
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&credentials)?;
        let lock = File::open(&credentials)?;
        lock.try_lock().context("another gateway is using it")?;
        Ok(Store {
            routes: directory.join("routes.json"),
            credentials,
            _lock: lock,
        })
    }

    pub fn load(&self) -> Result<Option<Table>> {
        match fs::read(&self.routes) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            content => Table::new(serde_json::from_slice(&content?)?).map(Some),
        }
    }

    pub fn save(&self, table: &Table) -> Result<()> {
        Ok(pgdata::write_durably(
            &self.routes,
            &serde_json::to_vec(&table.source)?,
        )?)
    }

    /// Writes the credentials with which to ask the nodes about a database, and returns the configuration that uses them.
    pub fn client_config(&self, table: &Table, route: &Route) -> Result<ClientConfig> {
        let mut transport = Transport::default();
        if let Some(api::NodeCredentials { authority, client }) = &table.source.routes.node_credentials {
            let both = self.put("client.pem", &format!("{}\n{}", client.certificate, client.key))?;
            let files = TlsFiles {
                authority: self.put("authority.pem", authority)?,
                certificate: both.clone(),
                key: both,
            };
            transport.tls = Some(Tls::load(files)?);
        }
        if let Some(token) = &route.token {
            transport.token = Some(TokenFile::new(self.put(&token_name(route.volume), token)?));
        }
        Ok(ClientConfig {
            nodes: table.source.routes.nodes.clone(),
            volume: Some(route.volume),
            transport,
        })
    }

    pub fn remove_token(&self, volume: VolumeId) {
        // Without TLS there is none.
        drop(fs::remove_file(self.credentials.join(token_name(volume))));
    }

    fn put(&self, name: &str, content: &str) -> Result<PathBuf> {
        let path = self.credentials.join(name);
        if !fs::read(&path).is_ok_and(|old| old == content.as_bytes()) {
            pgdata::write_atomically(&path, content.as_bytes())?;
        }
        Ok(path)
    }
}

fn token_name(volume: VolumeId) -> String {
    format!("{volume}.token")
}
