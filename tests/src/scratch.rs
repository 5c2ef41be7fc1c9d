//! Directories for one test: gone when it passes, kept when it fails.

use std::path::{Path, PathBuf};

use deployment::Account;
use rustix::fs::{AtFlags, CWD, StatVfsMountFlags, StatxFlags, statvfs, statx};

/// Files in memory outlive a killed process just as those on a disk, and take no time to sync or remove. Tests of disks that
/// fail bring their own file systems.
const MEMORY: &str = "/dev/shm/pg_quorum-tests";
const NEEDED_MEMORY_BYTES: u64 = 14 << 30;

/// A directory of the servers' account, deleted on drop unless the test panics.
pub struct Scratch {
    path: PathBuf,
}

impl Scratch {
    /// Creates a directory below `PG_QUORUM_TEST_DIR`, or else in `/dev/shm` if that is suitable, or else in `/var/tmp`.
    ///
    /// # Panics
    /// If it cannot be created.
    pub fn new(account: &Account, name: &str) -> Scratch {
        // Isolated tests have the same process ID.
        let path = root().join(format!("{name}-{:08x}", rand::random::<u32>()));
        account.create_dir(&path).expect("make a scratch directory");
        Scratch { path }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

fn root() -> PathBuf {
    if let Some(root) = std::env::var_os("PG_QUORUM_TEST_DIR") {
        return PathBuf::from(root);
    }
    if !crate::is_full() && is_memory_suitable() {
        return PathBuf::from(MEMORY);
    }
    PathBuf::from("/var/tmp/pg_quorum-tests")
}

fn is_memory_suitable() -> bool {
    if std::fs::create_dir_all(MEMORY).is_err() {
        return false;
    }
    let has_room = statvfs(MEMORY).is_ok_and(|found| {
        found.f_bavail * found.f_frsize >= NEEDED_MEMORY_BYTES
            && !found.f_flag.contains(StatVfsMountFlags::NOEXEC)
    });
    // Without `STATX_MNT_ID_UNIQUE` (Linux 6.8), a server keeps no pages on tmpfs across a crash.
    let unique_id = StatxFlags::from_bits_retain(0x4000);
    let has_unique_id = statx(CWD, MEMORY, AtFlags::empty(), unique_id)
        .is_ok_and(|found| found.stx_mask & unique_id.bits() != 0);
    has_room && has_unique_id && available_memory_bytes() >= Some(NEEDED_MEMORY_BYTES)
}

fn available_memory_bytes() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("kept for a look: {}", self.path.display());
        } else if let Err(error) = std::fs::remove_dir_all(&self.path) {
            eprintln!("cannot remove {}: {error}", self.path.display());
        }
    }
}
