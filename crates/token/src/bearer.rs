//! The bearer's side: a token in a file.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pasetors::Public;
use pasetors::token::UntrustedToken;
use pasetors::version4::V4;
use types::VolumeId;

use crate::watched::Watched;
use crate::{Claims, FileError};

/// A file with a token, read again when it is replaced. Clones share it.
///
/// A missing file is not an error until the token is needed. Callers then try again, since the file may still appear.
#[derive(Clone)]
pub struct TokenFile(Arc<Watched<Token>>);

struct Token {
    text: Arc<str>,
    claims: Claims,
}

/// No usable token is available.
#[derive(Debug, Clone, thiserror::Error, PartialEq, Eq)]
#[error("the token cannot be used: {0}")]
pub struct TokenFileError(#[from] FileError);

impl TokenFile {
    pub fn new(path: PathBuf) -> TokenFile {
        TokenFile(Arc::new(Watched::new(path, parse)))
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Returns the token to send to a node.
    ///
    /// # Errors
    /// The file has never held a token.
    pub fn token(&self) -> Result<Arc<str>, TokenFileError> {
        Ok(self.0.get()?.text.clone())
    }

    /// Returns the token's content, without verifying it.
    ///
    /// # Errors
    /// The file has never held a token.
    pub fn claims(&self) -> Result<Claims, TokenFileError> {
        Ok(self.0.get()?.claims.clone())
    }

    /// Returns the volume that the token names. The token is not verified here: the nodes do that.
    ///
    /// # Errors
    /// The file has never held a token.
    pub fn volume(&self) -> Result<VolumeId, TokenFileError> {
        Ok(self.0.get()?.claims.volume)
    }
}

impl fmt::Debug for TokenFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TokenFile").field(&self.path()).finish()
    }
}

fn parse(text: &str) -> Result<Token, String> {
    let text = text.trim();
    let untrusted = UntrustedToken::<Public, V4>::try_from(text)
        .map_err(|error| format!("not a v4.public token: {error:?}"))?;
    let claims = serde_json::from_slice(untrusted.untrusted_payload())
        .map_err(|error| format!("unexpected content of the token: {error}"))?;
    Ok(Token {
        text: text.into(),
        claims,
    })
}
