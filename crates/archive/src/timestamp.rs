//! Moments on the wall clock, as people write them.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

/// Microseconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Timestamp(pub i64);

impl Timestamp {
    #[expect(
        clippy::disallowed_methods,
        reason = "compared with the times of commits and objects"
    )]
    pub fn now() -> Timestamp {
        Timestamp((OffsetDateTime::now_utc().unix_timestamp_nanos() / 1000) as i64)
    }

    /// Converts a `TimestampTz`, which counts from the year 2000.
    pub fn from_postgres(microseconds: i64) -> Timestamp {
        Timestamp(microseconds.saturating_add(946_684_800_000_000))
    }

    /// Returns zero if `earlier` is not earlier.
    pub fn since(self, earlier: Timestamp) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0).max(0).cast_unsigned())
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Ok(time) = OffsetDateTime::from_unix_timestamp_nanos(i128::from(self.0) * 1000) else {
            return write!(f, "{} microseconds after 1970", self.0);
        };
        let (hour, minute, second, micro) = time.to_hms_micro();
        write!(
            f,
            "{} {hour:02}:{minute:02}:{second:02}.{micro:06}+00",
            time.date()
        )
    }
}

impl FromStr for Timestamp {
    type Err = &'static str;

    /// Accepts the spellings of [`input::parse_time`], among them RFC 3339 and PostgreSQL's output of a `timestamptz`.
    fn from_str(text: &str) -> Result<Timestamp, Self::Err> {
        input::parse_time(text, Timestamp::now().0).map(Timestamp)
    }
}
