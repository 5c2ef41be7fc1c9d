//! Decides what `spec.expiresAfter` does to a database's expiry.
//!
//! Invariant: neither an older revision nor a refused one brings the deletion forward, or keeps a protected database expiring.

use api::Problem;

use super::history::History;

pub const FIELD: &str = "expiresAfter";

#[derive(Default)]
pub struct Decision {
    /// As in `api::LifecycleChange`.
    pub expires_after_ms: Option<u64>,
    /// The note to save after that change.
    pub note: Option<String>,
    /// It holds up no other field.
    pub refusal: Option<Problem>,
}

/// `after_ms` is 0 for never. `left_ms` is the time until the present expiry.
pub fn decide(after_ms: u64, left_ms: Option<u64>, is_protected: bool, note: Option<String>) -> Decision {
    let is_unused = note.is_none() && after_ms == 0;
    let history = History::new(note, &after_ms.to_string());
    let note = (!is_unused && !history.is_latest()).then(|| history.next_note());
    let refuse = |expires_after_ms, reason: &str| Decision {
        expires_after_ms,
        note: None,
        refusal: Some(Problem::invalid(reason)),
    };
    let expires_after_ms = match left_ms {
        _ if after_ms == 0 => left_ms.map(|_| 0),
        _ if is_protected => {
            let reason = "a protected database does not expire: remove spec.expiresAfter, or set spec.protected to false";
            return refuse(left_ms.map(|_| 0), reason);
        }
        Some(_) if history.is_latest() => None,
        _ if history.is_latest() || history.is_new() => Some(after_ms),
        Some(left_ms) if after_ms >= left_ms => Some(after_ms),
        _ => {
            let reason = "spec.expiresAfter has had this value before, and an older revision never brings a deletion forward: choose another value";
            return refuse(None, reason);
        }
    };
    Decision {
        expires_after_ms,
        note,
        refusal: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_revision_only_postpones_and_protection_ends_an_expiry() {
        let (mut left, mut note) = (None, None);
        for (after_ms, is_protected, expected, is_refused) in [
            (0, false, None, false),
            (900, false, Some(899), false),
            (900, false, Some(898), false),
            (40, false, Some(39), false),
            (900, false, Some(899), false),
            (40, false, Some(898), true),
            (0, false, None, false),
            (900, false, None, true),
            (50, false, Some(49), false),
            (50, true, None, true),
            (50, false, Some(49), false),
        ] {
            let decision = decide(after_ms, left, is_protected, note.clone());
            left = decision
                .expires_after_ms
                .or(left)
                .and_then(|ms| ms.checked_sub(1));
            note = decision.note.or(note);
            assert_eq!(
                (left, decision.refusal.is_some()),
                (expected, is_refused),
                "{after_ms}"
            );
        }
    }
}
