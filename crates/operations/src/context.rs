//! What every operation gets from the program that runs it.

use std::path::PathBuf;

use anyhow::{Result, bail, ensure};
use client::{ClientConfig, VolumeList, probe};
use futures::{StreamExt, TryStreamExt, stream};
use tls::Expiry;
use token::TokenFile;
use types::{VolumeId, VolumeName};

use crate::survey::CONCURRENT_TOKENS;
use crate::volume_tokens;

/// The program that runs an operation.
pub trait Caller {
    /// Returns the nodes, and the credentials for this volume.
    fn config(&self, volume: Option<VolumeId>) -> Result<ClientConfig>;

    /// Returns the same program, for the nodes of another region.
    fn elsewhere(&self, nodes: &[String]) -> Box<dyn Caller + '_>;

    /// Names the program in the epochs that it takes.
    fn program(&self) -> &'static str;

    /// Returns the directory in which operations note what a repetition needs. It need not exist.
    fn notes(&self) -> Result<PathBuf>;

    fn progress(&self, text: &str);

    fn warn(&self, text: &str);

    /// Receives the expiry of a credential that is in use.
    fn expires(&self, expiry: Expiry);
}

#[derive(Clone, Copy)]
pub struct Context<'a> {
    pub caller: &'a dyn Caller,
    /// `None` stands for the only volume, or for all.
    pub volume: Option<VolumeId>,
}

impl Context<'_> {
    pub fn config(self) -> Result<ClientConfig> {
        self.caller.config(self.volume)
    }

    pub fn with_volume(self, volume: VolumeId) -> Self {
        Context {
            volume: Some(volume),
            ..self
        }
    }

    pub fn progress(self, text: impl AsRef<str>) {
        self.caller.progress(text.as_ref());
    }

    pub fn warn(self, text: impl AsRef<str>) {
        self.caller.warn(text.as_ref());
    }

    /// Returns the volume with this UUID or name. The nodes are asked only for a name.
    pub async fn resolve_volume(self, text: &str) -> Result<VolumeId> {
        if let Ok(uuid) = uuid::Uuid::parse_str(text) {
            return Ok(VolumeId(uuid));
        }
        let name = text.parse()?;
        let mut volumes = self.volumes().await?;
        if volumes.named(&name).0.is_empty() {
            // The volume may be on the slowest nodes.
            volumes = self
                .volumes_by(async |config| Ok(VolumeList::of(&probe(&config).await?)))
                .await?;
        }
        let named = volumes.named(&name);
        match named.0.as_slice() {
            [only] => Ok(only.volume),
            [] if volumes.0.is_empty() => bail!(
                "no volume is named {name}; the nodes list none: check that they run and that you have a valid token for it, or use the UUID"
            ),
            [] => bail!(
                "no volume is named {name}; the nodes that answer list {volumes}; if they require tokens, they list only the volumes of yours"
            ),
            _ => bail!("several volumes have this name; use a UUID: {named}"),
        }
    }

    /// Returns the volumes that any of the user's tokens may read.
    pub async fn volumes(self) -> Result<VolumeList> {
        self.volumes_by(async |config| Ok(VolumeList::query(&config).await?))
            .await
    }

    /// Lists the volumes with several tokens at a time, so that their waits for a silent node overlap.
    async fn volumes_by(self, list: impl AsyncFn(ClientConfig) -> Result<VolumeList>) -> Result<VolumeList> {
        let configs = [self.config()?].into_iter().chain(self.further_configs()?);
        let mut volumes = stream::iter(configs)
            .map(|config| list(config))
            .buffered(CONCURRENT_TOKENS)
            .map_ok(|listed| listed.0)
            .try_concat()
            .await?;
        volumes.sort_by_key(|listed| listed.volume);
        volumes.dedup_by_key(|listed| listed.volume);
        Ok(VolumeList(volumes))
    }

    /// Checks that no volume of the user's tokens has this name, apart from `own`.
    pub async fn check_name_is_free(self, name: &VolumeName, own: Option<VolumeId>) -> Result<()> {
        // With --volume, a further token would take the place of the user's own.
        let all = Context { volume: None, ..self }.volumes().await?;
        match all.named(name).0.iter().find(|other| Some(other.volume) != own) {
            Some(other) => bail!("volume {other} already exists"),
            None => Ok(()),
        }
    }

    /// Returns the UUID for a new volume without a token: that of `--new-volume`, or a random one.
    pub async fn new_volume(self, given: Option<uuid::Uuid>) -> Result<VolumeId> {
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
    pub fn further_configs(self) -> Result<Vec<ClientConfig>> {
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
}
