//! The time of the week in which a database may be patched.

use std::fmt;
use std::str::FromStr;

use crate::Problem;

const DAYS: [&str; 7] = [
    "monday",
    "tuesday",
    "wednesday",
    "thursday",
    "friday",
    "saturday",
    "sunday",
];
const DAY_MINUTES: u64 = 24 * 60;
/// The weekday of 1 January 1970.
const FIRST_DAY: u64 = 3;

/// In UTC. It begins on each of its days, and may end on the next one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MaintenanceWindow {
    days: [bool; 7],
    start_minute: u64,
    end_minute: u64,
}

impl MaintenanceWindow {
    /// The text for no window.
    pub const NONE: &str = "none";

    pub fn contains(self, time_ms: u64) -> bool {
        let since_a_start = time_ms / 60_000 + (7 + FIRST_DAY) * DAY_MINUTES - self.start_minute;
        let length = (self.end_minute + DAY_MINUTES - self.start_minute) % DAY_MINUTES;
        self.days[(since_a_start / DAY_MINUTES % 7) as usize] && since_a_start % DAY_MINUTES < length
    }

    /// Returns the usual form of a text, or `None` for [`MaintenanceWindow::NONE`].
    pub fn normalize(text: &str) -> Result<Option<String>, Problem> {
        match text.trim().eq_ignore_ascii_case(Self::NONE) {
            true => Ok(None),
            false => Ok(Some(text.parse::<MaintenanceWindow>()?.to_string())),
        }
    }
}

fn parse_minute(text: &str) -> Option<u64> {
    let (hour, minute) = text
        .trim()
        .split_once(':')
        .filter(|(_, minute)| minute.len() == 2)?;
    let (hour, minute) = (
        u64::from(hour.parse::<u8>().ok()?),
        u64::from(minute.parse::<u8>().ok()?),
    );
    (minute < 60 && hour * 60 + minute <= DAY_MINUTES).then_some((hour * 60 + minute) % DAY_MINUTES)
}

fn parse(text: &str) -> Option<MaintenanceWindow> {
    let (names, times) = text.split_at(text.find(|it: char| it.is_ascii_digit())?);
    let mut days = [names.trim().is_empty(); 7];
    let find = |name: &str| {
        DAYS.iter()
            .position(|day| name.len() >= 3 && day.starts_with(name))
    };
    for range in names.split([',', ' ']).filter(|range| !range.is_empty()) {
        let (first, last) = range.split_once(['-', '–']).unwrap_or((range, range));
        let (first, last) = (find(first)?, find(last)?);
        (0..=(last + 7 - first) % 7).for_each(|offset| days[(first + offset) % 7] = true);
    }
    let (start, end) = times.trim_end().trim_end_matches("utc").split_once(['-', '–'])?;
    let (start_minute, end_minute) = (parse_minute(start)?, parse_minute(end)?);
    (start_minute != end_minute && days.contains(&true)).then_some(MaintenanceWindow {
        days,
        start_minute,
        end_minute,
    })
}

impl FromStr for MaintenanceWindow {
    type Err = Problem;

    fn from_str(text: &str) -> Result<MaintenanceWindow, Problem> {
        parse(&text.to_lowercase()).ok_or_else(|| {
            Problem::invalid("invalid maintenance window: expected times in UTC, such as 03:00-04:00 or \"sat,sun 23:00-01:00\", or none")
        })
    }
}

impl fmt::Display for MaintenanceWindow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.days.contains(&false) {
            let days = DAYS.iter().zip(self.days).filter(|(_, is_in)| *is_in);
            write!(f, "{} ", Vec::from_iter(days.map(|(day, _)| &day[..3])).join(","))?;
        }
        let [start, end] =
            [self.start_minute, self.end_minute].map(|it| format!("{:02}:{:02}", it / 60, it % 60));
        write!(f, "{start}-{end}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_may_pass_midnight_and_the_end_of_the_week() {
        let window: MaintenanceWindow = "sun 23:00-01:00".parse().unwrap();
        // Monday, 5 January 2026, 00:00 UTC.
        let is_open = |minutes: i64| window.contains((1_767_571_200_000 + minutes * 60_000).cast_unsigned());
        assert_eq!(
            [-61, -60, 0, 59, 60, 1440, 7 * 1440].map(is_open),
            [false, true, true, true, false, false, true]
        );
    }

    #[test]
    fn a_window_is_read_as_people_type_it() {
        for (text, expected) in [
            (" Sunday, sat 3:00 - 24:00 UTC", Some("sat,sun 03:00-00:00")),
            ("03:00–04:30", Some("03:00-04:30")),
            ("sat-Mon 03:00-04:00", Some("mon,sat,sun 03:00-04:00")),
            ("None", None),
        ] {
            assert_eq!(MaintenanceWindow::normalize(text).unwrap().as_deref(), expected);
        }
        for text in [
            "",
            "sun",
            "s 03:00-04:00",
            ", 03:00-04:00",
            "mon- 03:00-04:00",
            "3-4",
            "03:00-03:00",
            "25:00-01:00",
            "03:00-04:00 CET",
        ] {
            assert!(MaintenanceWindow::normalize(text).is_err(), "{text}");
        }
    }
}
