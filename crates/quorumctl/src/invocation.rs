//! What every command gets from the command line, the environment and the user's own file.

use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use client::{ClientConfig, VolumeList, probe};
use tls::{Tls, TlsFiles};
use token::TokenFile;
use types::{VolumeId, VolumeName};

use crate::known_nodes::KnownNodes;
use crate::output::warn_of_expiries;
use crate::volume_tokens;

/// The options that all commands share.
#[derive(Clone)]
pub struct Invocation<'a> {
    pub nodes: Option<&'a str>,
    pub volume: Option<VolumeId>,
    pub tls: Option<TlsFiles>,
    pub token: Option<PathBuf>,
    pub json: bool,
}

impl Invocation<'_> {
    pub fn addresses(&self) -> Result<Vec<String>> {
        Ok(self.parsed()?.nodes)
    }

    fn parsed(&self) -> Result<ClientConfig> {
        let Some(nodes) = self.nodes else {
            bail!(
                "no storage nodes given: set their addresses with --nodes or in the environment variable PG_QUORUM_NODES"
            );
        };
        ClientConfig::parse(nodes).context("--nodes")
    }

    /// Returns the files from the command line, or else those that the user's own file has for these nodes.
    pub fn tls_files(&self, nodes: &[String]) -> Result<Option<TlsFiles>> {
        if self.tls.is_some() {
            return Ok(self.tls.clone());
        }
        Ok(known()?.find(nodes))
    }

    /// Returns the file with the token, from the same source as [`Invocation::tls_files`].
    pub fn token(&self, nodes: &[String]) -> Result<Option<PathBuf>> {
        let token = if self.token.is_some() || self.tls.is_some() {
            self.token.clone()
        } else {
            known()?.token(nodes)
        };
        Ok(token.map(|token| volume_tokens::choose(token, self.volume)))
    }

    /// Returns the flags with which another invocation connects to the same nodes in the same way.
    pub fn connection_flags(&self) -> Result<Vec<String>> {
        let nodes = self.addresses()?;
        let mut flags = vec!["--nodes".to_owned(), nodes.join(",")];
        let tls = self.tls_files(&nodes)?;
        let token = self.token(&nodes)?;
        let files = [
            ("--tls-ca", tls.as_ref().map(|tls| &tls.authority)),
            ("--tls-cert", tls.as_ref().map(|tls| &tls.certificate)),
            ("--tls-key", tls.as_ref().map(|tls| &tls.key)),
            ("--token", token.as_ref()),
        ];
        for (flag, file) in files {
            if let Some(file) = file {
                flags.extend([flag.to_owned(), file.display().to_string()]);
            }
        }
        Ok(flags)
    }

    /// Returns the volume with this UUID or name. The nodes are asked only for a name.
    pub async fn resolve_volume(&self, text: &str) -> Result<VolumeId> {
        if let Ok(uuid) = uuid::Uuid::parse_str(text) {
            return Ok(VolumeId(uuid));
        }
        let name = text.parse()?;
        let config = self.config()?;
        let mut volumes = self.volumes().await?;
        if volumes.named(&name).0.is_empty() {
            // The volume may be on the slowest nodes.
            volumes = VolumeList::of(&probe(&config).await?);
        }
        let named = volumes.named(&name);
        match named.0.as_slice() {
            [only] => Ok(only.volume),
            [] if volumes.0.is_empty() => bail!(
                "no volume is named {name}; the nodes list none: check that they run and that the token has not expired, or use the UUID"
            ),
            [] => bail!(
                "no volume is named {name}; the nodes that answer list {volumes}; if they require tokens, they list only the volumes of yours"
            ),
            _ => bail!("several volumes have this name; use a UUID: {named}"),
        }
    }

    /// Returns the volumes that any of the user's tokens may read.
    pub async fn volumes(&self) -> Result<VolumeList> {
        let mut volumes = VolumeList::query(&self.config()?).await?;
        for config in self.further_configs()? {
            volumes.0.extend(VolumeList::query(&config).await?.0);
        }
        volumes.0.sort_by_key(|listed| listed.volume);
        volumes.0.dedup_by_key(|listed| listed.volume);
        Ok(volumes)
    }

    /// Checks that no volume of the user's tokens has this name, apart from `own`.
    pub async fn check_name_is_free(&self, name: &VolumeName, own: Option<VolumeId>) -> Result<()> {
        // With --volume, a further token would take the place of the user's own.
        let all = Invocation {
            volume: None,
            ..self.clone()
        }
        .volumes()
        .await?;
        match all.named(name).0.iter().find(|other| Some(other.volume) != own) {
            Some(other) => bail!("volume {other} already exists"),
            None => Ok(()),
        }
    }

    /// Returns the UUID for a new volume without a token: that of `--new-volume`, or a random one.
    pub async fn new_volume(&self, given: Option<uuid::Uuid>) -> Result<VolumeId> {
        let Some(volume) = given.map(VolumeId) else {
            return Ok(VolumeId::random());
        };
        ensure!(
            self.config()?.transport.token.is_none(),
            "leave out --new-volume: with tokens, the new volume's token has its UUID"
        );
        let is_new = self
            .volumes()
            .await?
            .0
            .iter()
            .all(|listed| listed.volume != volume);
        ensure!(is_new, "volume {volume} already exists");
        Ok(volume)
    }

    /// Returns the configuration with each of the user's tokens for further volumes.
    pub fn further_configs(&self) -> Result<Vec<ClientConfig>> {
        let config = self.config()?;
        let tokens = config
            .transport
            .token
            .iter()
            .flat_map(|token| volume_tokens::all(token.path()));
        let with_token = |token| {
            let mut config = config.clone();
            config.transport.token = Some(TokenFile::new(token));
            config
        };
        Ok(tokens.map(with_token).collect())
    }

    pub fn config(&self) -> Result<ClientConfig> {
        let mut config = self.parsed()?;
        config.volume = self.volume;
        config.transport.token = self.token(&config.nodes)?.map(TokenFile::new);
        config.transport.tls = self.tls_files(&config.nodes)?.map(Tls::load).transpose()?;
        warn_of_expiries(config.transport.expiries());
        Ok(config)
    }
}

/// Reads the user's own file.
fn known() -> Result<KnownNodes> {
    KnownNodes::path().map_or_else(|| Ok(KnownNodes::default()), |path| KnownNodes::read(&path))
}
