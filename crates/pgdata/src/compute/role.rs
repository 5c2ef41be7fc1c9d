//! Whether a compute writes to the volume or is a read replica. As for a stock server, `standby.signal` decides.

use std::path::{Path, PathBuf};

use super::force::is_forced;
use crate::PgdataError;
use crate::durable_file::{remove_durably, write_durably};

fn signal(pgdata: &Path) -> PathBuf {
    pgdata.join("standby.signal")
}

/// Whether the next start is that of a replica. A replica that is to take the volume by force starts as a writer.
pub fn starts_as_replica(pgdata: &Path) -> bool {
    signal(pgdata).exists() && !is_forced(pgdata)
}

/// Notes that the directory is no longer a replica's, because it has taken the volume.
///
/// # Errors
/// If the file cannot be removed.
pub fn become_writer(pgdata: &Path) -> Result<(), PgdataError> {
    remove_durably(&signal(pgdata))
}

/// Notes that the directory is a replica's from now on.
///
/// # Errors
/// If the file cannot be written.
pub fn become_replica(pgdata: &Path) -> Result<(), PgdataError> {
    write_durably(&signal(pgdata), b"")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{clear_force, request_force};

    #[test]
    fn a_replica_starts_as_one_unless_it_is_forced_to_take_the_volume() {
        let pgdata = tempfile::tempdir().unwrap();
        let pgdata = pgdata.path();
        assert!(!starts_as_replica(pgdata));
        become_replica(pgdata).unwrap();
        assert!(starts_as_replica(pgdata));
        request_force(pgdata).unwrap();
        assert!(!starts_as_replica(pgdata));
        clear_force(pgdata).unwrap();
        become_writer(pgdata).unwrap();
        assert!(!starts_as_replica(pgdata));
    }
}
