//! The TLS configurations towards clients and servers. As in PostgreSQL, no session is resumed.

use std::path::PathBuf;
use std::sync::{Arc, LazyLock};

use anyhow::{Result, ensure};
use proxy_header::MAX_CERTIFICATE_BYTES;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    ClientConfig, DigitallySignedStruct, NamedGroup, RootCertStore, ServerConfig, SignatureScheme,
    SupportedCipherSuite,
};
use tls::ServerCertificate;
use tokio_rustls::{TlsAcceptor, TlsConnector};

const ALPN: &[u8] = b"postgresql";

static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    let mut provider = ring::default_provider();
    // Before 18, PostgreSQL accepts only this curve by default. Offering another one first would cost a round trip.
    provider
        .kx_groups
        .sort_by_key(|group| group.name() != NamedGroup::secp256r1);
    // TLS 1.2 cannot renew its keys, so rustls closes a connection after 2^24 messages with AES-GCM. ChaCha20 has no such limit.
    provider.cipher_suites.sort_by_key(|suite| matches!(suite, SupportedCipherSuite::Tls12(suite) if suite.common.confidentiality_limit < u64::MAX));
    Arc::new(provider)
});

pub struct Encryption {
    own: Option<ServerCertificate>,
    /// A self-signed certificate for the time before the first routes. It lets clients read why they are refused.
    provisional: Arc<CertifiedKey>,
    /// For servers and gateways whose authority is not known. It protects as libpq's `sslmode=require` does.
    pub unverified: TlsConnector,
}

impl Encryption {
    /// Takes the files of the gateway's own certificate and key, if it has any.
    pub fn new(files: Option<(PathBuf, PathBuf)>) -> Result<Encryption> {
        let own = files
            .map(|(certificate, key)| ServerCertificate::load(certificate, key))
            .transpose()?;
        ensure!(
            own.iter()
                .all(|own| own.current().cert[0].len() <= MAX_CERTIFICATE_BYTES),
            "invalid --tls-cert: expected a certificate of at most {MAX_CERTIFICATE_BYTES} bytes"
        );
        Ok(Encryption {
            own,
            provisional: certified_key(&self_signed()?)?,
            unverified: connector(Arc::new(AnyCertificate))?,
        })
    }

    /// Returns an acceptor for one client, and the certificate that this client will see whatever is renewed meanwhile. `issued`
    /// is the supervisor's certificate for gateways.
    pub fn acceptor(&self, issued: Option<Arc<CertifiedKey>>) -> (TlsAcceptor, Vec<u8>) {
        let own = self.own.as_ref().map(ServerCertificate::current);
        let key = own.or(issued).unwrap_or_else(|| Arc::clone(&self.provisional));
        let certificate = key.cert[0].to_vec();
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&PROVIDER))
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
        config.alpn_protocols = vec![ALPN.to_vec()];
        config.ignore_client_order = true;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        (Arc::new(config).into(), certificate)
    }
}

pub fn self_signed() -> Result<api::KeyPair> {
    let pair = rcgen::generate_simple_self_signed(["gateway.invalid".to_owned()])?;
    Ok(api::KeyPair {
        certificate: pair.cert.pem(),
        key: pair.signing_key.serialize_pem(),
    })
}

pub fn certified_key(pair: &api::KeyPair) -> Result<Arc<CertifiedKey>> {
    let chain = CertificateDer::pem_slice_iter(pair.certificate.as_bytes()).collect::<Result<_, _>>()?;
    let key = PrivateKeyDer::from_pem_slice(pair.key.as_bytes())?;
    Ok(Arc::new(CertifiedKey::from_der(chain, key, &PROVIDER)?))
}

/// Returns a connector that accepts only certificates of this authority, which is PEM.
pub fn verifying_connector(authority: &str) -> Result<TlsConnector> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(authority.as_bytes()) {
        roots.add(certificate?)?;
    }
    connector(WebPkiServerVerifier::builder_with_provider(roots.into(), Arc::clone(&PROVIDER)).build()?)
}

fn connector(verifier: Arc<dyn ServerCertVerifier>) -> Result<TlsConnector> {
    let mut config = ClientConfig::builder_with_provider(Arc::clone(&PROVIDER))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    config.enable_sni = false;
    Ok(Arc::new(config).into())
}

/// Checks no signature either: one by an unknown key proves nothing, and rustls cannot parse X.509 version 1, which PostgreSQL accepts.
#[derive(Debug)]
struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        PROVIDER.signature_verification_algorithms.supported_schemes()
    }
}
