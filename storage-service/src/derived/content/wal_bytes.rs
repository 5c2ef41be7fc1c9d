//! Rebuilds WAL as PostgreSQL wrote it, from the base's WAL prefix and the log's records.

use types::Lsn;
use wal::WalBuilder;

use super::import::WAL_PIECE_BYTES;
use crate::derived::engine::Engine;
use crate::derived::error::DerivedError;
use crate::derived::record_log::LogRecords;
use crate::derived::state::decode;
use crate::derived::state::meta_key::{MetaKey, MetaRange, MetaValue};
use crate::derived::store::Space;

/// Bytes of records to read from the log at a time.
const LOG_READ_BYTES: usize = 1 << 20;

/// Returns the start of the oldest WAL segment from which on a [`WalBytesReader`] finds everything.
///
/// # Errors
/// The store fails.
pub fn wal_start(engine: &Engine, log_begin: Lsn) -> Result<Lsn, DerivedError> {
    let mut start = log_begin.max(engine.base.begin());
    if start == engine.base.begin() {
        let (view, range) = (engine.store.view(), MetaRange::wal_prefix());
        let first = view
            .versions(Space::Meta, &range.from, &range.to)
            .next()
            .transpose()?;
        if let Some(MetaKey::WalPrefix(lsn)) = first.and_then(|first| MetaKey::from_bytes(&first.key)) {
            start = lsn;
        }
    }
    let segment_bytes = u64::from(engine.facts().wal_segment_bytes);
    Ok(Lsn(start.0.next_multiple_of(segment_bytes)))
}

/// Reads the WAL in `[start, end)` piece by piece.
pub struct WalBytesReader<'a> {
    engine: &'a Engine,
    /// Start of the next piece.
    at: Lsn,
    end: Lsn,
    /// Set once the base's WAL prefix has been read.
    builder: Option<WalBuilder>,
    /// End of the last record that was given to the builder.
    pushed: Lsn,
}

impl<'a> WalBytesReader<'a> {
    /// # Errors
    /// `end` is above what is indexed.
    pub fn new(engine: &'a Engine, start: Lsn, end: Lsn) -> Result<WalBytesReader<'a>, DerivedError> {
        let indexed = engine.state.read().indexed;
        if end > indexed {
            return Err(engine.not_indexed(end, indexed));
        }
        Ok(WalBytesReader {
            engine,
            at: start,
            end,
            builder: None,
            pushed: Lsn::INVALID,
        })
    }

    /// Returns the next bytes and their start, or `None` at the end.
    ///
    /// # Errors
    /// The log has been trimmed there, or cannot be read.
    pub fn next_piece(&mut self) -> Result<Option<(Lsn, Vec<u8>)>, DerivedError> {
        while self.at < self.end {
            let (start, bytes) = if self.at < self.engine.base.begin() {
                self.prefix_piece()?
            } else {
                self.log_piece()?
            };
            // The piece may start before the requested position.
            let skip = usize::try_from(self.at.bytes_since(start)).unwrap_or(usize::MAX);
            if skip >= bytes.len() {
                continue;
            }
            let wanted = usize::try_from(self.end.bytes_since(self.at)).unwrap_or(usize::MAX);
            let take = wanted.min(bytes.len() - skip);
            let at = self.at;
            self.at = at + take as u64;
            return Ok(Some((at, bytes[skip..skip + take].to_vec())));
        }
        Ok(None)
    }

    fn prefix_piece(&self) -> Result<(Lsn, Vec<u8>), DerivedError> {
        let too_old = || DerivedError::TooOld {
            asked: self.at,
            floor: self.engine.base.begin(),
        };
        let view = self.engine.store.view();
        // The last piece that starts at or before the position.
        let from = MetaKey::WalPrefix(Lsn(self.at.0.saturating_sub(WAL_PIECE_BYTES as u64))).to_bytes();
        let behind = MetaKey::WalPrefix(self.at + 1).to_bytes();
        let mut found = None;
        for version in view.versions(Space::Meta, &from, &behind) {
            found = Some(version?);
        }
        let version = found.ok_or_else(too_old)?;
        let value = view.newest(Space::Meta, &version.key, Lsn::MAX)?;
        let value: MetaValue = match value {
            Some((_, value)) => decode(&value)?,
            None => None,
        };
        match (MetaKey::from_bytes(&version.key), value) {
            (Some(MetaKey::WalPrefix(lsn)), Some(wal)) if lsn + wal.len() as u64 > self.at => {
                let mut wal = wal.to_vec();
                // A clone has its original's prefix.
                if self.engine.base.forked_at.is_some() {
                    wal::stamp_system_identifier(self.engine.facts(), lsn, &mut wal);
                }
                Ok((lsn, wal))
            }
            _ => Err(too_old()),
        }
    }

    fn log_piece(&mut self) -> Result<(Lsn, Vec<u8>), DerivedError> {
        let from = match self.builder {
            Some(_) => self.pushed,
            None => self.record_end_at_or_below(self.at)?,
        };
        let builder = self
            .builder
            .get_or_insert_with(|| WalBuilder::new(*self.engine.facts(), from));
        let failed = |problem: String| DerivedError::Log { at: from, problem };
        let mut records = LogRecords::default();
        self.engine
            .log
            .read_records(from, LOG_READ_BYTES, &mut records)
            .map_err(|error| failed(error.to_string()))?;
        let Some(end) = records.end() else {
            return Err(failed("expected another record".to_owned()));
        };
        self.pushed = end;
        for record in records.iter() {
            builder.push(record.start, record.end, record.bytes)?;
        }
        Ok((from, builder.take()))
    }

    /// Returns the end of a record at or below `at` from which on the log is complete: the one noted for the start of
    /// the WAL segment, or the end of the base.
    fn record_end_at_or_below(&self, at: Lsn) -> Result<Lsn, DerivedError> {
        let engine = self.engine;
        let number = at.0 / u64::from(engine.facts().wal_segment_bytes);
        let key = MetaKey::SegmentBoundary(number).to_bytes();
        let state = engine.state.read();
        let noted = match state.overlay.newest(&key, Lsn::MAX) {
            Some((_, value)) => value,
            None => match engine.store.view().newest(Space::Meta, &key, state.applied)? {
                Some((_, value)) => decode(&value)?,
                None => None,
            },
        };
        let noted = noted
            .and_then(|value| value[..].try_into().ok())
            .map(u64::from_le_bytes);
        Ok(noted.map_or(engine.base.begin(), Lsn))
    }
}
