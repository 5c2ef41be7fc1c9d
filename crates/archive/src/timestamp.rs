//! Moments on the wall clock, as people write them.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use time::{Date, OffsetDateTime};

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

    /// Accepts RFC 3339, and PostgreSQL's output of a `timestamptz`.
    fn from_str(text: &str) -> Result<Timestamp, Self::Err> {
        parse(text.trim())
            .ok_or("expected a date, a time and a time zone, such as \"2026-03-01 14:30:00+01\"")
    }
}

fn parse(text: &str) -> Option<Timestamp> {
    let (date, rest) = text.split_once([' ', 'T'])?;
    let (clock, zone) = rest.split_at(rest.find(['+', '-', 'Z', 'U'])?);
    let (clock, fraction) = clock.trim().split_once('.').unwrap_or((clock.trim(), "0"));
    let ([year, month, day], [hour, minute, second]) = (three(date, '-')?, three(clock, ':')?);
    let date =
        Date::from_calendar_date(number(year)?, number::<u8>(month)?.try_into().ok()?, number(day)?).ok()?;
    let time = date
        .with_hms(number(hour)?, number(minute)?, number(second)?)
        .ok()?;
    let nanoseconds: i64 = number(&format!("{fraction:0<9}")).filter(|_| fraction.len() <= 9)?;
    let seconds = time.assume_utc().unix_timestamp() - offset_seconds(zone)?;
    Some(Timestamp(seconds * 1_000_000 + nanoseconds / 1000))
}

fn offset_seconds(zone: &str) -> Option<i64> {
    let (sign, digits) = match zone.split_at(1) {
        ("Z", "") | ("U", "TC") => return Some(0),
        ("+", digits) => (1, digits),
        ("-", digits) => (-1, digits),
        _ => return None,
    };
    let (hours, rest) = digits.split_at_checked(2)?;
    let minutes: i64 = if rest.is_empty() {
        0
    } else {
        number(rest.strip_prefix(':').unwrap_or(rest))?
    };
    let hours: i64 = number(hours)?;
    (hours < 16 && minutes < 60).then(|| sign * (hours * 3600 + minutes * 60))
}

fn three(text: &str, separator: char) -> Option<[&str; 3]> {
    text.split(separator).collect::<Vec<_>>().try_into().ok()
}

fn number<T: FromStr>(text: &str) -> Option<T> {
    text.parse()
        .ok()
        .filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()))
}
