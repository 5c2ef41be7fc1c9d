//! Tokens for further volumes, which lie beside the user's token as `volume-<UUID>.token`.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use token::{Claims, Role, TokenFile};
use types::VolumeId;

use crate::authority::issue_token;

const PREFIX: &str = "volume-";

fn path(token: &Path, volume: VolumeId) -> PathBuf {
    token.with_file_name(format!("{PREFIX}{volume}.token"))
}

/// Returns the volume that a token with this base name must be for.
pub fn volume_of(name: &str) -> Option<VolumeId> {
    name.strip_prefix(PREFIX)?.parse().ok().map(VolumeId)
}

fn directory(token: &Path) -> PathBuf {
    token.with_file_name(".")
}

/// Returns the file for `volume` if there is one and `token` is for another volume. Otherwise returns `token`.
pub fn choose(token: PathBuf, volume: Option<VolumeId>) -> PathBuf {
    let other = volume.filter(|volume| {
        TokenFile::new(token.clone())
            .volume()
            .is_ok_and(|own| own != *volume)
    });
    other
        .map(|volume| path(&token, volume))
        .filter(|path| path.exists())
        .unwrap_or(token)
}

/// Returns all such files beside `token`.
pub fn all(token: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory(token)).into_iter().flatten().flatten();
    let tokens = entries.filter(|entry| {
        let name = entry.file_name();
        name.to_str()
            .and_then(|name| name.strip_prefix(PREFIX)?.strip_suffix(".token"))
            .is_some()
    });
    tokens
        .map(|entry| token.with_file_name(entry.file_name()))
        .collect()
}

/// Issues a token for a new volume, which expires with `token`.
///
/// # Errors
/// `token` is not in the directory of the authority, or the user may not use its key.
pub fn issue(token: &TokenFile) -> Result<TokenFile> {
    find_or_issue(token, VolumeId::random())
}

/// Returns the file for `volume` beside `token`, and issues it in the same way if there is none.
///
/// # Errors
/// As for [`issue`].
pub fn find_or_issue(token: &TokenFile, volume: VolumeId) -> Result<TokenFile> {
    let file = path(token.path(), volume);
    if file.exists() {
        return Ok(TokenFile::new(file));
    }
    let claims = Claims {
        volume,
        role: Role::Compute,
        ..token.claims()?
    };
    issue_token(&directory(token.path()), &format!("{PREFIX}{volume}"), &claims)?;
    Ok(TokenFile::new(file))
}

/// Issues a token with which the restore of `new` may read `original`.
///
/// # Errors
/// As for [`issue`].
pub fn issue_for_restore(token: &TokenFile, original: VolumeId, new: VolumeId) -> Result<TokenFile> {
    let claims = Claims {
        volume: original,
        role: Role::Reader,
        ..token.claims()?
    };
    issue_token(&directory(token.path()), &format!("restore-{new}"), &claims)?;
    Ok(TokenFile::new(
        token.path().with_file_name(format!("restore-{new}.token")),
    ))
}
