//! TLS on both sides of the gateway.

use std::fs;
use std::io::Read;
use std::net::TcpStream;
use std::sync::Arc;

use pg_quorum_tests::service::{Service, flags};
use proxy_header::Answer;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection, StreamOwned};

use crate::gateway::assert_contains;
use crate::gateway::mock::Mock;
use crate::gateway::wire::{VERSION_3_0, Wire, startup};

pub fn self_signed(name: &str) -> api::KeyPair {
    let pair = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
    api::KeyPair {
        certificate: pair.cert.pem(),
        key: pair.signing_key.serialize_pem(),
    }
}

/// Writes a new certificate and its key for the account of gateways and servers, and returns both paths.
pub fn write_certificate(service: &Service) -> [String; 2] {
    let pair = self_signed("localhost");
    let directory = service.directory().join("own");
    service.supervisor.account.create_dir(&directory).unwrap();
    [("own.pem", pair.certificate), ("own.key", pair.key)].map(|(name, content)| {
        pgdata::write_atomically(&directory.join(name), content.as_bytes()).unwrap();
        directory.join(name).display().to_string()
    })
}

/// Begins TLS without asking for it.
pub fn direct_tls(
    socket: TcpStream,
    authority: &str,
    protocols: &[&str],
) -> Wire<StreamOwned<ClientConnection, TcpStream>> {
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_slice(authority.as_bytes()).unwrap())
        .unwrap();
    let mut config = ClientConfig::builder_with_provider(default_provider().into())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
    let session = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap());
    Wire(StreamOwned::new(session.unwrap(), socket))
}

#[test]
fn a_compute_needs_the_certificate_of_its_own_volume() {
    let mock = Mock::start();
    let routes = mock.state.lock().routes.clone();
    let name = format!("{}.compute.invalid", routes.routes[0].volume);
    let [good, untrusted, foreign] = [&name, &name, "other.compute.invalid"].map(self_signed);
    mock.state.lock().routes.compute_authority = good.certificate.clone() + &foreign.certificate;
    let gateway = mock.gateway(&[]);
    let connect = |protocols| {
        direct_tls(
            Wire::connect(gateway.port).0,
            &routes.certificate.certificate,
            protocols,
        )
    };
    connect(&[]).assert_error("08P01", "ALPN");

    let mut client = connect(&["postgresql"]);
    client.send(&startup(VERSION_3_0, "app.shop"));
    let gets_startup = |pair: api::KeyPair| {
        let mut server = mock.answer_header(Answer::Accepted);
        server.read_body();
        server.send(b"S");
        let chain = vec![CertificateDer::from_pem_slice(pair.certificate.as_bytes()).unwrap()];
        let config = ServerConfig::builder_with_provider(default_provider().into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(chain, PrivateKeyDer::from_pem_slice(pair.key.as_bytes()).unwrap());
        let session = ServerConnection::new(config.unwrap().into()).unwrap();
        StreamOwned::new(session, server.0)
            .read_exact(&mut [0; 8])
            .is_ok()
    };
    assert_eq!([untrusted, foreign, good].map(gets_startup), [false, false, true]);
}

pub fn scram_works_in_every_mode(service: &Service, uri: &str) {
    let authority = service.supervisor.keys().join("ca.pem");
    let has_tls = |options: &str| {
        let uri = format!("{uri}&sslrootcert={}&{options}", authority.display());
        service.psql(&uri, "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()") == "t"
    };
    assert!(!has_tls("sslmode=disable") && !has_tls("sslmode=allow"));
    for mode in ["prefer", "require", "verify-ca", "verify-full"] {
        for binding in ["disable", "prefer", "require"] {
            assert!(has_tls(&format!("sslmode={mode}&channel_binding={binding}")));
        }
    }
    assert!(has_tls(
        "ssl_max_protocol_version=TLSv1.2&channel_binding=require"
    ));
    let old = format!("{uri}&ssl_max_protocol_version=TLSv1.2");
    assert_contains(&service.psql(&old, "\\conninfo"), "CHACHA20");
    let refused = service
        .try_psql(&format!("{uri}&password=wrong"), "")
        .unwrap_err();
    assert_contains(&refused, "password authentication failed for user \"app\"");
}

pub fn channel_binding_follows_a_renewed_certificate(service: &mut Service, uri: &str) {
    let [certificate, key] = write_certificate(service);
    service.options.gateway_flags = flags(&["--tls-cert", &certificate, "--tls-key", &key]);
    service.kill_gateway(0);
    service.start_gateway(0);
    let uri = format!("{uri}&sslmode=verify-full&sslrootcert={certificate}&channel_binding=require");
    assert_eq!(service.psql(&uri, "SELECT 1"), "1");
    write_certificate(service);
    assert_eq!(service.psql(&uri, "SELECT 2"), "2");
    fs::write(key, "half written").unwrap();
    assert_eq!(service.psql(&uri, "SELECT 3"), "3");
    service.options.gateway_flags.clear();
}
