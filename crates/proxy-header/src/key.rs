//! The secret that a database's servers share with the gateways.

use ring::hmac;

const MIN_KEY_BYTES: usize = 32;

/// A key for HMAC-SHA256. `Debug` does not show it.
#[derive(Clone, Debug)]
pub struct Key(pub(crate) hmac::Key);

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("invalid gateway key: expected at least {MIN_KEY_BYTES} bytes in hexadecimal")]
pub struct InvalidKey;

impl Key {
    /// Parses hexadecimal digits. White space around them is ignored.
    ///
    /// # Errors
    /// The text is something else, or too short.
    pub fn parse(text: &str) -> Result<Key, InvalidKey> {
        match hex::decode(text.trim()) {
            Ok(bytes) if bytes.len() >= MIN_KEY_BYTES => Ok(Key(hmac::Key::new(hmac::HMAC_SHA256, &bytes))),
            _ => Err(InvalidKey),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_long_and_hexadecimal() {
        assert!(Key::parse(&format!("{}\n", "aB".repeat(32))).is_ok());
        for text in [String::new(), "ab".repeat(31), "a".repeat(65), "xy".repeat(32)] {
            assert!(Key::parse(&text).is_err(), "{text}");
        }
    }
}
