//! The link's part of the server's settings.

use std::time::Duration;

use client::{AppendLimits, Transport};
use tls::TlsError;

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
}
