//! Free ports for nodes and servers.

use std::net::TcpListener;
use std::sync::Mutex;

const DEFAULT_BASE: u16 = 17600;
const RANGE: u16 = 380;

static NEXT: Mutex<u16> = Mutex::new(0);

/// Returns the first of `count` adjacent free ports. A port is used again only after the whole range.
///
/// # Panics
/// If the range has no such ports.
pub fn free_ports(count: u16) -> u16 {
    let number = |variable| std::env::var(variable).ok()?.parse::<u16>().ok();
    // Where tests cannot have their own networks, those that run together need different ranges.
    let base = number("PG_QUORUM_TEST_PORT_BASE").unwrap_or(DEFAULT_BASE)
        + number("NEXTEST_TEST_GLOBAL_SLOT").unwrap_or(0) * RANGE;
    let mut next = NEXT.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let is_free = |offset| TcpListener::bind(("127.0.0.1", base + offset)).is_ok();
    let first = (*next..RANGE)
        .chain(0..*next)
        .find(|first| first + count <= RANGE && (*first..first + count).all(is_free))
        .unwrap_or_else(|| panic!("no {count} free ports from {base} on"));
    *next = first + count;
    base + first
}
