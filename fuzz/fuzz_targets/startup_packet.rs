//! A client's packet is refused or passed on unchanged, and a new user is the one that the server reads.

#![no_main]

#[allow(unused, reason = "the gateway's crate would take minutes to compile")]
#[path = "../../crates/gateway/src/protocol/mod.rs"]
mod protocol;

use protocol::{MAX_PACKET_BYTES, Packet};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let Some((prefix, body)) = input.split_first_chunk() else {
        return;
    };
    if let Ok(length) = Packet::body_length(*prefix, MAX_PACKET_BYTES) {
        assert!(length < MAX_PACKET_BYTES);
    }
    let Ok(packet) = Packet::parse(body) else {
        return;
    };
    assert_eq!(packet.encode()[4..], *body);
    if let Packet::Startup(mut startup) = packet {
        startup.set("user", b"app");
        assert_eq!(startup.get("user"), Some(&b"app"[..]));
        let changed = Packet::Startup(startup);
        assert_eq!(Packet::parse(&changed.encode()[4..]), Ok(changed));
    }
});
