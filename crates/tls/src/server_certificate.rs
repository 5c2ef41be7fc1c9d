//! The certificate of a server whose clients have none.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use crate::TlsError;
use crate::files::{FileStamp, certificates, file_stamp, private_key};

/// A certificate chain and its key, read again when their files change.
#[derive(Debug)]
pub struct ServerCertificate {
    certificate: PathBuf,
    key: PathBuf,
    current: Mutex<Current>,
}

#[derive(Debug)]
struct Current {
    loaded: Arc<CertifiedKey>,
    /// The files' stamps at the last check, whether or not they could be used.
    stamps: [FileStamp; 2],
}

impl ServerCertificate {
    /// Loads two PEM files.
    ///
    /// # Errors
    /// A file cannot be read or used, or the key belongs to another certificate.
    pub fn load(certificate: PathBuf, key: PathBuf) -> Result<ServerCertificate, TlsError> {
        let stamps = [file_stamp(&certificate), file_stamp(&key)];
        let loaded = read(&certificate, &key)?;
        Ok(ServerCertificate {
            certificate,
            key,
            current: Mutex::new(Current { loaded, stamps }),
        })
    }

    /// Returns the last usable content of the files.
    pub fn current(&self) -> Arc<CertifiedKey> {
        let mut current = self.current.lock();
        let stamps = [file_stamp(&self.certificate), file_stamp(&self.key)];
        if stamps != current.stamps {
            current.stamps = stamps;
            match read(&self.certificate, &self.key) {
                Ok(loaded) => {
                    current.loaded = loaded;
                    tracing::info!("reloaded the certificate from {}", self.certificate.display());
                }
                Err(error) => tracing::warn!("keeping the old certificate: {error}"),
            }
        }
        Arc::clone(&current.loaded)
    }
}

impl ResolvesServerCert for ServerCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }
}

fn read(certificate: &Path, key: &Path) -> Result<Arc<CertifiedKey>, TlsError> {
    let chain = certificates("certificate", certificate)?;
    let pair = CertifiedKey::from_der(
        chain,
        private_key(key)?,
        &rustls::crypto::ring::default_provider(),
    );
    pair.map(Arc::new).map_err(|error| TlsError::Pair {
        certificate: certificate.to_owned(),
        key: key.to_owned(),
        reason: error.to_string(),
    })
}
