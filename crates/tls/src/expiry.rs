//! The warning before a certificate or a token expires. All programs use this one rule.

use std::time::{SystemTime, UNIX_EPOCH};

const HOUR_SECONDS: i64 = 3600;
const DAY_SECONDS: i64 = 24 * HOUR_SECONDS;
/// How long before the expiry to begin warning.
const NOTICE_SECONDS: i64 = 30 * DAY_SECONDS;

/// The end of a credential's validity.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Expiry {
    /// The subject of a sentence, such as "the token in FILE".
    pub credential: String,
    /// In seconds since 1970.
    pub at: i64,
}

impl Expiry {
    /// Returns a warning if the credential expires within 30 days, or has expired.
    #[expect(clippy::disallowed_methods, reason = "credentials expire by the wall clock")]
    pub fn warning(&self) -> Option<String> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        self.warning_at(now.as_secs().cast_signed())
    }

    fn warning_at(&self, now: i64) -> Option<String> {
        let left = self.at.saturating_sub(now);
        let rounded = |unit| (left + unit / 2) / unit;
        let predicate = match left {
            NOTICE_SECONDS.. => return None,
            ..=0 => "has expired".to_owned(),
            _ if rounded(DAY_SECONDS) > 1 => format!("expires in {} days", rounded(DAY_SECONDS)),
            _ if rounded(HOUR_SECONDS) > 1 => format!("expires in {} hours", rounded(HOUR_SECONDS)),
            _ => "is about to expire".to_owned(),
        };
        Some(format!("{} {predicate}", self.credential))
    }
}

/// The warnings that a process has logged. One is repeated when its text changes: daily at first, and hourly near the end.
#[derive(Default, Debug)]
pub struct ExpiryWarnings(Vec<String>);

impl ExpiryWarnings {
    /// Returns the warnings to log now, given all of the process's credentials.
    pub fn due(&mut self, expiries: &[Expiry]) -> Vec<String> {
        let mut current = Vec::from_iter(expiries.iter().filter_map(Expiry::warning));
        current.sort();
        current.dedup();
        let logged = std::mem::replace(&mut self.0, current.clone());
        current.retain(|warning| !logged.contains(warning));
        current
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_begins_30_days_ahead_and_is_logged_once() {
        let expiry = Expiry {
            credential: "it".into(),
            at: 0,
        };
        let before = |hours: i64| expiry.warning_at(-hours * HOUR_SECONDS).unwrap_or_default();
        assert_eq!(
            [720, 719, 30, 1, 0].map(before),
            [
                "",
                "it expires in 30 days",
                "it expires in 30 hours",
                "it is about to expire",
                "it has expired"
            ]
        );
        let (mut warnings, twice) = (ExpiryWarnings::default(), [expiry.clone(), expiry]);
        assert_eq!(warnings.due(&twice), ["it has expired"]);
        assert!(warnings.due(&twice).is_empty());
    }
}
