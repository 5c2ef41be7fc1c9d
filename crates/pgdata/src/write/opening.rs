//! The checkpoint record from which a directory starts, and the `pg_control` that refers to it.

use std::time::{SystemTime, UNIX_EPOCH};

use types::{ClusterFacts, Lsn};
use wal::{ControlFile, RawRecord, Record, WalError};

use crate::failure::{Failure, Result};

/// What a server needs to start as if after a clean shutdown.
#[derive(Debug)]
pub struct Opening {
    /// States that the server was shut down at `record`.
    pub control: ControlFile,
    /// The shutdown checkpoint, which follows the log.
    pub record: RawRecord,
}

impl Opening {
    /// Creates an opening after a log that ends at `end` and whose last record starts at `last_record_lsn`.
    /// `control_file` is the volume's as of `end`.
    ///
    /// # Errors
    /// If the volume's `pg_control` cannot be used, or no record ends at `end`.
    pub fn behind(
        control_file: &[u8],
        facts: &ClusterFacts,
        end: Lsn,
        last_record_lsn: Lsn,
    ) -> Result<Opening> {
        let mut control = ControlFile::parse(control_file)
            .map_err(|error| Failure::new(format!("the volume's pg_control cannot be used: {error}")))?;
        let mut state = control.checkpoint_state();
        let record = state
            .epoch_start_record(facts, end, last_record_lsn, unix_time())
            .and_then(|record| {
                state.track(&Record::decode(&record, facts.pg_major)?)?;
                Ok(record)
            })
            .map_err(|error: WalError| Failure::new(format!("no server can start at {end}: {error}")))?;
        control.set_shut_down_at(&state, record.start);
        Ok(Opening { control, record })
    }
}

/// Returns the time for a checkpoint record, in seconds since 1970.
#[expect(
    clippy::disallowed_methods,
    reason = "a checkpoint's time is only informational"
)]
pub fn unix_time() -> i64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| i64::try_from(since.as_secs()).unwrap_or(0))
}
