//! The directory of keys.
//!
//! ```text
//! secret                        passwords and the keys of headers are derived from it
//! ca.pem, ca.key                the authority of gateways and computes, which the nodes do not trust
//! admin.token, gateway.token    for the API; a missing one is created again
//! api-tokens.json               the digests of the API's other tokens, if there are any
//! strict-defaults               an empty file, which keys of releases up to 0.2.0 lack
//! ```
//! The data directory and each database's record have the secret's fingerprint, so that other keys are noticed.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

use anyhow::{Context, Result, anyhow, ensure};
use operations::authority::new_authority;
use pgdata::write_durably;
use ring::hmac;
use ring::rand::{SecureRandom, SystemRandom};

pub const ADMIN_TOKEN: &str = "admin.token";
pub const GATEWAY_TOKEN: &str = "gateway.token";
pub const STRICT_DEFAULTS: &str = "strict-defaults";
const SECRET_BYTES: usize = 32;
const FINGERPRINT_DIGITS: usize = 16;

pub struct Secret(hmac::Key);

impl Secret {
    /// Reads the secret. Creates the keys unless the data directory has been used with others.
    pub fn open(directory: &Path, data_dir: &Path) -> Result<Secret> {
        let (path, note) = (directory.join("secret"), data_dir.join("keys.id"));
        let expected = read_if_present(&note)?;
        let refusal = |problem: &str| {
            let (path, note) = (path.display(), note.display());
            format!(
                "{path} {problem}: mount or restore the supervisor's keys, or correct --keys. If they are lost, remove {note}, and adopt each database again"
            )
        };
        ensure!(
            expected.is_none() || read_if_present(&path)?.is_some(),
            refusal("is missing")
        );
        create_private_dir(directory)?;
        let lock = File::open(directory)?;
        lock.lock()?;
        if !path.try_exists()? {
            write_durably(&directory.join(STRICT_DEFAULTS), &[])?;
        }
        create_random(&path)?;
        let secret = Secret::read(&path)?;
        let fingerprint = secret.fingerprint();
        ensure!(
            expected
                .as_ref()
                .is_none_or(|expected| expected.trim() == fingerprint),
            refusal("is not the secret that this data directory was used with")
        );
        create_random(&directory.join(ADMIN_TOKEN))?;
        create_random(&directory.join(GATEWAY_TOKEN))?;
        create_authority(directory)?;
        if expected.is_none() {
            write_durably(&note, format!("{fingerprint}\n").as_bytes())?;
        }
        Ok(secret)
    }

    fn read(path: &Path) -> Result<Secret> {
        let mut bytes = [0; SECRET_BYTES];
        hex::decode_to_slice(read(path)?.trim(), &mut bytes)
            .map_err(|_| anyhow!("{} is damaged: restore it from its backup", path.display()))?;
        Ok(Secret(hmac::Key::new(hmac::HMAC_SHA256, &bytes)))
    }

    /// Returns 64 hexadecimal digits that depend only on the secret and the purpose.
    pub fn derive(&self, purpose: &str) -> String {
        hex::encode(hmac::sign(&self.0, purpose.as_bytes()))
    }

    pub fn fingerprint(&self) -> String {
        self.derive("fingerprint")[..FINGERPRINT_DIGITS].to_owned()
    }
}

/// Durably creates a directory that only its owner may enter, unless it exists.
pub(crate) fn create_private_dir(path: &Path) -> Result<()> {
    let create = || {
        let path = std::path::absolute(path)?;
        let Some(parent) = path.parent().filter(|_| !path.is_dir()) else {
            return Ok(());
        };
        fs::create_dir_all(parent)?;
        DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
        File::open(parent)?.sync_all()
    };
    create().with_context(|| format!("cannot create {}", path.display()))
}

fn create_random(path: &Path) -> Result<()> {
    if !path.try_exists()? {
        let mut bytes = [0; SECRET_BYTES];
        SystemRandom::new()
            .fill(&mut bytes)
            .map_err(|_| anyhow!("the system provides no random bytes"))?;
        write_durably(path, format!("{}\n", hex::encode(bytes)).as_bytes())?;
    }
    Ok(())
}

fn create_authority(directory: &Path) -> Result<()> {
    let certificate = directory.join("ca.pem");
    if !certificate.try_exists()? {
        let authority = new_authority("pg_quorum databases")?;
        write_durably(&directory.join("ca.key"), authority.key.as_bytes())?;
        write_durably(&certificate, authority.certificate.as_bytes())?;
        fs::set_permissions(certificate, Permissions::from_mode(0o644))?;
    }
    Ok(())
}

pub fn read(path: &Path) -> Result<String> {
    read_if_present(path)?.with_context(|| format!("{} is missing", path.display()))
}

fn read_if_present(path: &Path) -> Result<Option<String>> {
    match input::read_text(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        text => text
            .map(Some)
            .with_context(|| format!("cannot read {}", path.display())),
    }
}
