//! Values as messages show them.

use quorum::quota::QuotaUsage;
use quorum::succession::ServerReport;

/// Formats a number of bytes for people.
pub fn bytes(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "kB", "MB", "GB", "TB"];
    let mut value = bytes;
    let mut unit = 0;
    while value >= 10_000 && unit + 1 < UNITS.len() {
        value /= 1024;
        unit += 1;
    }
    format!("{value} {}", UNITS[unit])
}

pub fn quota(usage: Option<QuotaUsage>) -> String {
    let Some(usage) = usage else {
        return "none".to_owned();
    };
    let limit = bytes(usage.limit_bytes.get());
    match usage.used_bytes.map(bytes) {
        Some(used) if usage.is_exceeded() => format!("{limit} (exceeded: {used} used)"),
        Some(used) => format!("{limit} ({used} used)"),
        None => limit,
    }
}

/// Returns a server's `host:port`.
pub fn address(server: &ServerReport) -> String {
    format!("{}:{}", server.host.as_deref().unwrap_or("local"), server.port)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_keep_their_meaning() {
        assert_eq!(bytes(9999), "9999 B");
        assert_eq!(bytes(16 << 20), "16 MB");
        assert_eq!(bytes(u64::MAX), "16777215 TB");
    }
}
