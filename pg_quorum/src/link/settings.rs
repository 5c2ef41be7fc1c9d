//! The link's part of the server's settings.

use std::time::Duration;

use anyhow::Context;
use client::{AppendLimits, Attachment, ClientConfig, Transport};
use tls::TlsError;

use crate::pg::server;

/// Timeouts and limits of the link.
#[derive(Clone, Debug)]
pub struct LinkSettings {
    pub limits: AppendLimits,
    pub transport: Transport,
    /// How long a shutdown waits for a lost quorum.
    pub shutdown_patience: Duration,
}

impl LinkSettings {
    /// Returns what the server's settings say.
    ///
    /// # Errors
    /// The files for TLS cannot be used.
    pub fn current() -> Result<LinkSettings, TlsError> {
        Ok(LinkSettings {
            limits: AppendLimits::DEFAULT,
            transport: crate::settings::transport()?,
            shutdown_patience: crate::settings::shutdown_timeout(),
        })
    }

    /// Returns the directory's last attachment, and how to reach that volume.
    ///
    /// # Errors
    /// The directory is not attached, or the files for TLS cannot be used.
    pub(super) fn attached_volume() -> anyhow::Result<(Attachment, ClientConfig)> {
        let attached = pgdata::load_attachment(&server::data_directory())?
            .context("this directory is not attached to a volume")?;
        let config = ClientConfig {
            nodes: crate::settings::nodes(),
            volume: Some(attached.volume),
            transport: crate::settings::transport()?,
        }
        .with_members(&attached.membership);
        Ok((attached, config))
    }
}
