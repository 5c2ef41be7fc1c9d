//! The certificates of one side of a connection, read again when their files change.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::{ClientConfig, ServerConfig};

use crate::files::{Loaded, Stamp};
use crate::{Expiry, TlsError, TlsFiles};

/// One side's certificates. Clones share them.
#[derive(Clone)]
pub struct Tls(Arc<Shared>);

struct Shared {
    files: TlsFiles,
    current: Mutex<Current>,
}

struct Current {
    loaded: Loaded,
    /// The files' stamp at the last check, whether or not they could be used.
    stamp: Stamp,
}

impl Tls {
    /// Loads the certificates.
    ///
    /// # Errors
    /// A file cannot be read or used, or the key belongs to another certificate.
    pub fn load(files: TlsFiles) -> Result<Tls, TlsError> {
        // Taken before the content is read, so that the next check notices a change in between.
        let stamp = files.stamp();
        let loaded = files.read()?;
        Ok(Tls(Arc::new(Shared {
            files,
            current: Mutex::new(Current { loaded, stamp }),
        })))
    }

    /// Returns when the certificate for new connections expires, in seconds since 1970.
    pub fn certificate_expires_at(&self) -> Option<i64> {
        self.with_current(|loaded| loaded.dates.certificate)
    }

    /// Returns when the authority's certificate expires, in seconds since 1970.
    pub fn authority_expires_at(&self) -> Option<i64> {
        self.with_current(|loaded| loaded.dates.authority)
    }

    /// Returns both dates, named by their files.
    pub fn expiries(&self) -> Vec<Expiry> {
        let files = &self.0.files;
        let dates = [
            ("certificate", &files.certificate, self.certificate_expires_at()),
            ("authority", &files.authority, self.authority_expires_at()),
        ];
        let expiries = dates.into_iter().filter_map(|(kind, path, at)| {
            Some(Expiry {
                credential: format!("the {kind} in {}", path.display()),
                at: at?,
            })
        });
        expiries.collect()
    }

    /// Whether the certificate is a storage node's.
    #[doc(hidden)]
    pub fn is_of_a_node(&self) -> bool {
        let chain = crate::Certificate::read_all(&self.0.files.certificate).unwrap_or_default();
        chain
            .first()
            .is_some_and(|certificate| certificate.is_for_servers)
    }

    pub(crate) fn server(&self) -> Arc<ServerConfig> {
        self.with_current(|loaded| loaded.server.clone())
    }

    pub(crate) fn client(&self) -> Arc<ClientConfig> {
        self.with_current(|loaded| loaded.client.clone())
    }

    /// Calls `take` with the current certificates. If changed files cannot be used, the previous certificates stay: one
    /// file may have been replaced while the next is about to be.
    fn with_current<T>(&self, take: impl FnOnce(&Loaded) -> T) -> T {
        let Shared { files, current } = &*self.0;
        let mut current = current.lock();
        let stamp = files.stamp();
        if stamp != current.stamp {
            current.stamp = stamp;
            match files.read() {
                Ok(loaded) => {
                    current.loaded = loaded;
                    tracing::info!("reloaded certificates from {}", files.certificate.display());
                }
                Err(error) => {
                    tracing::warn!(
                        "the certificates have changed but cannot be used, keeping the old ones: {error}"
                    );
                }
            }
        }
        take(&current.loaded)
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Tls").field(&self.0.files).finish()
    }
}
