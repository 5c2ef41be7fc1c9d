//! The parameters and limits that follow the policy. No I/O.

use api::Policy;
use pgdata::configuration::{Configuration, Parameters};

const NAPTIME: &str = "autovacuum_naptime";
/// Those of these parameters that change without a restart.
pub const RELOADABLE: [&str; 4] = [
    NAPTIME,
    "effective_cache_size",
    "maintenance_work_mem",
    "work_mem",
];
/// Without it, only the first four parameters follow the policy, and `shared_buffers` only its minimum.
pub const POLICY_SIZING: &str = "pg_quorum.policy_sizing";
/// The most that the maximum memory gives. A start clears the buffers' headers, and a used buffer stays in memory until a sleep.
const MAX_SHARED_BUFFERS: u64 = 2 << 30;
const DEFAULT_NAPTIME_S: u64 = 60;
const MIN_SHARED_BUFFERS: u64 = 128 << 20;
const MEMORY_PER_CONNECTION: u64 = 10 << 20;
/// For 15 replicas, and PostgreSQL's default of ten for other receivers.
const WAL_SENDERS: u32 = 25;
/// The most pages that a postmaster copies during a takeover, and the memory that it needs besides.
const MAX_TAKEOVER_BYTES: u64 = 512 << 20;
const POSTMASTER_BYTES: u64 = 32 << 20;

/// Returns the policy's values for the parameters that the user has not set. The values that `initdb` has left in an adopted
/// volume do not count as set.
pub fn parameters(policy: &Policy, volume: &Configuration) -> Parameters {
    let memory = policy.memory_bytes;
    let (chosen, mut sized) = (volume.effective(), Parameters::new());
    let follows_maximum = chosen
        .get(POLICY_SIZING)
        .is_some_and(|it| ["on", "true", "yes", "1"].contains(&&*it.to_lowercase()));
    let megabytes = |bytes: u64| format!("{}MB", bytes >> 20);
    let of_maximum = if follows_maximum {
        (memory.max / 16).min(MAX_SHARED_BUFFERS)
    } else {
        0
    };
    let buffers = megabytes((memory.min / 4).max(of_maximum).max(MIN_SHARED_BUFFERS));
    let connections = (memory.max / MEMORY_PER_CONNECTION).clamp(100, 5000);
    // A sleep waits for an autovacuum that is due, so that should begin before the idle time is over.
    let naptime_s = match policy.sleep_after_ms {
        0 => DEFAULT_NAPTIME_S,
        idle_ms => (idle_ms / 2000).clamp(1, DEFAULT_NAPTIME_S),
    };
    let always = [
        ("shared_buffers", "128MB", buffers),
        ("max_connections", "100", connections.to_string()),
        ("max_wal_senders", "10", WAL_SENDERS.to_string()),
        (NAPTIME, "1min", format!("{naptime_s}s")),
    ];
    let by_maximum = [
        ("effective_cache_size", "4GB", megabytes(memory.max / 4 * 3)),
        (
            "maintenance_work_mem",
            "64MB",
            megabytes((memory.max / 32).clamp(64 << 20, 1 << 30)),
        ),
        (
            "work_mem",
            "4MB",
            megabytes((memory.max / 512).clamp(4 << 20, 64 << 20)),
        ),
    ];
    for (name, of_initdb, value) in always
        .into_iter()
        .chain(by_maximum.into_iter().filter(|_| follows_maximum))
    {
        if !volume.overrides.contains_key(name) && chosen.get(name).is_none_or(|chosen| chosen == of_initdb) {
            sized.insert(name.to_owned(), value);
        }
    }
    sized
}

/// Returns the private memory that one process may have.
pub fn process_memory_bytes(policy: &Policy, shared_buffers_bytes: u64) -> u64 {
    let private = policy.memory_bytes.max.saturating_sub(shared_buffers_bytes);
    (private / 4 * 3).max(shared_buffers_bytes.min(MAX_TAKEOVER_BYTES) + POSTMASTER_BYTES)
}

/// Parses a count, or an amount of memory as a count of blocks.
pub fn parse_count(value: &str) -> Option<u64> {
    let (number, unit) = value.split_at(value.find(char::is_alphabetic).unwrap_or(value.len()));
    let number: f64 = number.trim().parse().ok()?;
    let factor = match ["B", "kB", "MB", "GB", "TB"]
        .iter()
        .position(|known| *known == unit.trim())
    {
        Some(power) => (1_u64 << (10 * power)) as f64 / types::BLOCK_SIZE as f64,
        None if unit.is_empty() => 1.0,
        None => return None,
    };
    Some((number * factor).round_ties_even() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_policy_gives_way_to_the_user_but_not_to_initdb() {
        let mut volume = Configuration::default();
        volume.parameters.insert("max_connections".into(), "100".into());
        volume.parameters.insert("max_wal_senders".into(), "3".into());
        volume.overrides.insert("shared_buffers".into(), "128MB".into());
        let expected = Parameters::from([
            ("max_connections".into(), "409".into()),
            (NAPTIME.into(), "60s".into()),
        ]);
        assert_eq!(parameters(&Policy::default(), &volume), expected);
    }

    #[test]
    fn only_a_new_database_is_sized_by_its_maximum() {
        let (mut policy, mut volume) = (Policy::default(), Configuration::default());
        policy.memory_bytes.max = 64 << 30;
        let sizes = |volume: &Configuration| {
            let names = [
                "shared_buffers",
                "effective_cache_size",
                "maintenance_work_mem",
                "work_mem",
            ];
            names.map(|name| parameters(&policy, volume).remove(name).unwrap_or_default())
        };
        assert_eq!(sizes(&volume), ["128MB", "", "", ""]);
        volume.parameters.insert(POLICY_SIZING.into(), "on".into());
        assert_eq!(sizes(&volume), ["2048MB", "49152MB", "1024MB", "64MB"]);
    }

    #[test]
    fn memory_is_counted_in_blocks() {
        assert_eq!(["16384", "128MB", "0.125 GB"].map(parse_count), [Some(16384); 3]);
        assert_eq!(parse_count("0x10"), None);
    }
}
