//! A server's messages mean the same to the gateway however they are cut. The first byte gives the size of the pieces.

#![no_main]

#[allow(unused, reason = "the gateway's crate would take minutes to compile")]
#[path = "../../crates/gateway/src/protocol/mod.rs"]
mod protocol;

use protocol::{LoginEvent, LoginScanner};

fn scan(bytes: &[u8], piece_bytes: usize) -> Vec<LoginEvent> {
    let (mut scanner, mut events) = (LoginScanner::default(), Vec::new());
    for mut piece in bytes.chunks(piece_bytes) {
        events.extend(std::iter::from_fn(|| scanner.next_event(&mut piece)));
    }
    events
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    if let Some((size, bytes)) = input.split_first() {
        assert_eq!(scan(bytes, usize::from(*size) + 1), scan(bytes, usize::MAX));
    }
});
