//! Only an unchanged header is accepted. The input is tried as a header, as a certificate, and as bits to flip in a signed header.

#![no_main]

use std::time::UNIX_EPOCH;

use proxy_header::{Header, Key, MAX_BYTES, MAX_CERTIFICATE_BYTES};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let key = Key::parse(&"ab".repeat(32)).unwrap();
    let address = ([127, 0, 0, 1], 5432).into();
    let decode = |bytes: &[u8]| Header::decode(bytes, &key, address, UNIX_EPOCH);
    if let Ok(read) = proxy_header::read(input) {
        assert!(read.len() <= MAX_BYTES && input.starts_with(&read));
        // The fuzzer sees the operands of comparisons, so it may learn a signature.
        let _ = decode(&read);
    }
    let header = Header {
        client: address,
        gateway: address,
        certificate: (1..=MAX_CERTIFICATE_BYTES)
            .contains(&input.len())
            .then(|| input.to_vec()),
        is_reader: input.len().is_multiple_of(2),
    };
    let signed = header.encode(&key, address, UNIX_EPOCH);
    assert_eq!(decode(&signed), Ok(header));
    let mut changed = signed.clone();
    changed
        .iter_mut()
        .zip(input)
        .for_each(|(byte, bits)| *byte ^= bits);
    assert_eq!(decode(&changed).is_ok(), changed == signed);
});
