//! A server's answer to a probe, with which a gateway authenticates a pooled client.
//!
//! ```text
//!  nonce | sealed: version u32 | max_connections u32 | obstacle u8 | verifier
//! ```
//!
//! It is encrypted, because the probe has TLS only if the client has.

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use ring::rand::{SystemRandom, generate};

use crate::Key;

/// The reason why a login would fail although the password is right.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Obstacle {
    NoLogin = 1,
    NoDatabase,
    ClosedDatabase,
    NoPrivilege,
}

#[derive(Clone, PartialEq, Eq)]
pub struct ProbeAnswer {
    /// As in `server_version_num`.
    pub server_version: u32,
    pub max_connections: u32,
    pub obstacle: Option<Obstacle>,
    /// The role's entry in `pg_authid`. Empty if the role does not exist, or has no valid password.
    pub verifier: Vec<u8>,
}

impl ProbeAnswer {
    /// The type of the message that carries it. PostgreSQL has no such message.
    pub const MESSAGE: u8 = b'q';

    pub fn seal(&self, key: &Key) -> Vec<u8> {
        let nonce: [u8; NONCE_LEN] = generate(&SystemRandom::new())
            .expect("the system has random numbers")
            .expose();
        let mut bytes = [
            &self.server_version.to_be_bytes()[..],
            &self.max_connections.to_be_bytes(),
            &[self.obstacle.map_or(0, |it| it as u8)],
            &self.verifier,
        ]
        .concat();
        cipher(key)
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut bytes)
            .expect("the answer is short");
        [&nonce[..], &bytes].concat()
    }

    pub fn open(bytes: &[u8], key: &Key) -> Option<ProbeAnswer> {
        use Obstacle::{ClosedDatabase, NoDatabase, NoLogin, NoPrivilege};
        let (nonce, sealed) = bytes.split_first_chunk()?;
        let (nonce, mut sealed) = (Nonce::assume_unique_for_key(*nonce), sealed.to_vec());
        let plain = cipher(key).open_in_place(nonce, Aad::empty(), &mut sealed).ok()?;
        let (version, rest) = plain.split_first_chunk()?;
        let (max_connections, rest) = rest.split_first_chunk()?;
        let (obstacle, verifier) = rest.split_first()?;
        let mut known = [NoLogin, NoDatabase, ClosedDatabase, NoPrivilege].into_iter();
        Some(ProbeAnswer {
            server_version: u32::from_be_bytes(*version),
            max_connections: u32::from_be_bytes(*max_connections),
            obstacle: match obstacle {
                0 => None,
                _ => Some(known.find(|it| *it as u8 == *obstacle).unwrap_or(NoLogin)),
            },
            verifier: verifier.to_vec(),
        })
    }
}

impl Key {
    /// Returns a secret for another use. No header begins like `label`, so this is never a header's signature.
    #[doc(hidden)]
    pub fn derive(&self, label: &str, context: &[u8]) -> hmac::Tag {
        hmac::sign(&self.0, &[label.as_bytes(), b"\0", context].concat())
    }
}

fn cipher(key: &Key) -> LessSafeKey {
    let secret = key.derive("probe", &[]);
    LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, secret.as_ref()).expect("both have 32 bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_key_opens_an_answer() {
        let [key, other] = ["ab", "cd"].map(|digits| Key::parse(&digits.repeat(32)).unwrap());
        let answer = ProbeAnswer {
            server_version: 150_020,
            max_connections: 409,
            obstacle: Some(Obstacle::NoPrivilege),
            verifier: b"secret".to_vec(),
        };
        let sealed = answer.seal(&key);
        assert!(!sealed.windows(6).any(|bytes| bytes == b"secret"));
        assert!(ProbeAnswer::open(&sealed, &key) == Some(answer));
        assert!(ProbeAnswer::open(&sealed, &other).is_none());
        assert!((0..sealed.len()).all(|length| ProbeAnswer::open(&sealed[..length], &key).is_none()));
    }
}
