//! The link's part of the server's settings.

use std::time::Duration;

use client::{AppendLimits, Timeouts, Transport};
use tls::{Tls, TlsError};
use token::TokenFile;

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
        let tls = crate::settings::tls_files()?.map(Tls::load).transpose()?;
        Ok(LinkSettings {
            limits: AppendLimits::DEFAULT,
            transport: Transport {
                timeouts: Timeouts::default(),
                tls,
                token: crate::settings::token_file().map(TokenFile::new),
            },
            shutdown_patience: crate::settings::shutdown_timeout(),
        })
    }
}
