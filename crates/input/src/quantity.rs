//! Sizes and durations, for flags (`FromStr`) and configuration files (`Deserialize`).

use std::fmt;
use std::marker::PhantomData;
use std::str::FromStr;
use std::time::Duration;

use serde::de::{self, Deserialize, Deserializer, Visitor};

use crate::Invalid;

/// A number of bytes, such as `16GB`. As in PostgreSQL, a kB has 1024 bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Size(pub u64);

/// A duration, such as `30s` or `1h 30min`. A bare number counts units of `UNIT_MS` milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Period<const UNIT_MS: u64>(pub Duration);

pub type Milliseconds = Period<1>;
pub type Seconds = Period<1000>;
pub type Days = Period<86_400_000>;

impl FromStr for Size {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Size, Invalid> {
        let bytes = parse_size::Config::new().with_binary().parse_size(text.trim());
        bytes
            .map(Size)
            .map_err(|_| Invalid("expected a size such as 512kB or 16GB".into()))
    }
}

impl<const UNIT_MS: u64> FromStr for Period<UNIT_MS> {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        match text.trim().parse::<u64>() {
            Ok(units) => Ok(Period(Duration::from_millis(units.saturating_mul(UNIT_MS)))),
            Err(_) => with_unit(text).map(Period).map_err(|why| Invalid(why.into())),
        }
    }
}

/// Reads a duration that has a unit. The result is small enough to be added to an `Instant`.
pub(crate) fn with_unit(text: &str) -> Result<Duration, &'static str> {
    if text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M") {
        return Err("the unit M is ambiguous: write min or months");
    }
    let duration = humantime::parse_duration(&text.trim().to_lowercase())
        .map_err(|_| "expected a duration such as 500ms, 30s, 10min, 2h or 7d")?;
    Ok(duration.min(Duration::from_millis(u64::MAX)))
}

impl<'de> Deserialize<'de> for Size {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        source.deserialize_any(NumberOrText(PhantomData))
    }
}

impl<'de, const UNIT_MS: u64> Deserialize<'de> for Period<UNIT_MS> {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        source.deserialize_any(NumberOrText(PhantomData))
    }
}

struct NumberOrText<T>(PhantomData<T>);

impl<T: FromStr<Err = Invalid>> Visitor<'_> for NumberOrText<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a whole number, or a string with a unit")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
        text.parse().map_err(E::custom)
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<T, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<T, E> {
        self.visit_str(&number.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_binary_and_bare_numbers_are_bytes() {
        for text in ["16GB", "16 GiB", "16g", " 16384MB ", "17179869184"] {
            assert_eq!(text.parse(), Ok(Size(16 << 30)), "{text}");
        }
        for text in ["", "GB", "-1", "1,5GB", "30s", "99999999999TB"] {
            assert!(text.parse::<Size>().is_err(), "{text}");
        }
    }

    #[test]
    fn durations_take_units_and_bare_numbers_keep_theirs() {
        for text in ["5400", "90m", "90 Minutes", "1h 30min", "1.5h"] {
            assert_eq!(
                text.parse::<Seconds>(),
                Ok(Period(Duration::from_mins(90))),
                "{text}"
            );
        }
        assert_eq!("2".parse::<Days>(), Ok(Period(Duration::from_hours(48))));
        for text in ["", "s", "-5s", "1.5", "2M", "16GB"] {
            assert!(text.parse::<Seconds>().is_err(), "{text}");
        }
    }
}
