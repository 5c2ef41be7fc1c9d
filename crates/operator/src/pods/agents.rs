//! Mutual TLS with agents, under the supervisor's authority. No compute has a client certificate of it, so none can give orders.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use agent::messages::Setup;
use agent::pod::launch::{AGENT_PORT, AUTHORITY_FILE, PAIR_FILE, SPEC_FILE};
use anyhow::Result;
use k8s_openapi::ByteString;
use operations::authority::{Issued, Subject, sign_certificate};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use types::VolumeId;

/// As long as the authority's, because an agent gets its other credentials renewed over these connections.
const CERTIFICATE_LIFETIME: time::Duration = time::Duration::days(3650);

pub type Connection = tokio_rustls::client::TlsStream<TcpStream>;

pub struct Agents {
    keys_dir: PathBuf,
    authority: Vec<u8>,
    connector: TlsConnector,
}

fn server_name(volume: VolumeId) -> String {
    format!("{volume}.agent.invalid")
}

impl Agents {
    pub fn new(keys_dir: &Path) -> Result<Agents> {
        let own = sign_certificate(keys_dir, "operator", Subject::Compute, CERTIFICATE_LIFETIME)?;
        let (authority, mut roots) = (std::fs::read(keys_dir.join("ca.pem"))?, RootCertStore::empty());
        for certificate in CertificateDer::pem_slice_iter(&authority) {
            roots.add(certificate?)?;
        }
        let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_root_certificates(roots)
            .with_client_auth_cert(
                vec![CertificateDer::from_pem_slice(own.certificate.as_bytes())?],
                PrivateKeyDer::from_pem_slice(own.key.as_bytes())?,
            )?;
        Ok(Agents {
            keys_dir: keys_dir.to_owned(),
            authority,
            connector: Arc::new(config).into(),
        })
    }

    /// Returns the content of the Secret with which a database's pods start.
    pub fn secret_files(&self, setup: &Setup) -> Result<BTreeMap<String, ByteString>> {
        let hosts = &[server_name(setup.spec.volume)];
        let Issued { certificate, key } = sign_certificate(
            &self.keys_dir,
            "agent",
            Subject::Server { hosts },
            CERTIFICATE_LIFETIME,
        )?;
        let files = [
            (SPEC_FILE, serde_json::to_vec(setup)?),
            (AUTHORITY_FILE, self.authority.clone()),
            (PAIR_FILE, format!("{certificate}\n{key}").into_bytes()),
        ];
        Ok(files
            .map(|(name, content)| (name.to_owned(), ByteString(content)))
            .into())
    }

    /// Fails if the address now belongs to anything but an agent of this volume.
    pub async fn connect(&self, address: IpAddr, volume: VolumeId) -> io::Result<Connection> {
        let stream = TcpStream::connect((address, AGENT_PORT)).await?;
        stream.set_nodelay(true)?;
        let name = ServerName::try_from(server_name(volume)).map_err(io::Error::other)?;
        self.connector.connect(name, stream).await
    }
}
