//! The parts of a certificate that matter for its renewal.

use std::net::IpAddr;
use std::path::Path;

use rustls::pki_types::ServerName;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use crate::TlsError;
use crate::files::certificates;

/// A certificate's content. Its signature has not been verified.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Certificate {
    pub der: Vec<u8>,
    /// In seconds since 1970.
    pub expires_at: i64,
    pub is_authority: bool,
    pub is_for_servers: bool,
    /// The host names and IP addresses among its alternative names.
    pub hosts: Vec<String>,
    /// Without the algorithm.
    pub public_key: Vec<u8>,
    pub(crate) subject: Vec<u8>,
    pub(crate) issuer: Vec<u8>,
}

impl Certificate {
    /// Reads the certificates of a PEM file, without those that cannot be parsed.
    ///
    /// # Errors
    /// The file cannot be read, or has no certificate.
    pub fn read_all(path: &Path) -> Result<Vec<Certificate>, TlsError> {
        let all = certificates("certificate", path)?;
        Ok(all.iter().filter_map(|der| Certificate::parse(der)).collect())
    }

    pub(crate) fn parse(der: &[u8]) -> Option<Certificate> {
        let (_, parsed) = X509Certificate::from_der(der).ok()?;
        let names = parsed.subject_alternative_name().ok().flatten();
        Some(Certificate {
            der: der.to_vec(),
            expires_at: parsed.validity().not_after.timestamp(),
            is_authority: parsed.is_ca(),
            is_for_servers: matches!(parsed.extended_key_usage(), Ok(Some(usage)) if usage.value.server_auth),
            hosts: names
                .iter()
                .flat_map(|names| &names.value.general_names)
                .filter_map(host)
                .collect(),
            public_key: parsed.public_key().subject_public_key.data.to_vec(),
            subject: parsed.subject().as_raw().to_vec(),
            issuer: parsed.issuer().as_raw().to_vec(),
        })
    }
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            Some(
                v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
                    .ok()?
                    .to_string(),
            )
        }
        _ => None,
    }
}

/// Whether a certificate for this host name, wildcard or IP address can match any address.
pub fn is_valid_host(host: &str) -> bool {
    ServerName::try_from(host.strip_prefix("*.").unwrap_or(host)).is_ok()
}
