//! Decides when the server logs a light checkpoint, so that a standby that is created has little log to replay.

use std::time::{Duration, Instant};

use types::Lsn;

use crate::pg::xlog::{light_checkpoint, wal};

/// How much WAL to write at most between two light checkpoints.
const MOST_BYTES: u64 = 16 << 20;
/// How long to wait at most after something was written.
const MOST_TIME: Duration = Duration::from_secs(15);

/// The light checkpoints of one server run.
#[derive(Debug)]
pub struct LightCheckpoints {
    /// The end of the last one, or of the log at the start, which begins with a checkpoint.
    last: Lsn,
    logged: Instant,
}

impl LightCheckpoints {
    pub fn new() -> LightCheckpoints {
        LightCheckpoints {
            last: wal::inserted_end(),
            logged: Instant::now(),
        }
    }

    /// Logs one if enough has been written, or if it is time and anything has been written.
    pub fn log_if_due(&mut self) {
        let is_due =
            self.logged.elapsed() >= MOST_TIME || wal::inserted_end().bytes_since(self.last) >= MOST_BYTES;
        if is_due && light_checkpoint::last_important_record() > self.last {
            self.last = light_checkpoint::log();
            self.logged = Instant::now();
            wal::flush_inserted();
        }
    }
}
