//! The values that a field of a resource has had, so that an older revision is recognized. The record has their digests.

use ring::digest::{SHA256, digest};

/// How many values of a field to remember.
const MAX_REMEMBERED: usize = 500;

/// A value, and the note of the field's earlier ones, which begins with the latest.
pub struct History {
    note: String,
    digest: String,
}

impl History {
    pub fn new(note: Option<String>, value: &str) -> History {
        History {
            note: note.unwrap_or_default(),
            digest: hex::encode(&digest(&SHA256, value.as_bytes()).as_ref()[..8]),
        }
    }

    pub fn is_new(&self) -> bool {
        self.note.split_whitespace().all(|old| old != self.digest)
    }

    pub fn is_latest(&self) -> bool {
        self.note.starts_with(&self.digest)
    }

    /// Returns the note with this value as the latest.
    pub fn next_note(&self) -> String {
        let others = self.note.split_whitespace().filter(|old| *old != self.digest);
        let all = [self.digest.as_str()].into_iter().chain(others);
        Vec::from_iter(all.take(MAX_REMEMBERED)).join(" ")
    }
}
