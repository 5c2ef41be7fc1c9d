//! The certificate files of one side of a connection, and their content.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig, version};

use crate::Certificate;

/// ALPN name of HTTP/2, which gRPC uses.
pub(crate) const HTTP2: &[u8] = b"h2";

/// The reason that TLS files cannot be used.
#[derive(Debug, Clone, thiserror::Error, PartialEq, Eq)]
pub enum TlsError {
    #[error("TLS needs an authority, a certificate and a key; not given: {}", .missing.join(", "))]
    Incomplete { missing: Vec<&'static str> },
    #[error("could not load the {what} from {}: {reason}", .path.display())]
    File {
        what: &'static str,
        path: PathBuf,
        reason: String,
    },
    #[error("could not use the certificate in {} with the key in {}: {reason}", .certificate.display(), .key.display())]
    Pair {
        certificate: PathBuf,
        key: PathBuf,
        reason: String,
    },
}

/// The PEM files of one side of a connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsFiles {
    /// Certificates of the authorities that may issue the other side's certificate.
    pub authority: PathBuf,
    /// This side's certificate, with any intermediate certificates up to the authority.
    pub certificate: PathBuf,
    pub key: PathBuf,
}

impl TlsFiles {
    /// Builds the files from three settings: all of them, or none for connections in the clear.
    ///
    /// # Errors
    /// Only some of them are set.
    pub fn from_settings(
        authority: Option<PathBuf>,
        certificate: Option<PathBuf>,
        key: Option<PathBuf>,
    ) -> Result<Option<TlsFiles>, TlsError> {
        match (authority, certificate, key) {
            (None, None, None) => Ok(None),
            (Some(authority), Some(certificate), Some(key)) => Ok(Some(TlsFiles {
                authority,
                certificate,
                key,
            })),
            (authority, certificate, key) => {
                let settings = [
                    ("authority", authority.is_none()),
                    ("certificate", certificate.is_none()),
                    ("key", key.is_none()),
                ];
                let missing = settings.into_iter().filter(|(_, is_missing)| *is_missing);
                Err(TlsError::Incomplete {
                    missing: missing.map(|(name, _)| name).collect(),
                })
            }
        }
    }

    /// Returns a stamp that changes when a file is replaced or modified.
    pub(crate) fn stamp(&self) -> Stamp {
        [&self.authority, &self.certificate, &self.key].map(|path| file_stamp(path))
    }

    pub(crate) fn read(&self) -> Result<Loaded, TlsError> {
        let mut roots = RootCertStore::empty();
        let authorities = certificates("authority", &self.authority)?;
        for certificate in &authorities {
            let added = roots.add(certificate.clone());
            added.map_err(|error| file_error("authority", &self.authority, error))?;
        }
        let roots = Arc::new(roots);
        let chain = certificates("certificate", &self.certificate)?;
        let dates = Dates::of(&chain, &authorities);
        let key = private_key(&self.key)?;
        let mismatch = |error: rustls::Error| TlsError::Pair {
            certificate: self.certificate.clone(),
            key: self.key.clone(),
            reason: error.to_string(),
        };
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
            .build()
            .map_err(|error| file_error("authority", &self.authority, error))?;
        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&version::TLS13])
            .map_err(mismatch)?
            .with_client_cert_verifier(clients)
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(mismatch)?;
        server.alpn_protocols = vec![HTTP2.to_vec()];
        // Disable session resumption, so that each connection is checked against the current files.
        server.send_tls13_tickets = 0;
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&version::TLS13])
            .map_err(mismatch)?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, key)
            .map_err(mismatch)?;
        Ok(Loaded {
            server: Arc::new(server),
            client: Arc::new(client),
            dates,
        })
    }
}

/// Inode and modification time of a file; `None` for a missing one.
pub(crate) type FileStamp = Option<(u64, SystemTime)>;
pub(crate) type Stamp = [FileStamp; 3];

pub(crate) fn file_stamp(path: &Path) -> FileStamp {
    let file = std::fs::metadata(path).ok()?;
    Some((file.ino(), file.modified().ok()?))
}

/// TLS configurations made from the files.
pub(crate) struct Loaded {
    pub server: Arc<ServerConfig>,
    pub client: Arc<ClientConfig>,
    pub dates: Dates,
}

/// When certificates expire, in seconds since 1970. `None` if they cannot be parsed.
pub(crate) struct Dates {
    /// The earliest of the chain.
    pub certificate: Option<i64>,
    pub authority: Option<i64>,
}

impl Dates {
    fn of(chain: &[CertificateDer<'_>], authorities: &[CertificateDer<'_>]) -> Dates {
        let [chain, authorities] = [chain, authorities]
            .map(|all| Vec::from_iter(all.iter().filter_map(|der| Certificate::parse(der))));
        // A bundle may have authorities that are not used here. They count only if none has issued the chain.
        let authority = authorities.iter().min_by_key(|authority| {
            (
                chain.iter().all(|own| own.issuer != authority.subject),
                authority.expires_at,
            )
        });
        Dates {
            certificate: chain.iter().map(|own| own.expires_at).min(),
            authority: authority.map(|authority| authority.expires_at),
        }
    }
}

fn read_pem(what: &'static str, path: &Path) -> Result<Vec<u8>, TlsError> {
    let content = match input::read_text(path) {
        // The comments around the sections may be in any encoding.
        Err(error) if error.kind() == ErrorKind::InvalidData => std::fs::read(path),
        text => text.map(String::into_bytes),
    };
    content.map_err(|error| file_error(what, path, error))
}

pub(crate) fn certificates(
    what: &'static str,
    path: &Path,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let certificates: Vec<_> = CertificateDer::pem_slice_iter(&read_pem(what, path)?)
        .collect::<Result<_, _>>()
        .map_err(|error| file_error(what, path, error))?;
    if certificates.is_empty() {
        return Err(file_error(what, path, "no PEM certificate found"));
    }
    Ok(certificates)
}

pub(crate) fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(&read_pem("key", path)?).map_err(|error| file_error("key", path, error))
}

fn file_error(what: &'static str, path: &Path, reason: impl std::fmt::Display) -> TlsError {
    TlsError::File {
        what,
        path: path.to_owned(),
        reason: reason.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_settings_are_refused_by_name() {
        let file = || Some(PathBuf::from("f"));
        assert_eq!(TlsFiles::from_settings(None, None, None), Ok(None));
        assert!(matches!(
            TlsFiles::from_settings(file(), file(), file()),
            Ok(Some(_))
        ));
        let error = TlsFiles::from_settings(file(), None, None).unwrap_err();
        assert_eq!(
            error.to_string(),
            "TLS needs an authority, a certificate and a key; not given: certificate, key"
        );
    }
}
