//! Compares a request with the files that it would replace. Without `--replace`, a program that works with the old files works
//! with the new ones.

use std::fs;
use std::path::Path;

use anyhow::{Result, anyhow, bail, ensure};
use client::Transport;
use operations::volume_tokens;
use tls::{Certificate, Expiry, is_valid_host};
use token::{Role, TokenFile};
use types::VolumeId;

use super::{CertificateOptions, TokenOptions};

const REMEDY: &str = "choose another --name, or overwrite it with --replace";

/// Returns the volume and the role of the token to issue.
pub fn token_rights(options: &TokenOptions, volume: Option<VolumeId>) -> Result<(VolumeId, Role)> {
    let (path, role) = (
        options.dir.join(format!("{}.token", options.name)),
        options.role.map(Role::from),
    );
    let volume = volume.or(volume_tokens::volume_of(&options.name));
    if options.replace || !path.exists() {
        let role = role.unwrap_or(Role::Compute);
        ensure!(
            volume.is_some() || role == Role::Compute,
            "a {role} cannot create a volume: name one with --volume"
        );
        return Ok((volume.unwrap_or_else(VolumeId::random), role));
    }
    let old = TokenFile::new(path.clone())
        .claims()
        .map_err(|error| anyhow!("{error}; {REMEDY} and --volume"))?;
    ensure!(
        volume.is_none_or(|volume| volume == old.volume) && role.is_none_or(|role| role == old.role),
        "{} is for a {} of volume {}; {REMEDY} and --volume",
        path.display(),
        old.role,
        old.volume
    );
    Ok((old.volume, old.role))
}

/// Returns the hosts of the node's certificate to issue.
pub fn node_hosts(options: &CertificateOptions, name: &str, given: &[String]) -> Result<Vec<String>> {
    let mut old_hosts = Vec::new();
    if let Some(old) = renewed(options, name)? {
        ensure!(
            old.is_for_servers,
            "{name}.pem is a compute's certificate; {REMEDY}"
        );
        old_hosts.extend(old.hosts.into_iter().filter(|host| is_valid_host(host)));
    }
    if given.is_empty() {
        ensure!(
            !old_hosts.is_empty(),
            "a new certificate for a node requires --host"
        );
        return Ok(old_hosts);
    }
    old_hosts.retain(|old| !given.iter().any(|host| host.eq_ignore_ascii_case(old)));
    ensure!(
        old_hosts.is_empty(),
        "{name}.pem is for {}, which --host leaves out; {REMEDY}",
        old_hosts.join(", ")
    );
    Ok(given.to_vec())
}

pub fn check_compute(options: &CertificateOptions, name: &str) -> Result<()> {
    let is_of_node = renewed(options, name)?.is_some_and(|old| old.is_for_servers);
    ensure!(
        !is_of_node,
        "{name}.pem is a storage node's certificate; {REMEDY}"
    );
    Ok(())
}

/// Returns the certificate that the new one must be able to stand in for.
fn renewed(options: &CertificateOptions, name: &str) -> Result<Option<Certificate>> {
    let [path, key] = ["pem", "key"].map(|extension| options.dir.join(format!("{name}.{extension}")));
    match Certificate::read_all(&path)
        .ok()
        .and_then(|chain| chain.into_iter().next())
    {
        Some(old) if old.is_authority => {
            bail!("{name}.pem is an authority's own certificate; choose another --name")
        }
        _ if options.replace => Ok(None),
        None if path.exists() => bail!("{name}.pem cannot be read as a certificate; {REMEDY}"),
        None if key.exists() => {
            bail!("{name}.key exists, and is not the key of a certificate here; {REMEDY}")
        }
        old => Ok(old),
    }
}

/// Returns the dates of all certificates and tokens in the directory, so that the renewal of one shows the others that are due.
pub fn expiries(dir: &Path) -> impl Iterator<Item = Expiry> {
    let paths = fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    paths.filter_map(|path| match path.extension()?.to_str()? {
        "token" => token_expiry(&path),
        "pem" => Some(Expiry {
            credential: format!("the certificate in {}", path.display()),
            at: Certificate::read_all(&path)
                .ok()?
                .iter()
                .map(|it| it.expires_at)
                .min()?,
        }),
        _ => None,
    })
}

pub fn token_expiry(path: &Path) -> Option<Expiry> {
    let token = Some(TokenFile::new(path.to_owned()));
    Transport {
        token,
        ..Transport::default()
    }
    .expiries()
    .pop()
}
