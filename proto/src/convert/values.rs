//! The values beside the log.

use quorum::values::{DatabaseRecord, SavedValue, ValueVersion};

use crate::v1;

impl From<ValueVersion> for v1::ValueVersion {
    fn from(ValueVersion { epoch, number }: ValueVersion) -> Self {
        v1::ValueVersion { epoch, number }
    }
}

impl From<v1::ValueVersion> for ValueVersion {
    fn from(v1::ValueVersion { epoch, number }: v1::ValueVersion) -> Self {
        ValueVersion { epoch, number }
    }
}

impl From<SavedValue> for v1::SavedValue {
    fn from(saved: SavedValue) -> Self {
        v1::SavedValue {
            version: Some(saved.version.into()),
            content: saved.content.into(),
        }
    }
}

impl From<v1::SavedValue> for SavedValue {
    fn from(saved: v1::SavedValue) -> Self {
        SavedValue {
            version: saved.version.unwrap_or_default().into(),
            content: saved.content.into(),
        }
    }
}

impl From<DatabaseRecord> for v1::DatabaseRecord {
    fn from(record: DatabaseRecord) -> Self {
        v1::DatabaseRecord {
            number: record.number,
            content: record.content.into(),
        }
    }
}

impl From<v1::DatabaseRecord> for DatabaseRecord {
    fn from(record: v1::DatabaseRecord) -> Self {
        DatabaseRecord {
            number: record.number,
            content: record.content.into(),
        }
    }
}
