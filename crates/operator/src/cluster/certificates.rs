//! Derives the Secrets of nodes, gateways and administrators from the keys. Certificates are renewed after a third of their life.
//!
//! A certificate and its key share a file, so that they are replaced together. Gateways get theirs with the routes.

use std::path::PathBuf;

use anyhow::{Context, Result};
use client::{ClientConfig, Transport};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::PostParams;
use kube::{Api, ResourceExt};
use operations::authority::{Subject, sign_certificate};
use ring::digest::{SHA256, digest};
use tls::{Tls, TlsFiles};

use super::Options;
use super::keys::{ARCHIVE_KEY, AUTHORITY_DIR, KEYS_DIR};
use super::objects::{ADMIN_SECRET, Entries, GATEWAY_SECRET, NODE_SECRET, pod_name, secret};

/// Annotations of the nodes' Secret: seconds since 1970, and a digest of its content and of all that it was made from.
const ISSUED_AT: &str = "pg-quorum.internal/issued-at";
const DIGEST: &str = "pg-quorum.internal/digest";

pub struct Certificates {
    pub options: Options,
    pub keys: Entries,
    /// Has the unpacked keys, and the operator's own certificates.
    pub directory: PathBuf,
    pub own_issued_at: Option<i64>,
}

impl Certificates {
    pub fn api_file(&self) -> PathBuf {
        self.directory.join("api.pem")
    }

    fn observer_file(&self) -> PathBuf {
        self.directory.join("observer.pem")
    }

    /// Returns a configuration that shows all volumes, and permits no writes.
    pub fn observer(&self) -> Result<ClientConfig> {
        let tls = Tls::load(TlsFiles {
            authority: self.directory.join(AUTHORITY_DIR).join("ca.pem"),
            certificate: self.observer_file(),
            key: self.observer_file(),
        })?;
        Ok(ClientConfig {
            nodes: self.options.nodes.clone(),
            volume: None,
            transport: Transport {
                tls: Some(tls),
                ..Transport::default()
            },
        })
    }

    /// Issues the operator's own certificates, if that is due.
    pub fn renew_own(&mut self) -> Result<()> {
        if self.is_young(self.own_issued_at) {
            return Ok(());
        }
        // The other two are for `kubectl port-forward`.
        let hosts = &[self.options.api_host.as_str(), "localhost", "127.0.0.1"].map(str::to_owned);
        pgdata::write_atomically(
            &self.api_file(),
            &self.sign(KEYS_DIR, "operator", Subject::Server { hosts })?,
        )?;
        let hosts = &["operator.invalid".to_owned()];
        pgdata::write_atomically(
            &self.observer_file(),
            &self.sign(AUTHORITY_DIR, "operator", Subject::Node { hosts })?,
        )?;
        self.own_issued_at = Some(now());
        Ok(())
    }

    /// Writes the Secrets that are missing, altered or due.
    pub async fn publish(&self, secrets: &Api<Secret>) -> Result<()> {
        let stored = secrets.get_opt(NODE_SECRET).await?;
        if !stored.as_ref().is_some_and(|stored| self.is_current(stored)) {
            store(secrets, stored, self.node_secret()?).await?;
        }
        for (name, token) in [(GATEWAY_SECRET, "gateway.token"), (ADMIN_SECRET, "admin.token")] {
            let wanted = secret(name, self.copy(KEYS_DIR, ["ca.pem", token]));
            let stored = secrets.get_opt(name).await?;
            if stored.as_ref().is_none_or(|stored| stored.data != wanted.data) {
                store(secrets, stored, wanted).await?;
            }
        }
        Ok(())
    }

    /// A pod may get the former IP address of another while DNS caches still have it. With a certificate for all nodes, a client
    /// would then stay connected to the wrong one.
    fn node_secret(&self) -> Result<Secret> {
        let mut entries = self.copy(AUTHORITY_DIR, ["ca.pem", "token.pub"]);
        entries.extend(
            self.keys
                .get(ARCHIVE_KEY)
                .map(|key| ("archive.key".to_owned(), key.clone())),
        );
        for address in &self.options.nodes {
            let (host, _) = address
                .rsplit_once(':')
                .with_context(|| format!("invalid node {address:?}: expected host:port"))?;
            let (name, hosts) = (pod_name(address), &[host.to_owned()]);
            entries.insert(
                format!("{name}.pem"),
                ByteString(self.sign(AUTHORITY_DIR, name, Subject::Node { hosts })?),
            );
        }
        let mut secret = secret(NODE_SECRET, entries);
        let annotations = [
            (ISSUED_AT.to_owned(), now().to_string()),
            (DIGEST.to_owned(), self.digest(&secret)),
        ];
        secret.annotations_mut().extend(annotations);
        Ok(secret)
    }

    fn is_current(&self, stored: &Secret) -> bool {
        let annotations = stored.annotations();
        annotations.get(DIGEST) == Some(&self.digest(stored))
            && self.is_young(annotations.get(ISSUED_AT).and_then(|at| at.parse().ok()))
    }

    fn is_young(&self, issued_at: Option<i64>) -> bool {
        issued_at.is_some_and(|at| now().abs_diff(at) < self.options.certificate_lifetime.as_secs() / 3)
    }

    fn digest(&self, secret: &Secret) -> String {
        let all = serde_json::json!([
            secret.data,
            self.keys,
            self.options.nodes,
            self.options.certificate_lifetime
        ]);
        hex::encode(digest(&SHA256, all.to_string().as_bytes()))
    }

    fn copy(&self, directory: &str, files: [&str; 2]) -> Entries {
        files
            .map(|file| (file.to_owned(), self.keys[&format!("{directory}.{file}")].clone()))
            .into()
    }

    fn sign(&self, authority: &str, name: &str, subject: Subject<'_>) -> Result<Vec<u8>> {
        let lifetime = self.options.certificate_lifetime.try_into()?;
        let issued = sign_certificate(&self.directory.join(authority), name, subject, lifetime)?;
        Ok((issued.certificate + &issued.key).into_bytes())
    }
}

pub(super) async fn store(secrets: &Api<Secret>, stored: Option<Secret>, wanted: Secret) -> Result<()> {
    let name = wanted.name_any();
    if let Some(mut stored) = stored {
        stored.annotations_mut().extend(wanted.annotations().clone());
        stored.data = wanted.data;
        secrets.replace(&name, &PostParams::default(), &stored).await?;
    } else {
        secrets.create(&PostParams::default(), &wanted).await?;
    }
    tracing::info!("wrote the Secret {name}");
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "certificates expire by the wall clock")]
fn now() -> i64 {
    time::OffsetDateTime::now_utc().unix_timestamp()
}
