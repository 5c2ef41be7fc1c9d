//! Keys, and the settings that never go to the volume. They are beside the data directory, so a base backup does not have them.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use client::{ClientConfig, Timeouts, Transport};
use pgdata::configuration::{COMPANION_ROLE, is_local_parameter, line};
use postgres_protocol::escape::escape_identifier;
use tls::{Tls, TlsFiles};
use token::TokenFile;

use super::access_rules::REPLICATION_ROLE;
use super::write;
use crate::messages::Spec;
use crate::protocol::Placement;

pub const LOCAL_CONF: &str = "compute.conf";
const AUTHORITY: &str = "nodes-ca.pem";
/// A certificate and its key share a file, so that one rename renews both.
const CLIENT_PAIR: &str = "client.pem";
const SERVER_PAIR: &str = "server.pem";
const TOKEN: &str = "volume.token";
const GATEWAY_KEY: &str = "gateway.key";
const PASSWORD: &str = "pgpass";
/// How long to repeat a request to the nodes. The supervisor repeats the whole start.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

/// Writes the files that have changed. A running server needs a reload afterwards.
pub fn write_local_files(spec: &Spec, placement: &Placement) -> Result<()> {
    let credentials = &spec.credentials;
    let joined = |pair: &api::KeyPair| format!("{}\n{}", pair.certificate, pair.key);
    write(SERVER_PAIR, &joined(&credentials.server))?;
    write(GATEWAY_KEY, &credentials.gateway_key)?;
    let password = credentials
        .replication_password
        .replace('\\', r"\\")
        .replace(':', r"\:");
    let lines = [REPLICATION_ROLE, COMPANION_ROLE].map(|role| format!("*:*:*:{role}:{password}\n"));
    write(PASSWORD, &lines.concat())?;
    if let Some(nodes) = &credentials.node_credentials {
        write(AUTHORITY, &nodes.authority)?;
        write(CLIENT_PAIR, &joined(&nodes.client))?;
    }
    if let Some(token) = &credentials.token {
        write(TOKEN, token)?;
    }
    write(LOCAL_CONF, &settings(spec, placement))
}

/// Returns the files for connections to the nodes, by their flags of `quorumctl`.
fn node_files(spec: &Spec) -> Vec<(&'static str, &'static str)> {
    let mut files = Vec::from_iter(spec.credentials.token.as_ref().map(|_| ("token", TOKEN)));
    if spec.credentials.node_credentials.is_some() {
        files.extend([
            ("tls-ca", AUTHORITY),
            ("tls-cert", CLIENT_PAIR),
            ("tls-key", CLIENT_PAIR),
        ]);
    }
    files
}

fn settings(spec: &Spec, placement: &Placement) -> String {
    let ignored_roles = Vec::from_iter(
        spec.policy
            .ignored_roles
            .iter()
            .map(|role| escape_identifier(role)),
    );
    // The extension puts in the writer's address. The one here is tried when that fails, and must lead nowhere.
    let login = format!("passfile=../{PASSWORD} sslmode=require gssencmode=disable");
    let conninfo = format!("host=/nonexistent user={REPLICATION_ROLE} {login}");
    let settings = [
        ("shared_preload_libraries", "pg_quorum"),
        ("cluster_name", &spec.name),
        ("listen_addresses", &placement.host),
        ("port", &placement.port.to_string()),
        ("unix_socket_directories", ".."),
        ("ssl", "on"),
        ("ssl_cert_file", &format!("../{SERVER_PAIR}")),
        ("ssl_key_file", &format!("../{SERVER_PAIR}")),
        ("primary_conninfo", &conninfo),
        ("restore_command", &restore_command(spec, &placement.quorumctl)),
        ("wal_retrieve_retry_interval", "1s"),
        ("pg_quorum.companion_login", "on"),
        ("pg_quorum.forward_conninfo", &login),
        ("pg_quorum.hibernate_cache", "on"),
        ("pg_quorum.nodes", &spec.credentials.nodes.join(",")),
        ("pg_quorum.volume", &spec.volume.to_string()),
        ("pg_quorum.failover_priority", &spec.failover_priority.to_string()),
        ("pg_quorum.gateway_key_file", &format!("../{GATEWAY_KEY}")),
        ("pg_quorum.ignored_roles", &ignored_roles.join(",")),
    ];
    let defaults = placement
        .parameters
        .iter()
        .filter(|(name, _)| is_local_parameter(name));
    let mut text = String::from_iter(defaults.map(|(name, value)| line(name, value)));
    text.extend(settings.map(|(name, value)| line(name, value)));
    for (flag, file) in node_files(spec) {
        text += &line(
            &format!("pg_quorum.{}_file", flag.replace('-', "_")),
            &format!("../{file}"),
        );
    }
    text
}

fn restore_command(spec: &Spec, quorumctl: &Path) -> String {
    let word = |text: &str| format!("'{}'", text.replace('\'', r"'\''").replace('%', "%%"));
    let flags = Vec::from_iter(
        node_files(spec)
            .iter()
            .map(|(flag, file)| format!("--{flag} ../{file}")),
    );
    format!(
        "{} --nodes {} --volume {} {} wal fetch %f \"%p\"",
        word(&quorumctl.to_string_lossy()),
        word(&spec.credentials.nodes.join(",")),
        spec.volume,
        flags.join(" "),
    )
}

/// Returns the agent's own way to the nodes.
pub fn client_config(spec: &Spec) -> Result<ClientConfig> {
    let credentials = &spec.credentials;
    let files = credentials.node_credentials.as_ref().map(|_| TlsFiles {
        authority: AUTHORITY.into(),
        certificate: CLIENT_PAIR.into(),
        key: CLIENT_PAIR.into(),
    });
    Ok(ClientConfig {
        nodes: credentials.nodes.clone(),
        volume: Some(spec.volume),
        transport: Transport {
            timeouts: Timeouts {
                quorum: QUORUM_TIMEOUT,
                ..Timeouts::default()
            },
            tls: files.map(Tls::load).transpose()?,
            token: credentials.token.as_ref().map(|_| TokenFile::new(TOKEN.into())),
        },
    })
}
