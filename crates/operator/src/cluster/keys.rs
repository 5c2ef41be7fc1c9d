//! Keeps both authorities and the supervisor's keys in one Secret, and unpacks them into the files that the supervisor reads.
//!
//! Keys are used only after the Secret has them. An entry is never overwritten.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Secret};
use kube::api::PostParams;
use kube::{Api, ResourceExt};
use supervisor::keys::{self, Keys};

use super::objects::{Entries, KEYS_SECRET, NODE_SECRET, USED_ANNOTATION, of_nodes, secret};

pub const AUTHORITY_DIR: &str = "nodes";
pub const KEYS_DIR: &str = "supervisor";
/// Entries are named `DIRECTORY.FILE`.
const IRREPLACEABLE: [&str; 7] = [
    "nodes.ca.pem",
    "nodes.ca.key",
    "nodes.token.pub",
    "nodes.token.key",
    "supervisor.ca.pem",
    "supervisor.ca.key",
    "supervisor.secret",
];
/// A missing one is created again.
const TOKENS: [&str; 2] = ["supervisor.admin.token", "supervisor.gateway.token"];
pub const ARCHIVE_KEY: &str = "nodes.archive.key";
/// The keys of releases up to 0.2.0 lack these, and never get them.
const OPTIONAL: [&str; 2] = ["supervisor.strict-defaults", ARCHIVE_KEY];

/// Returns the keys, which are created unless there are traces of earlier ones.
pub async fn load_or_create(
    secrets: &Api<Secret>,
    claims: &Api<PersistentVolumeClaim>,
    scratch: &Path,
) -> Result<Entries> {
    let Some(mut stored) = secrets.get_opt(KEYS_SECRET).await? else {
        if let Some(trace) = trace_of_keys(secrets, claims).await? {
            bail!(
                "the Secret {KEYS_SECRET} is missing, but {trace} was used with it: restore it from its backup, or see \"Lost keys\" in the manual for Kubernetes"
            );
        }
        let entries = generate(scratch)?;
        create(secrets, &entries).await?;
        tracing::info!("created the Secret {KEYS_SECRET}: back it up");
        return Ok(entries);
    };
    if complete(stored.data.get_or_insert_default(), scratch)? {
        secrets
            .replace(KEYS_SECRET, &PostParams::default(), &stored)
            .await?;
    }
    Ok(stored.data.unwrap_or_default())
}

/// Returns the Secret's present content. If it was deleted, the keys in use may be the last copy, and are stored again.
pub async fn load_or_restore(secrets: &Api<Secret>, in_use: &Entries) -> Result<Entries> {
    if let Some(stored) = secrets.get_opt(KEYS_SECRET).await? {
        return Ok(stored.data.unwrap_or_default());
    }
    create(secrets, in_use).await?;
    tracing::warn!("restored the Secret {KEYS_SECRET}, which was deleted");
    Ok(in_use.clone())
}

pub fn unpack(entries: &Entries, directory: &Path) -> Result<()> {
    for name in [AUTHORITY_DIR, KEYS_DIR] {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory.join(name))?;
    }
    let optional = OPTIONAL.into_iter().filter(|entry| entries.contains_key(*entry));
    for entry in IRREPLACEABLE.into_iter().chain(TOKENS).chain(optional) {
        pgdata::write_atomically(&path(directory, entry), &entries[entry].0)?;
    }
    Ok(())
}

fn path(directory: &Path, entry: &str) -> PathBuf {
    directory.join(entry.replacen('.', "/", 1))
}

async fn create(secrets: &Api<Secret>, entries: &Entries) -> Result<()> {
    secrets
        .create(&PostParams::default(), &secret(KEYS_SECRET, entries.clone()))
        .await?;
    Ok(())
}

async fn trace_of_keys(secrets: &Api<Secret>, claims: &Api<PersistentVolumeClaim>) -> Result<Option<String>> {
    let claims = claims.list(&of_nodes()).await?;
    if let Some(claim) = claims
        .iter()
        .find(|claim| claim.annotations().contains_key(USED_ANNOTATION))
    {
        return Ok(Some(format!("the claim {}", claim.name_any())));
    }
    Ok(secrets
        .get_opt(NODE_SECRET)
        .await?
        .map(|_| format!("the Secret {NODE_SECRET}")))
}

/// Adds missing tokens, and returns whether there were any.
fn complete(entries: &mut Entries, scratch: &Path) -> Result<bool> {
    if let Some(entry) = IRREPLACEABLE
        .into_iter()
        .find(|entry| !entries.contains_key(*entry))
    {
        bail!("the Secret {KEYS_SECRET} lacks {entry}: restore it from its backup");
    }
    if TOKENS.into_iter().all(|entry| entries.contains_key(entry)) {
        return Ok(false);
    }
    for (entry, content) in generate(scratch)? {
        if TOKENS.contains(&&*entry) {
            entries.entry(entry).or_insert(content);
        }
    }
    Ok(true)
}

/// Returns the keys that `quorumctl pki init` and a supervisor's first start create.
fn generate(scratch: &Path) -> Result<Entries> {
    let temporary =
        tempfile::tempdir_in(scratch).with_context(|| format!("cannot write to {}", scratch.display()))?;
    let directory = temporary.path();
    operations::authority::init(&directory.join(AUTHORITY_DIR))?;
    operations::authority::create_archive_key(&directory.join(AUTHORITY_DIR))?;
    Keys::open(keys::Options {
        directory: directory.join(KEYS_DIR),
        data_dir: directory.to_owned(),
        authority: Some(directory.join(AUTHORITY_DIR)),
        // These affect only credentials, which are dropped.
        nodes: Vec::new(),
        gateway_host: "localhost".to_owned(),
        token_lifetime: Duration::from_hours(1),
    })?;
    let read = |entry: &str| Ok((entry.to_owned(), ByteString(fs::read(path(directory, entry))?)));
    IRREPLACEABLE
        .into_iter()
        .chain(TOKENS)
        .chain(OPTIONAL)
        .map(read)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_token_is_replaced_and_a_missing_key_is_not() {
        let scratch = tempfile::tempdir().unwrap();
        let original = generate(scratch.path()).unwrap();
        let mut entries = original.clone();
        assert!(!complete(&mut entries, scratch.path()).unwrap());

        entries.remove("supervisor.admin.token");
        assert!(complete(&mut entries, scratch.path()).unwrap());
        let changed = Vec::from_iter(
            original
                .keys()
                .filter(|entry| entries[*entry] != original[*entry]),
        );
        assert_eq!(changed, ["supervisor.admin.token"]);

        entries.retain(|entry, _| !OPTIONAL.contains(&&**entry) && !TOKENS.contains(&&**entry));
        assert!(complete(&mut entries, scratch.path()).unwrap());
        assert_eq!(entries.len() + OPTIONAL.len(), original.len());

        entries.remove("supervisor.secret");
        let error = complete(&mut entries, scratch.path()).unwrap_err();
        assert!(error.to_string().contains("lacks supervisor.secret"), "{error}");
    }
}
