//! Both sides of SCRAM-SHA-256 (RFC 5802, and auth-scram.c 15.20), without a password and without channel binding. No I/O.
//!
//! A client's proof and the role's verifier together give the key with which the gateway can log in as that role. The libraries
//! for SCRAM need the password for that.

use base64::Engine;
use base64::prelude::BASE64_STANDARD as BASE64;
use ring::digest::{SHA256, digest};
use ring::hmac;
use ring::rand::{SystemRandom, generate};
use subtle::ConstantTimeEq;

pub const MECHANISM: &[u8] = b"SCRAM-SHA-256";
const SALT_BYTES: usize = 16;
const DEFAULT_ITERATIONS: u32 = 4096;

type Secret = [u8; 32];

/// A role's entry in `pg_authid`.
#[derive(Clone, PartialEq, Eq)]
pub struct Verifier {
    iterations: u32,
    /// In Base64.
    salt: String,
    stored_key: Secret,
    server_key: Secret,
}

/// As good as the password, until that is set again.
#[derive(Clone, PartialEq, Eq)]
pub struct Keys {
    client_key: Secret,
    server_key: Secret,
}

impl Verifier {
    pub fn parse(text: &[u8]) -> Option<Verifier> {
        let text = str::from_utf8(text.strip_prefix(MECHANISM)?).ok()?;
        let (parameters, keys) = text.strip_prefix('$')?.split_once('$')?;
        let ((iterations, salt), (stored_key, server_key)) =
            (parameters.split_once(':')?, keys.split_once(':')?);
        Some(Verifier {
            iterations: iterations.parse().ok()?,
            salt: salt.to_owned(),
            stored_key: decode(stored_key)?,
            server_key: decode(server_key)?,
        })
    }

    /// Returns one that accepts no password. With the same seed for a role, a client cannot tell whether that exists.
    pub fn mock(seed: &[u8]) -> Verifier {
        Verifier {
            iterations: DEFAULT_ITERATIONS,
            salt: BASE64.encode(&seed[..SALT_BYTES]),
            stored_key: random(),
            server_key: random(),
        }
    }
}

/// The server's side, after the client's first message.
pub struct Challenge {
    pub message: String,
    /// The beginning that the client's last message must have.
    expected: String,
    client_first: String,
    verifier: Verifier,
}

impl Challenge {
    pub fn new(verifier: Verifier, client_first: &str, own_nonce: &str) -> Option<Challenge> {
        let (binding, bare) = client_first.split_at_checked(3)?;
        let nonce = bare.strip_prefix("n=")?.split(',').nth(1)?.strip_prefix("r=")?;
        ["n,,", "y,,"].contains(&binding).then(|| Challenge {
            message: format!(
                "r={nonce}{own_nonce},s={},i={}",
                verifier.salt, verifier.iterations
            ),
            expected: format!("c={},r={nonce}{own_nonce},", BASE64.encode(binding)),
            client_first: bare.to_owned(),
            verifier,
        })
    }

    /// Returns the keys and the server's last message, if the client knows the password.
    pub fn verify(self, client_final: &str) -> Option<(Keys, String)> {
        let (without_proof, proof) = client_final.rsplit_once(",p=")?;
        let transcript = format!("{},{},{without_proof}", self.client_first, self.message);
        let Verifier {
            stored_key,
            server_key,
            ..
        } = self.verifier;
        let client_key = xor(decode(proof)?, sign(&stored_key, &transcript));
        let is_proven = bool::from(digest(&SHA256, &client_key).as_ref().ct_eq(&stored_key));
        (is_proven && client_final.starts_with(&self.expected)).then(|| {
            (
                Keys {
                    client_key,
                    server_key,
                },
                server_final(&server_key, &transcript),
            )
        })
    }
}

impl Keys {
    /// Returns the client's last message, and the one with which the server must answer. `client_first` lacks `n,,`.
    pub fn prove(&self, client_first: &str, challenge: &str) -> Option<(String, String)> {
        let (nonce, (_, own_nonce)) = (challenge.split(',').next()?, client_first.split_once(',')?);
        let without_proof = format!("c=biws,{}", Some(nonce).filter(|it| it.starts_with(own_nonce))?);
        let transcript = format!("{client_first},{challenge},{without_proof}");
        let proof = xor(
            self.client_key,
            sign(digest(&SHA256, &self.client_key).as_ref(), &transcript),
        );
        let message = format!("{without_proof},p={}", BASE64.encode(proof));
        Some((message, server_final(&self.server_key, &transcript)))
    }
}

pub fn nonce() -> String {
    BASE64.encode(&random()[..18])
}

fn random() -> Secret {
    generate(&SystemRandom::new())
        .expect("the system has random numbers")
        .expose()
}

fn server_final(server_key: &Secret, transcript: &str) -> String {
    format!("v={}", BASE64.encode(sign(server_key, transcript)))
}

fn sign(key: &[u8], text: &str) -> Secret {
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes());
    signature.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

fn xor(one: Secret, other: Secret) -> Secret {
    std::array::from_fn(|index| one[index] ^ other[index])
}

fn decode(text: &str) -> Option<Secret> {
    BASE64.decode(text).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    // The exchange in section 3 of RFC 7677.
    const FIRST: &str = "n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
    const NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    const LAST: &str = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
    const ANSWER: &str = "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=";
    const VERIFIER: &[u8] = b"SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==$\
        WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU=";

    fn challenge(first: &str, nonce: &str) -> Option<Challenge> {
        Challenge::new(Verifier::parse(VERIFIER).unwrap(), first, nonce)
    }

    #[test]
    fn a_clients_proof_gives_the_keys_to_repeat_it() {
        let challenge = challenge(FIRST, NONCE).unwrap();
        let message = challenge.message.clone();
        let (keys, answer) = challenge.verify(LAST).unwrap();
        assert_eq!(answer, ANSWER);
        assert_eq!(
            keys.prove(&FIRST[3..], &message),
            Some((LAST.into(), ANSWER.into()))
        );
        assert_eq!(keys.prove("n=user,r=other", &message), None);
    }

    #[test]
    fn a_replayed_or_changed_proof_is_refused() {
        let is_accepted =
            |first: &str, nonce, last: &str| challenge(first, nonce).and_then(|it| it.verify(last)).is_some();
        assert!(!is_accepted(FIRST, "other", LAST));
        assert!(!is_accepted(FIRST, NONCE, &LAST.replace("dHzb", "dHzc")));
        assert!(!is_accepted(&FIRST.replacen('n', "y", 1), NONCE, LAST));
        assert!(challenge("p=tls-server-end-point,,n=,r=x", NONCE).is_none());
        assert!((0..LAST.len()).all(|length| !is_accepted(FIRST, NONCE, &LAST[..length])));
        assert!(
            Challenge::new(Verifier::mock(&[0; 32]), FIRST, NONCE)
                .unwrap()
                .verify(LAST)
                .is_none()
        );
    }
}
