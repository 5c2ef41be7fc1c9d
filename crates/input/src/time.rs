//! Moments in time. The grammar is that of GNU `date`, but where `date` would guess, this refuses: a restore to the wrong hour
//! looks like a good one.

use jiff::tz::{Offset, TimeZone};
use jiff::{Timestamp, ZonedDateTime};

use crate::quantity::with_unit;

const EXPECTED: &str =
    "expected a date, a time and a time zone, such as \"2026-03-01 14:30:00+01\", or \"10 minutes ago\"";
const NO_ZONE: &str = "the time is ambiguous without a time zone: add one, such as UTC, +01 or Europe/Paris";
const UNKNOWN_ZONE: &str = "this machine's time zone database lacks this zone: write an offset such as +01";
const AMBIGUOUS_ZONE: &str = "the time zone's abbreviation is ambiguous: write an offset such as +05:30, or a name such as Asia/Kolkata";
const AMBIGUOUS_OFFSET: &str =
    "the offset is ambiguous: write it alone, as in +01 or +05:30 for zones east of UTC";
const AMBIGUOUS_DATE: &str = "the date is ambiguous: write it as YYYY-MM-DD";
const CLOCK_CHANGE: &str =
    "the time is ambiguous, because this zone's clocks repeat or skip it: write an offset such as +01";

/// Abbreviations that are in common use for several zones.
const SHARED_ABBREVIATIONS: [&str; 6] = ["ast", "bst", "cst", "gst", "ist", "sst"];
/// PostgreSQL's limit, exclusive.
const MAX_OFFSET_SECONDS: i32 = 16 * 3600;

/// Reads a moment, and returns its microseconds since 1970. Relative ones count from `now_micros`.
///
/// # Errors
/// The text is invalid or ambiguous. The message says what to write.
pub fn parse_time(text: &str, now_micros: i64) -> Result<i64, &'static str> {
    let now = Timestamp::from_microsecond(now_micros).or(Err(EXPECTED))?;
    let text = text.trim();
    let moment = if let Some(duration) = text.strip_suffix(" ago") {
        // For `date`, "1 hour 30 minutes ago" is in the future.
        now.checked_sub(with_unit(duration)?).or(Err(EXPECTED))?
    } else if text.eq_ignore_ascii_case("now") || text.starts_with('@') {
        parse_at(text, now, Offset::UTC)?.timestamp()
    } else {
        parse_absolute(&text.to_lowercase(), now)?
    };
    Ok(moment.as_microsecond())
}

fn parse_absolute(text: &str, now: Timestamp) -> Result<Timestamp, &'static str> {
    let (text, zone) = take_zone_name(text)?;
    check_spelling(&text)?;
    // No text can name this offset, so it remains only if the text has none.
    let unset = Offset::from_seconds(1).expect("one second is in range");
    let written = Some(parse_at(&text, now, unset)?.offset()).filter(|offset| *offset != unset);
    let zone = zone.or(written.map(TimeZone::fixed)).ok_or(NO_ZONE)?;
    // The date of "yesterday" depends on the zone.
    let parsed = parse_at(&text, now, zone.to_offset(now))?;
    let year = format!("{:04}", parsed.year());
    let has_year = text
        .split(|c: char| !c.is_ascii_digit())
        .any(|number| number.starts_with(&year));
    if !has_year && !text.contains("today") && !text.contains("yesterday") {
        return Err(AMBIGUOUS_DATE);
    }
    match written {
        None => zone
            .to_ambiguous_timestamp(parsed.datetime())
            .unambiguous()
            .or(Err(CLOCK_CHANGE)),
        Some(offset) if offset.seconds().abs() >= MAX_OFFSET_SECONDS => Err(EXPECTED),
        Some(offset) if offset != zone.to_offset(parsed.timestamp()) => Err(AMBIGUOUS_OFFSET),
        Some(_) => Ok(parsed.timestamp()),
    }
}

fn parse_at(text: &str, now: Timestamp, offset: Offset) -> Result<ZonedDateTime, &'static str> {
    let base = now.to_zoned_datetime(TimeZone::fixed(offset));
    let parsed = parse_datetime::parse_datetime_at_date(base, text).or(Err(EXPECTED))?;
    parsed.into_zoned().ok_or(EXPECTED)
}

/// Returns the text without a name such as `europe/paris`, and the zone of that name.
fn take_zone_name(text: &str) -> Result<(String, Option<TimeZone>), &'static str> {
    let words = text.split(|c: char| c.is_whitespace() || "[]".contains(c));
    let (names, rest): (Vec<_>, Vec<_>) =
        words.partition(|word| word.starts_with(char::is_alphabetic) && word.contains('/'));
    let zone = match names[..] {
        [] => None,
        [name] => Some(TimeZone::get(name).or(Err(UNKNOWN_ZONE))?),
        _ => return Err(EXPECTED),
    };
    Ok((rest.join(" "), zone))
}

/// Refuses the spellings that people and programs read in different ways.
fn check_spelling(text: &str) -> Result<(), &'static str> {
    // Single letters are military zones for `date`.
    let is_ambiguous =
        |word| SHARED_ABBREVIATIONS.contains(&word) || (word.len() == 1 && !"tz".contains(word));
    if text.split(|c: char| !c.is_alphabetic()).any(is_ambiguous) {
        return Err(AMBIGUOUS_ZONE);
    }
    for word in text.split([' ', 't', ',']) {
        let parts = Vec::from_iter(word.split(['-', '/', '.']));
        if parts.len() > 1 && parts[0].len() != 4 && parts.iter().all(|part| part.parse::<u32>().is_ok()) {
            return Err(AMBIGUOUS_DATE);
        }
    }
    let (to_hour, from_minute) = text.split_once(':').ok_or(EXPECTED)?;
    if to_hour
        .trim_end_matches(|c: char| c.is_ascii_digit())
        .ends_with(['+', '-'])
    {
        return Err(EXPECTED);
    }
    if let Some((before, offset)) = from_minute.split_once(['+', '-']) {
        let digits = offset.bytes().take_while(u8::is_ascii_digit).count();
        // In PostgreSQL and POSIX, UTC+1 is west of UTC. They have no form with four digits.
        let is_posix = ["utc", "gmt"].iter().any(|name| before.ends_with(name));
        if digits != 4 && (is_posix || digits > 2) {
            return Err(AMBIGUOUS_OFFSET);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<String, &'static str> {
        let now: Timestamp = "2026-03-01T15:00:00Z".parse().unwrap();
        parse_time(text, now.as_microsecond())
            .map(|micros| Timestamp::from_microsecond(micros).unwrap().to_string())
    }

    #[test]
    fn common_spellings_mean_the_same_moment() {
        let spellings = [
            "2026-03-01 14:30:00+01",
            "2026-03-01T13:30:00Z",
            "2026-03-01T13:30:00UTC",
            "2026-03-01 13:30:00 Z",
            "2026-3-1 13:30:0 UTC",
            "2026-03-01 05:30:00.000 -0800",
            "2026-03-01 05:30:00-08",
            "2026-03-01 14:30+1",
            "2026-03-01 19:00 +5:30",
            "2026-03-01 14:30:00 CET",
            "2026/03/01 13:30 gmt",
            "2026-03-01 14:30 Europe/Paris",
            "2026-03-01 08:30 America/New_York",
            "2026-03-01T14:30:00+01:00[Europe/Paris]",
            "Sun Mar  1 14:30:00 CET 2026",
            "Sun Mar  1 02:30:00 PM CET 2026",
            "Sun 01 Mar 2026 01:30:00 PM UTC",
            "Sun Mar  1 16:30:00 +03 2026",
            "Sun, 01 Mar 2026 14:30:00 +0100",
            "Sun Mar 01 2026 14:30:00 GMT+0100",
            "today 13:30 UTC",
            "yesterday 23:30 +10",
            "90 minutes ago",
            "1 hour 30 minutes ago",
            "@1772371800",
        ];
        let mut wrong = Vec::from(spellings.map(|text| (text, parse(text))));
        wrong.retain(|(_, moment)| moment.as_deref() != Ok("2026-03-01T13:30:00Z"));
        assert_eq!(wrong, []);
        assert_eq!(parse("now").unwrap(), "2026-03-01T15:00:00Z");
        assert_eq!(
            parse("2025-07-01 14:30 Europe/Paris").unwrap(),
            "2025-07-01T12:30:00Z"
        );
    }

    #[test]
    fn fractions_are_exact_to_the_microsecond() {
        for micros in (1..1_000_000).step_by(9970) {
            let moment = parse(&format!("2026-03-01 13:30:59.{micros:06}+00")).unwrap();
            assert_eq!(moment, format!("2026-03-01T13:30:59.{micros:06}Z"));
        }
    }

    #[test]
    fn nothing_is_guessed() {
        let cases = [
            ("2026-03-01 14:30:00", NO_ZONE),
            ("2026-03-01 14:30 IST", AMBIGUOUS_ZONE),
            ("2026-03-01 14:30h", AMBIGUOUS_ZONE),
            ("2026-03-01 14:30:00+100", AMBIGUOUS_OFFSET),
            ("2026-03-01 14:30 UTC+1", AMBIGUOUS_OFFSET),
            ("2026-03-01 14:30+05 Europe/Paris", AMBIGUOUS_OFFSET),
            ("26-03-01 14:30:00Z", AMBIGUOUS_DATE),
            ("01/03/2026 14:30 UTC", AMBIGUOUS_DATE),
            ("1 Mar 26 14:30 UTC", AMBIGUOUS_DATE),
            ("14:30 UTC", AMBIGUOUS_DATE),
            ("2025-10-26 02:30 Europe/Paris", CLOCK_CHANGE),
            ("2025-03-30 02:30 Europe/Paris", CLOCK_CHANGE),
            ("2026-03-01 14:30 Europe/Pariss", UNKNOWN_ZONE),
            ("2026-03-01 14:30+20", EXPECTED),
            ("2026-03-01 14:30:00+é", EXPECTED),
            ("2026-02-30 14:30Z", EXPECTED),
            ("2026-03-01 +01:00", EXPECTED),
            ("yesterday", EXPECTED),
            ("10 minutes", EXPECTED),
            ("", EXPECTED),
        ];
        let wrong = cases.iter().filter(|(text, why)| parse(text) != Err(why));
        assert_eq!(Vec::from_iter(wrong.map(|(text, _)| (text, parse(text)))), []);
    }
}
