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
        let duration = match text.trim().parse::<u64>() {
            Ok(units) => Ok(Duration::from_millis(units.saturating_mul(UNIT_MS))),
            Err(_) => humantime::parse_duration(text.trim()),
        };
        duration
            .map(Period)
            .map_err(|_| Invalid("expected a duration such as 500ms, 30s, 10min, 2h or 7d".into()))
    }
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
