//! A client's first packets (`ProcessStartupPacket`, postmaster.c 15.20).
//!
//! ```text
//!  length, with itself: u32 │ version or request code: u32 │ name \0 value \0 … \0, or a cancel key, or nothing
//! ```

use super::{Refusal, message, sqlstate};

/// `MAX_STARTUP_PACKET_LENGTH`.
pub const MAX_PACKET_BYTES: usize = 10_000;

const VERSION_3_0: u32 = 3 << 16;
const CANCEL: u32 = (1234 << 16) | 5678;
const SSL: u32 = (1234 << 16) | 5679;
const GSS: u32 = (1234 << 16) | 5680;
/// Not PostgreSQL's: a cancel request from another gateway.
const FORWARDED_CANCEL: u32 = (1234 << 16) | 29_000;

/// A process ID and a secret, which has 4 bytes in protocol 3.0 and up to 256 in 3.2.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct CancelKey(Box<[u8]>);

impl CancelKey {
    pub(super) fn parse(bytes: &[u8]) -> Option<CancelKey> {
        (4 + 4..=4 + 256)
            .contains(&bytes.len())
            .then(|| CancelKey(bytes.into()))
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Packet {
    SslRequest,
    GssRequest,
    Cancel(CancelKey),
    /// It is not forwarded again.
    ForwardedCancel(CancelKey),
    Startup(Startup),
}

impl Packet {
    /// Returns the number of bytes that follow a packet's first four.
    pub fn body_length(prefix: [u8; 4], max_bytes: usize) -> Result<usize, Refusal> {
        let length = u32::from_be_bytes(prefix) as usize;
        if !(8..=max_bytes).contains(&length) {
            return Err(invalid(&format!("a length of 8 to {max_bytes} bytes")));
        }
        Ok(length - 4)
    }

    /// Parses the bytes after the length.
    pub fn parse(body: &[u8]) -> Result<Packet, Refusal> {
        let (code, rest) = body.split_first_chunk().ok_or_else(|| invalid("a version"))?;
        let key = || CancelKey::parse(rest).ok_or_else(|| invalid("a cancel key of 4 to 256 bytes"));
        match u32::from_be_bytes(*code) {
            SSL | GSS if !rest.is_empty() => Err(invalid("nothing after a request for encryption")),
            SSL => Ok(Packet::SslRequest),
            GSS => Ok(Packet::GssRequest),
            CANCEL => key().map(Packet::Cancel),
            FORWARDED_CANCEL => key().map(Packet::ForwardedCancel),
            version if version >> 16 == 3 => Startup::parse(version, rest)
                .map(Packet::Startup)
                .ok_or_else(|| invalid("names and values, and a terminator as the last byte")),
            version => Err(Refusal::new(
                sqlstate::FEATURE_NOT_SUPPORTED,
                format!(
                    "unsupported frontend protocol {}.{}: expected version 3",
                    version >> 16,
                    version & 0xffff
                ),
            )),
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let (code, rest) = match self {
            Packet::SslRequest => (SSL, Vec::new()),
            Packet::GssRequest => (GSS, Vec::new()),
            Packet::Cancel(key) => (CANCEL, key.0.to_vec()),
            Packet::ForwardedCancel(key) => (FORWARDED_CANCEL, key.0.to_vec()),
            Packet::Startup(startup) => (startup.version, startup.encode_parameters()),
        };
        [
            &(rest.len() as u32 + 8).to_be_bytes(),
            &code.to_be_bytes(),
            &rest[..],
        ]
        .concat()
    }
}

fn invalid(expected: &str) -> Refusal {
    Refusal::new(
        sqlstate::PROTOCOL_VIOLATION,
        format!("invalid startup packet: expected {expected}"),
    )
}

/// A `StartupMessage`. Its texts may have any encoding. The server negotiates the minor version.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Startup {
    version: u32,
    parameters: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Startup {
    pub fn new(user: &[u8], database: &[u8]) -> Startup {
        Startup {
            version: VERSION_3_0,
            parameters: vec![
                (b"user".into(), user.into()),
                (b"database".into(), database.into()),
            ],
        }
    }

    fn parse(version: u32, mut rest: &[u8]) -> Option<Startup> {
        let mut parameters = Vec::new();
        loop {
            let name = take_text(&mut rest)?;
            if name.is_empty() {
                return rest.is_empty().then_some(Startup { version, parameters });
            }
            parameters.push((name, take_text(&mut rest)?));
        }
    }

    /// Returns the value that PostgreSQL would use, which is the last one.
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        let (_, value) = self
            .parameters
            .iter()
            .rfind(|(other, _)| other == name.as_bytes())?;
        Some(value)
    }

    pub fn set(&mut self, name: &str, value: &[u8]) {
        self.remove(name);
        self.parameters.push((name.into(), value.into()));
    }

    pub fn remove(&mut self, name: &str) {
        self.parameters.retain(|(other, _)| other != name.as_bytes());
    }

    /// Makes this a request for protocol 3.0 without extensions. Returns the message that tells the client so, if it needs one.
    pub fn negotiate_down(&mut self) -> Vec<u8> {
        let extensions = self
            .parameters
            .extract_if(.., |(name, _)| name.starts_with(b"_pq_."));
        let names = Vec::from_iter(extensions.map(|(name, _)| [name, vec![0]].concat()));
        if std::mem::replace(&mut self.version, VERSION_3_0) == VERSION_3_0 && names.is_empty() {
            return Vec::new();
        }
        let count = names.len() as u32;
        message(
            b'v',
            &[
                &VERSION_3_0.to_be_bytes()[..],
                &count.to_be_bytes(),
                &names.concat(),
            ]
            .concat(),
        )
    }

    fn encode_parameters(&self) -> Vec<u8> {
        let texts = self.parameters.iter().flat_map(|(name, value)| [name, value]);
        texts
            .flat_map(|text| text.iter().copied().chain([0]))
            .chain([0])
            .collect()
    }
}

fn take_text(bytes: &mut &[u8]) -> Option<Vec<u8>> {
    let (text, rest) = bytes.split_at(bytes.iter().position(|byte| *byte == 0)?);
    *bytes = &rest[1..];
    Some(text.to_vec())
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    proptest! {
        #[test]
        fn a_packet_is_refused_or_passed_on_unchanged(
            code in select(vec![CANCEL, FORWARDED_CANCEL, SSL, GSS, 0x3_0000, 0x3_0002, 0x2_0000]),
            rest in vec(select(vec![0, 0, b'a', 0xff]), 0..12),
        ) {
            let body = [&code.to_be_bytes()[..], &rest].concat();
            if let Ok(packet) = Packet::parse(&body) {
                let encoded = packet.encode();
                let (prefix, encoded_body) = encoded.split_first_chunk().unwrap();
                prop_assert_eq!(Packet::body_length(*prefix, MAX_PACKET_BYTES), Ok(body.len()));
                prop_assert_eq!(encoded_body, body);
            }
        }

        #[test]
        fn parameters_in_any_encoding_survive(parameters in vec((vec(1..=255u8, 1..9), vec(1..=255u8, 0..9)), 0..6)) {
            let packet = Packet::Startup(Startup { version: 0x3_0002, parameters });
            prop_assert_eq!(Packet::parse(&packet.encode()[4..]), Ok(packet));
        }
    }

    #[test]
    fn a_repeated_user_means_the_same_to_gateway_and_server() {
        let mut startup = Startup::parse(0x3_0000, b"user\0a\0user\0b.shop\0\0").unwrap();
        assert_eq!(startup.get("user").unwrap(), b"b.shop");
        startup.set("user", b"b");
        assert_eq!(startup.encode_parameters(), b"user\0b\0\0");
    }
}
