//! The header's bytes: version 2 of HAProxy's PROXY protocol, with fields from the range for applications.
//!
//! ```text
//!  prefix with the length | client and gateway | source | time | [reader] | [purpose] | [certificate] | HMAC of all bytes before it
//! ```
//!
//! The source is the gateway's end of the TCP connection that carries the header. So a copy of a header is refused on a
//! connection from any other address or port, and on every connection after [`MAX_AGE`]. Unknown fields are skipped.

use std::io::{self, ErrorKind, Read};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, SystemTime};

use ppp::v2::{self, Addresses, Builder, Command, PROTOCOL_PREFIX, Protocol, Version};
use ring::{digest, hmac};

use crate::Key;

/// The first byte of a header. PostgreSQL's own clients begin with 0, or with 0x16 for TLS.
pub const FIRST_BYTE: u8 = PROTOCOL_PREFIX[0];
pub const MAX_CERTIFICATE_BYTES: usize = 32 << 10;
/// The size limit of a whole header.
pub const MAX_BYTES: usize = MAX_CERTIFICATE_BYTES + 1024;
/// How far a header's time may be from the server's, in either direction.
pub const MAX_AGE: Duration = Duration::from_secs(30);

/// The part before the addresses. It ends with the length of the rest.
const PREFIX_BYTES: usize = 16;
const SIGNATURE_BYTES: usize = digest::SHA256_OUTPUT_LEN;

/// `address:port` as text.
const SOURCE: u8 = 0xE0;
/// Seconds since 1970 in eight bytes, big-endian.
const TIME: u8 = 0xE1;
/// Empty.
const READER: u8 = 0xE2;
const CERTIFICATE: u8 = 0xE3;
/// Both are empty.
const PROBE: u8 = 0xE4;
const POOL: u8 = 0xE5;
const SIGNATURE: u8 = 0xEF;

/// The description of a client's connection to a gateway. IPv4 addresses that are mapped to IPv6 arrive as IPv4.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Header {
    pub client: SocketAddr,
    /// The address to which the client has connected.
    pub gateway: SocketAddr,
    /// The certificate that the client has seen, in DER. One above [`MAX_CERTIFICATE_BYTES`] is left out, so channel binding fails.
    pub certificate: Option<Vec<u8>>,
    /// Whether the client has asked for a reader, so that a replica may accept it.
    pub is_reader: bool,
}

/// The use of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    Session,
    /// The gateway answers the challenge by closing its side, and gets a [`crate::ProbeAnswer`].
    Probe,
    /// Many clients share it. The header's client counts only for the access rules.
    Pool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DecodeError {
    #[error("the header is malformed")]
    Malformed,
    #[error("the header is longer than {MAX_BYTES} bytes")]
    TooLong,
    #[error("the header was not signed with this server's key")]
    Signature,
    #[error("the header was signed for a connection from {0}")]
    Source(SocketAddr),
    #[error("the header's time differs from this server's clock by {seconds} s")]
    Time { seconds: u64 },
}

impl Header {
    /// Returns the signed header. `source` is the local address of the connection to the server.
    pub fn encode(&self, key: &Key, source: SocketAddr, now: SystemTime) -> Vec<u8> {
        self.encode_for(Purpose::Session, key, source, now)
    }

    #[doc(hidden)]
    pub fn encode_for(&self, purpose: Purpose, key: &Key, source: SocketAddr, now: SystemTime) -> Vec<u8> {
        let addresses = match (canonical(self.client), canonical(self.gateway)) {
            (client, gateway) if client.is_ipv4() && gateway.is_ipv4() => (client, gateway),
            (client, gateway) => (as_ipv6(client), as_ipv6(gateway)),
        };
        let (source, time) = (canonical(source).to_string(), unix_seconds(now).to_be_bytes());
        let mut fields = vec![(SOURCE, source.as_bytes()), (TIME, &time)];
        if self.is_reader {
            fields.push((READER, &[]));
        }
        match purpose {
            Purpose::Session => {}
            Purpose::Probe => fields.push((PROBE, &[])),
            Purpose::Pool => fields.push((POOL, &[])),
        }
        if let Some(certificate) = &self.certificate
            && certificate.len() <= MAX_CERTIFICATE_BYTES
        {
            fields.push((CERTIFICATE, certificate));
        }
        fields.push((SIGNATURE, &[0; SIGNATURE_BYTES]));
        let mut bytes = Builder::with_addresses(Version::Two | Command::Proxy, Protocol::Stream, addresses)
            .write_payloads(fields)
            .and_then(Builder::build)
            .expect("the fields fit into a header");
        bytes.truncate(bytes.len() - SIGNATURE_BYTES);
        let signature = hmac::sign(&key.0, &bytes);
        bytes.extend(signature.as_ref());
        bytes
    }

    /// Checks and parses exactly one header. `source` is the peer of the connection on which it has arrived. Nothing is parsed
    /// before the signature has been checked.
    ///
    /// # Errors
    /// See [`DecodeError`].
    pub fn decode(
        bytes: &[u8],
        key: &Key,
        source: SocketAddr,
        now: SystemTime,
    ) -> Result<Header, DecodeError> {
        Header::decode_with_purpose(bytes, key, source, now).map(|(header, _)| header)
    }

    #[doc(hidden)]
    pub fn decode_with_purpose(
        bytes: &[u8],
        key: &Key,
        source: SocketAddr,
        now: SystemTime,
    ) -> Result<(Header, Purpose), DecodeError> {
        use DecodeError::Malformed;
        let (signed, signature) = bytes.split_last_chunk::<SIGNATURE_BYTES>().ok_or(Malformed)?;
        hmac::verify(&key.0, signed, signature).map_err(|_| DecodeError::Signature)?;

        let parsed = v2::Header::try_from(bytes).map_err(|_| Malformed)?;
        let fields: Vec<_> = parsed.tlvs().collect::<Result<_, _>>().map_err(|_| Malformed)?;
        let field = |kind| Some(&*fields.iter().find(|field| field.kind == kind)?.value);
        let signed_source = field(SOURCE).and_then(|text| str::from_utf8(text).ok()?.parse().ok());
        let signed_source: SocketAddr = signed_source.ok_or(Malformed)?;
        if signed_source != canonical(source) {
            return Err(DecodeError::Source(signed_source));
        }
        let time = field(TIME).and_then(|time| time.try_into().ok());
        let seconds = u64::from_be_bytes(time.ok_or(Malformed)?).abs_diff(unix_seconds(now));
        if seconds > MAX_AGE.as_secs() {
            return Err(DecodeError::Time { seconds });
        }
        let (client, gateway) = socket_addresses(&parsed.addresses).ok_or(Malformed)?;
        let purpose = match (field(PROBE), field(POOL)) {
            (Some(_), _) => Purpose::Probe,
            (None, Some(_)) => Purpose::Pool,
            (None, None) => Purpose::Session,
        };
        let header = Header {
            client: canonical(client),
            gateway: canonical(gateway),
            certificate: field(CERTIFICATE).map(<[u8]>::to_vec),
            is_reader: field(READER).is_some(),
        };
        Ok((header, purpose))
    }
}

/// Reads the bytes of one header, and none after it.
///
/// # Errors
/// Those of `input`, or `InvalidData` if the bytes are not a header or exceed [`MAX_BYTES`].
pub fn read(mut input: impl Read) -> io::Result<Vec<u8>> {
    let mut prefix = [0; PREFIX_BYTES];
    input.read_exact(&mut prefix)?;
    if !prefix.starts_with(PROTOCOL_PREFIX) {
        return Err(io::Error::new(ErrorKind::InvalidData, DecodeError::Malformed));
    }
    let [.., high, low] = prefix;
    let length = PREFIX_BYTES + usize::from(u16::from_be_bytes([high, low]));
    if length > MAX_BYTES {
        return Err(io::Error::new(ErrorKind::InvalidData, DecodeError::TooLong));
    }
    let mut bytes = prefix.to_vec();
    bytes.resize(length, 0);
    input.read_exact(&mut bytes[PREFIX_BYTES..])?;
    Ok(bytes)
}

fn socket_addresses(addresses: &Addresses) -> Option<(SocketAddr, SocketAddr)> {
    match addresses {
        Addresses::IPv4(ends) => Some((
            (ends.source_address, ends.source_port).into(),
            (ends.destination_address, ends.destination_port).into(),
        )),
        Addresses::IPv6(ends) => Some((
            (ends.source_address, ends.source_port).into(),
            (ends.destination_address, ends.destination_port).into(),
        )),
        Addresses::Unspecified | Addresses::Unix(_) => None,
    }
}

/// Removes a mapping to IPv6, which the IPv4 lines of `pg_hba.conf` would not match, and the scope, which is local to a machine.
fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

fn as_ipv6(address: SocketAddr) -> SocketAddr {
    match address.ip() {
        IpAddr::V4(ip) => (ip.to_ipv6_mapped(), address.port()).into(),
        IpAddr::V6(_) => address,
    }
}

fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH)
        .map_or(0, |since| since.as_secs())
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;

    fn key() -> Key {
        Key::parse(&"ab".repeat(32)).unwrap()
    }

    fn now() -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_001)
    }

    prop_compose! {
        fn headers()(client in any::<SocketAddr>(), gateway in any::<SocketAddr>(), certificate in any::<Option<Vec<u8>>>(), is_reader in any::<bool>()) -> Header {
            Header { client: canonical(client), gateway: canonical(gateway), certificate, is_reader }
        }
    }

    proptest! {
        #[test]
        fn a_header_arrives_unchanged_and_later_bytes_stay_unread(header in headers(), source: SocketAddr, rest: Vec<u8>) {
            let sent = Header { client: as_ipv6(header.client), ..header.clone() };
            let stream = [sent.encode(&key(), source, now()), rest.clone()].concat();
            let mut input = &stream[..];
            let bytes = read(&mut input).unwrap();
            prop_assert_eq!(Header::decode(&bytes, &key(), as_ipv6(source), now() + MAX_AGE), Ok(header));
            prop_assert_eq!(input, rest);
        }

        #[test]
        fn a_cut_or_changed_header_is_refused(header in headers(), source: SocketAddr, at: Index, bits in 1..=u8::MAX) {
            let mut bytes = header.encode(&key(), source, now());
            let at = at.index(bytes.len());
            prop_assert!(read(&bytes[..at]).is_err());
            prop_assert!(Header::decode(&bytes[..at], &key(), source, now()).is_err());
            bytes[at] ^= bits;
            prop_assert_eq!(Header::decode(&bytes, &key(), source, now()), Err(DecodeError::Signature));
        }

        #[test]
        fn a_header_is_bound_to_its_key_source_and_time(header in headers(), source: SocketAddr, seconds in 31..1_000_000u64) {
            let bytes = header.encode(&key(), source, now());
            let other_key = Key::parse(&"cd".repeat(32)).unwrap();
            prop_assert_eq!(Header::decode(&bytes, &other_key, source, now()), Err(DecodeError::Signature));
            let other_port = SocketAddr::new(source.ip(), source.port() ^ 1);
            prop_assert_eq!(Header::decode(&bytes, &key(), other_port, now()), Err(DecodeError::Source(canonical(source))));
            for time in [now() + Duration::from_secs(seconds), now() - Duration::from_secs(seconds)] {
                prop_assert_eq!(Header::decode(&bytes, &key(), source, time), Err(DecodeError::Time { seconds }));
            }
        }

        #[test]
        fn signed_garbage_is_malformed(family in 0..4u8, body in vec(any::<u8>(), 0..300), source: SocketAddr) {
            let length = u16::try_from(body.len() + SIGNATURE_BYTES).unwrap().to_be_bytes();
            let signed = [PROTOCOL_PREFIX, &[0x21, (family << 4) | 1], &length, &body].concat();
            let bytes = [&signed[..], hmac::sign(&key().0, &signed).as_ref()].concat();
            prop_assert_eq!(Header::decode(&bytes, &key(), source, now()), Err(DecodeError::Malformed));
        }
    }

    #[test]
    fn a_header_above_the_limit_is_neither_written_nor_read() {
        let address = SocketAddr::from(([0xffff; 8], u16::MAX));
        for length in [MAX_CERTIFICATE_BYTES, MAX_CERTIFICATE_BYTES + 1, 1 << 20] {
            let header = Header {
                client: address,
                gateway: address,
                certificate: Some(vec![1; length]),
                is_reader: true,
            };
            let bytes = read(&header.encode(&key(), address, now())[..]).unwrap();
            let decoded = Header::decode(&bytes, &key(), address, now()).unwrap();
            assert_eq!(decoded.certificate.is_some(), length == MAX_CERTIFICATE_BYTES);
        }
        let prefix = [PROTOCOL_PREFIX, &[0x21, 0x11, 0xff, 0xff]].concat();
        assert_eq!(read(&prefix[..]).unwrap_err().kind(), ErrorKind::InvalidData);
    }
}
