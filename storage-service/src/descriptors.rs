//! The file descriptors of the process.

use std::sync::atomic::{AtomicU64, Ordering};
use std::{fmt, fs, io};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The part of the limit to keep for connections, and for the files that open segments add as they grow and compact.
const RESERVE_DIVISOR: u64 = 4;
/// The descriptors to allow for a segment that is being opened.
const PER_SEGMENT: u64 = 32;

/// The number of [`Reservation`]s.
static RESERVATIONS: AtomicU64 = AtomicU64::new(0);

/// The use of descriptors at one moment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Descriptors {
    pub open: u64,
    pub max: u64,
}

impl Descriptors {
    /// Returns `None` if `/proc` is not mounted.
    pub fn count() -> Option<Descriptors> {
        let max = getrlimit(Resource::Nofile).current?;
        let open = match fs::read_dir("/proc/self/fd") {
            Ok(entries) => entries.count() as u64,
            Err(error) if error.raw_os_error() == Some(libc::EMFILE) => max,
            Err(_) => return None,
        };
        Some(Descriptors { open, max })
    }

    /// Returns the use if only the reserve is left.
    pub fn shortage() -> Option<Shortage> {
        Descriptors::count().filter(Descriptors::are_short).map(Shortage)
    }

    pub fn are_short(&self) -> bool {
        self.open >= self.max - self.max / RESERVE_DIVISOR
    }
}

/// Counts a segment's descriptors before it has them. After a restart, the servers of all volumes ask at the same moment.
#[derive(Debug)]
pub struct Reservation(());

impl Reservation {
    /// Each of the `open_segments` counts in full, because it gets most of its descriptors later, for its peers.
    ///
    /// # Errors
    /// With the other reservations, only the reserve is left.
    pub fn take(open_segments: usize) -> Result<Reservation, Shortage> {
        let others = RESERVATIONS.fetch_add(1, Ordering::SeqCst);
        let reservation = Reservation(());
        let expected = Descriptors::count().map(|now| Descriptors {
            open: now.open.max(open_segments as u64 * PER_SEGMENT) + others * PER_SEGMENT,
            ..now
        });
        match expected.filter(Descriptors::are_short) {
            Some(expected) => Err(Shortage(expected)),
            None => Ok(reservation),
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        RESERVATIONS.fetch_sub(1, Ordering::SeqCst);
    }
}

/// The reason to open no further segment, displayed as the predicate of a sentence about the node.
#[derive(Clone, Copy, Debug)]
pub struct Shortage(Descriptors);

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Descriptors { open, max } = self.0;
        write!(
            f,
            "needs {open} of its {max} file descriptors, and opens no further segment; raise its hard limit (LimitNOFILE, ulimit -n)"
        )
    }
}

/// Raises the soft limit to the hard one, and returns it.
///
/// # Errors
/// The kernel refuses.
pub fn raise_limit() -> io::Result<u64> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    )?;
    Ok(maximum.unwrap_or(u64::MAX))
}
