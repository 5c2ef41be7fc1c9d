//! What every command gets from the command line, the environment and the user's own file.

use std::borrow::Cow;
use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use client::ClientConfig;
use operations::{Caller, volume_tokens};
use tls::{Expiry, Tls, TlsFiles};
use token::TokenFile;
use types::VolumeId;

use crate::known_nodes::KnownNodes;
use crate::output::warn_of_expiries;

/// The options that all commands share.
#[derive(Clone)]
pub struct Invocation<'a> {
    pub nodes: Option<Cow<'a, str>>,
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
        let Some(nodes) = &self.nodes else {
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

    pub fn config(&self) -> Result<ClientConfig> {
        let mut config = self.parsed()?;
        config.volume = self.volume;
        config.transport.token = self.token(&config.nodes)?.map(TokenFile::new);
        config.transport.tls = self.tls_files(&config.nodes)?.map(Tls::load).transpose()?;
        warn_of_expiries(config.transport.expiries());
        Ok(config)
    }

    pub fn context(&self) -> operations::Context<'_> {
        operations::Context {
            caller: self,
            volume: self.volume,
        }
    }
}

impl Caller for Invocation<'_> {
    fn config(&self, volume: Option<VolumeId>) -> Result<ClientConfig> {
        Invocation {
            volume,
            ..self.clone()
        }
        .config()
    }

    fn elsewhere(&self, nodes: &[String]) -> Box<dyn Caller + '_> {
        Box::new(Invocation {
            nodes: Some(nodes.join(",").into()),
            ..self.clone()
        })
    }

    fn program(&self) -> &'static str {
        "quorumctl follower"
    }

    fn notes(&self) -> Result<PathBuf> {
        let file =
            KnownNodes::path().context("set HOME or XDG_CONFIG_HOME, where a restore notes its progress")?;
        Ok(file.with_file_name(""))
    }

    fn progress(&self, text: &str) {
        eprintln!("{text}");
    }

    fn warn(&self, text: &str) {
        eprintln!("quorumctl: {text}");
    }

    fn expires(&self, expiry: Expiry) {
        warn_of_expiries([expiry]);
    }
}

/// Reads the user's own file.
fn known() -> Result<KnownNodes> {
    KnownNodes::path().map_or_else(|| Ok(KnownNodes::default()), |path| KnownNodes::read(&path))
}
