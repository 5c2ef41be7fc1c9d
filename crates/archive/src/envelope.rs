//! The protection of an object's content. It covers the name, so that one object cannot pass for another.
//!
//! ```text
//! with a key      AES-256-GCM of the content | tag (16 bytes) | random nonce (12 bytes)
//! without one     content | CRC-32C as a line of text (12 bytes)
//! ```
//! Without a key, WAL is stored as it is: zstd has a checksum, and every WAL page has its position.

use std::fmt;
use std::path::Path;

use bytes::Bytes;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, MAX_TAG_LEN, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use ring::rand::SystemRandom;

use crate::{ArchiveError, Result};

const CHECKSUM_BYTES: usize = 12;
/// The most that an envelope adds.
pub(crate) const MAX_OVERHEAD_BYTES: usize = MAX_TAG_LEN + NONCE_LEN;

/// The operator's key, from which that of each object is derived.
#[derive(Clone)]
pub struct ArchiveKey(hmac::Key);

impl fmt::Debug for ArchiveKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.fingerprint())
    }
}

impl ArchiveKey {
    pub fn new(secret: &[u8; 32]) -> ArchiveKey {
        ArchiveKey(hmac::Key::new(hmac::HMAC_SHA256, secret))
    }

    /// Returns the content of a new key's file.
    #[doc(hidden)]
    pub fn generate() -> std::io::Result<String> {
        let random = ring::rand::generate::<[u8; 32]>(&SystemRandom::new());
        let random = random.map_err(|_| std::io::Error::other("the system provides no random bytes"))?;
        Ok(random.expose().map(|byte| format!("{byte:02x}")).concat())
    }

    pub(crate) fn read(path: &Path) -> Result<ArchiveKey> {
        let invalid = |problem: &str| {
            ArchiveError::Settings(format!("could not read the key {}: {problem}", path.display()))
        };
        let text = input::read_text(path).map_err(|error| invalid(&error.to_string()))?;
        let digits: Option<Vec<u32>> = text.trim().chars().map(|digit| digit.to_digit(16)).collect();
        let digits = digits
            .filter(|digits| digits.len() == 64)
            .ok_or_else(|| invalid("expected 64 hexadecimal digits"))?;
        Ok(ArchiveKey::new(&std::array::from_fn(|at| {
            (digits[2 * at] << 4 | digits[2 * at + 1]) as u8
        })))
    }

    /// Returns a public name for the key. No object has the name that it is derived from.
    pub(crate) fn fingerprint(&self) -> String {
        let tag = hmac::sign(&self.0, b"fingerprint");
        format!(
            "{:016x}",
            u64::from_be_bytes(std::array::from_fn(|at| tag.as_ref()[at]))
        )
    }

    fn of_object(&self, name: &str) -> LessSafeKey {
        let derived = hmac::sign(&self.0, name.as_bytes());
        LessSafeKey::new(
            UnboundKey::new(&AES_256_GCM, derived.as_ref()).expect("SHA-256 has the size of the key"),
        )
    }
}

fn checksum(name: &str, content: &[u8]) -> String {
    format!(
        "\n{:>10}\n",
        crc32c::crc32c_append(crc32c::crc32c(name.as_bytes()), content)
    )
}

/// Returns how many bytes the envelope adds to anything but WAL.
pub(crate) fn overhead_bytes(key: Option<&ArchiveKey>) -> u64 {
    key.map_or(CHECKSUM_BYTES, |_| MAX_OVERHEAD_BYTES) as u64
}

pub(crate) fn seal(key: Option<&ArchiveKey>, name: &str, mut content: Vec<u8>) -> Result<Bytes> {
    match key {
        Some(key) => {
            let failed = |_| std::io::Error::other("could not encrypt an object");
            let nonce: [u8; NONCE_LEN] = ring::rand::generate(&SystemRandom::new())
                .map_err(failed)?
                .expose();
            key.of_object(name)
                .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut content)
                .map_err(failed)?;
            content.extend(nonce);
        }
        None if name.ends_with(".zst") => {}
        None => content.extend(checksum(name, &content).into_bytes()),
    }
    Ok(content.into())
}

pub(crate) fn open(key: Option<&ArchiveKey>, name: &str, mut stored: Bytes) -> Result<Bytes> {
    let damaged = || ArchiveError::damaged(name, "its checksum is wrong");
    match key {
        Some(key) => {
            let mut content = Vec::from(stored);
            let (sealed, nonce) = content.split_last_chunk_mut().ok_or_else(damaged)?;
            let opened =
                key.of_object(name)
                    .open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), sealed);
            let length = opened.map_err(|_| damaged())?.len();
            content.truncate(length);
            Ok(content.into())
        }
        None if name.ends_with(".zst") => Ok(stored),
        None => {
            let content = stored.split_to(stored.len().saturating_sub(CHECKSUM_BYTES));
            (stored == checksum(name, &content))
                .then_some(content)
                .ok_or_else(damaged)
        }
    }
}
