//! A private certificate authority in a directory, and the certificates and tokens that it issues.
//!
//! ```text
//!   DIR/ca.pem, ca.key          the authority; the key is needed only to issue certificates
//!   DIR/node.pem, node.key      for servers and for clients: a storage node
//!   DIR/compute.pem, …          for clients only: a compute or quorumctl
//!   DIR/token.key, token.pub    the keys that sign and verify tokens; the nodes get token.pub
//!   DIR/compute.token           what its bearer may do to one volume
//! ```
//! Certificates have ECDSA keys over P-256. Private keys and tokens can be read only by their owner. A certificate's
//! purposes distinguish a node from a compute ([`tls::Peer`]).

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use time::{Duration, OffsetDateTime};
use tls::Certificate;
use token::{Claims, SigningKey, TokenError, TokenKeys};

/// How long the authority is valid.
const AUTHORITY_LIFETIME: Duration = Duration::days(3650);
/// How far the clocks of machines may differ.
const CLOCK_SKEW: Duration = Duration::hours(1);

/// A certificate or token cannot be created.
#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    #[error("{}: {source}", .path.display())]
    File {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("making a certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    #[error("making a token: {0}")]
    Token(String),
}

/// The holder of a certificate.
#[derive(Clone, Copy, Debug)]
pub enum Subject<'a> {
    /// A node that can be reached at these host names and IP addresses.
    Node { hosts: &'a [String] },
    /// A compute or a tool.
    Compute,
    /// A gateway or a PostgreSQL server, for its clients. The nodes' authority must not issue this, because it would pass for a node.
    Server { hosts: &'a [String] },
}

/// A new certificate and its key, as PEM.
pub struct Issued {
    pub certificate: String,
    pub key: String,
}

/// Returns the contents of a new authority's `ca.pem` and `ca.key`.
///
/// # Errors
/// The system provides no random bytes.
pub fn new_authority(name: &str) -> Result<Issued, PkiError> {
    let key = KeyPair::generate()?;
    let mut params = params(name, AUTHORITY_LIFETIME, &[])?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(Issued {
        certificate: params.self_signed(&key)?.pem(),
        key: key.serialize_pem(),
    })
}

/// Creates `ca.pem` and `ca.key`, `token.key` and `token.pub`, and the directory if there is none.
///
/// # Errors
/// The directory already has an authority, or cannot be written to.
pub fn init(dir: &Path) -> Result<(), PkiError> {
    let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
    made.map_err(|source| file_error(dir, source))?;
    for path in ["ca.key", "ca.pem", "token.key", "token.pub"].map(|name| dir.join(name)) {
        if path.exists() {
            let why = "it already exists; create a new authority in a new directory";
            return Err(file_error(
                &path,
                io::Error::new(io::ErrorKind::AlreadyExists, why),
            ));
        }
    }
    let Issued { certificate, key } = new_authority("pg_quorum authority")?;
    let pair = SigningKey::generate().map_err(PkiError::Token)?;
    let drafts = [
        Draft::write(dir.join("ca.key"), &key, 0o600)?,
        Draft::write(dir.join("ca.pem"), &certificate, 0o644)?,
        Draft::write(dir.join("token.key"), &line(&pair.secret), 0o600)?,
        Draft::write(dir.join("token.pub"), &line(&pair.public), 0o644)?,
    ];
    drafts.iter().try_for_each(Draft::create)
}

/// Creates `archive.key`, and returns its path. Returns `None` if it exists, because that may be the only copy of a key in use.
#[doc(hidden)]
pub fn create_archive_key(dir: &Path) -> Result<Option<PathBuf>, PkiError> {
    let path = dir.join("archive.key");
    if path.exists() {
        return Ok(None);
    }
    let key = archive::ArchiveKey::generate().map_err(|source| file_error(&path, source))?;
    Draft::write(path.clone(), &line(&key), 0o600)?
        .create()
        .map(|()| Some(path))
}

fn line(text: &str) -> String {
    format!("{text}\n")
}

/// Creates or replaces `NAME.token`. Running processes switch to the new token.
///
/// # Errors
/// The directory has no `token.key` that belongs to its `token.pub`, or cannot be written to.
pub fn issue_token(dir: &Path, name: &str, claims: &Claims) -> Result<(), PkiError> {
    Draft::write(
        dir.join(format!("{name}.token")),
        &line(&sign_token(dir, claims)?),
        0o600,
    )?
    .replace()
}

/// Returns a token without storing it.
///
/// # Errors
/// The directory has no `token.key` that belongs to its `token.pub`.
pub fn sign_token(dir: &Path, claims: &Claims) -> Result<String, PkiError> {
    let key = SigningKey::parse(&read(&dir.join("token.key"))?).map_err(PkiError::Token)?;
    let token = key.sign(claims).map_err(PkiError::Token)?;
    if let Ok(keys) = TokenKeys::load(dir.join("token.pub"))
        && keys.verify(&token, OffsetDateTime::UNIX_EPOCH) == Err(TokenError::NotSigned)
    {
        return Err(unusable(
            &dir.join("token.key"),
            "it does not belong to any key in token.pub",
        ));
    }
    Ok(token)
}

/// Creates or replaces `NAME.pem` and `NAME.key`. Running processes use the new files for new connections.
///
/// # Errors
/// The directory has no authority, or cannot be written to, or a host is invalid.
pub fn issue(dir: &Path, name: &str, subject: Subject<'_>, days: u32) -> Result<(), PkiError> {
    let file = |extension| dir.join(format!("{name}.{extension}"));
    if ["ca", "token"].iter().any(|own| name.eq_ignore_ascii_case(own)) {
        return Err(unusable(
            &file("key"),
            "this is the authority's own key; choose another name",
        ));
    }
    let Issued { certificate, key } = sign_certificate(dir, name, subject, Duration::days(days.into()))?;
    // Both are written first, so that a full disk does not leave a new key beside the old certificate.
    let drafts = [
        Draft::write(file("key"), &key, 0o600)?,
        Draft::write(file("pem"), &certificate, 0o644)?,
    ];
    drafts.iter().try_for_each(Draft::replace)
}

/// Returns a certificate without storing it.
///
/// # Errors
/// The directory has no authority, or a host is invalid.
pub fn sign_certificate(
    dir: &Path,
    name: &str,
    subject: Subject<'_>,
    lifetime: Duration,
) -> Result<Issued, PkiError> {
    let authority = issuer(dir)?;
    let client = ExtendedKeyUsagePurpose::ClientAuth;
    let (hosts, purposes) = match subject {
        Subject::Node { hosts } => (hosts, vec![ExtendedKeyUsagePurpose::ServerAuth, client]),
        Subject::Compute => (&[][..], vec![client]),
        Subject::Server { hosts } => (hosts, vec![ExtendedKeyUsagePurpose::ServerAuth]),
    };
    let mut params = params(name, lifetime, hosts)?;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = purposes;
    params.use_authority_key_identifier_extension = true;
    let key = KeyPair::generate()?;
    Ok(Issued {
        certificate: params.signed_by(&key, &authority)?.pem(),
        key: key.serialize_pem(),
    })
}

/// While an authority is being replaced, `ca.pem` has several certificates.
fn issuer(dir: &Path) -> Result<Issuer<'static, KeyPair>, PkiError> {
    let key = KeyPair::from_pem(&read(&dir.join("ca.key"))?)?;
    let all =
        Certificate::read_all(&dir.join("ca.pem")).map_err(|error| unusable(dir, &error.to_string()))?;
    match all
        .into_iter()
        .find(|authority| authority.public_key == key.public_key_raw())
    {
        Some(own) => Ok(Issuer::from_ca_cert_der(&own.der.into(), key)?),
        None => Err(unusable(
            &dir.join("ca.key"),
            "it does not belong to any certificate in ca.pem",
        )),
    }
}

#[expect(clippy::disallowed_methods, reason = "a certificate's dates")]
fn params(name: &str, lifetime: Duration, hosts: &[String]) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    let now = OffsetDateTime::now_utc();
    params.not_before = now - CLOCK_SKEW;
    params.not_after = now + lifetime;
    Ok(params)
}

/// A file under a temporary name, so that no process reads half of it.
struct Draft {
    temporary: PathBuf,
    path: PathBuf,
}

impl Draft {
    /// If `path` exists, the draft gets its owner and mode, so that the programs that use it can read the new file.
    fn write(path: PathBuf, text: &str, mode: u32) -> Result<Draft, PkiError> {
        let temporary = path.with_added_extension(format!("{}.new", uuid::Uuid::new_v4()));
        let draft = Draft { temporary, path };
        let write = || {
            let mut options = OpenOptions::new();
            let mut file = options
                .write(true)
                .create_new(true)
                .mode(mode)
                .open(&draft.temporary)?;
            if let Ok(old) = draft.path.metadata() {
                fchown(&file, Some(old.uid()), Some(old.gid()))?;
                file.set_permissions(old.permissions())?;
            }
            file.write_all(text.as_bytes())?;
            file.sync_all()
        };
        write().map_err(|source| file_error(&draft.path, source))?;
        Ok(draft)
    }

    /// Fails if the file exists.
    fn create(&self) -> Result<(), PkiError> {
        fs::hard_link(&self.temporary, &self.path).map_err(|source| file_error(&self.path, source))
    }

    fn replace(&self) -> Result<(), PkiError> {
        fs::rename(&self.temporary, &self.path).map_err(|source| file_error(&self.path, source))
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.temporary);
    }
}

fn unusable(path: &Path, why: &str) -> PkiError {
    file_error(path, io::Error::new(io::ErrorKind::InvalidInput, why))
}

fn read(path: &Path) -> Result<String, PkiError> {
    input::read_text(path).map_err(|source| file_error(path, source))
}

fn file_error(path: &Path, source: io::Error) -> PkiError {
    PkiError::File {
        path: path.to_owned(),
        source,
    }
}
