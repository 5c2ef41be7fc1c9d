//! A version of a page that is stored as the records since an earlier image, its *base*. Integers are little-endian.
//!
//! ```text
//! 5 | crc32c of the rest u32 | LSN of the base u64 | bytes of the base u16 | major version u8 | records
//! record: start u64 | end - start u16 | bytes u16 | context u8 | the record
//! ```
//! A chain has all records since its base, so a read takes two lookups, however often the page has changed.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};
use types::{BLOCK_SIZE, Lsn, PageKey, PgMajor};
use wal::{Page, Record, RedoContext};

use super::stored_page::{KIND_CHAIN, StoredPage};
use crate::derived::store::{Space, StoreError, StoreView};

/// The most that a chain may take. It is also at most half of its base, or an image would be as cheap.
pub const MAX_BYTES: usize = 1024;
const CHECKED_FROM: usize = 5;
const HEADER_BYTES: usize = CHECKED_FROM + 11;
pub const RECORD_HEADER_BYTES: usize = 13;

/// A chain whose checksum is right, or one that is being made.
pub struct Chain {
    pub base: Lsn,
    base_bytes: u16,
    pg_major: PgMajor,
    records: Vec<u8>,
}

impl Chain {
    pub fn parse(stored: &[u8]) -> Option<Chain> {
        let (mut header, records) = stored.split_at_checked(HEADER_BYTES)?;
        if header.get_u8() != KIND_CHAIN || header.get_u32_le() != crc32c::crc32c(&stored[CHECKED_FROM..]) {
            return None;
        }
        Some(Chain {
            base: Lsn(header.get_u64_le()),
            base_bytes: header.get_u16_le(),
            pg_major: u32::from(header.get_u8()).try_into().ok()?,
            records: records.to_vec(),
        })
    }

    /// Returns the chain that continues a stored version, if that is an image or a chain. After a major upgrade, a chain may have
    /// records of the earlier version, and is not continued.
    pub fn after(lsn: Lsn, stored: &[u8], pg_major: PgMajor) -> Option<Chain> {
        match StoredPage::is_image(stored) {
            true => Some(Chain {
                base: lsn,
                base_bytes: stored.len().try_into().ok()?,
                pg_major,
                records: Vec::new(),
            }),
            false => Chain::parse(stored).filter(|chain| chain.pg_major == pg_major),
        }
    }

    /// Whether records with this many bytes may be added, including [`RECORD_HEADER_BYTES`] for each.
    pub fn has_room_for(&self, bytes: usize) -> bool {
        HEADER_BYTES + self.records.len() + bytes <= MAX_BYTES.min(usize::from(self.base_bytes) / 2)
    }

    /// Adds a record, for which there must be room.
    pub fn push(&mut self, lsns: Range<Lsn>, context: RedoContext, record: &[u8]) {
        let short = |bytes: u64| u16::try_from(bytes).expect("a record that fits into a chain");
        self.records.put_u64_le(lsns.start.0);
        self.records.put_u16_le(short(lsns.end.bytes_since(lsns.start)));
        self.records.put_u16_le(short(record.len() as u64));
        self.records
            .put_u8(u8::from(context.hint_bits_logged) | u8::from(context.track_commit_timestamp) << 1);
        self.records.put_slice(record);
    }

    pub fn to_bytes(&self) -> Bytes {
        let mut stored = Vec::with_capacity(HEADER_BYTES + self.records.len());
        stored.put_u8(KIND_CHAIN);
        stored.put_u32_le(0);
        stored.put_u64_le(self.base.0);
        stored.put_u16_le(self.base_bytes);
        stored.put_u8(u32::from(self.pg_major) as u8);
        stored.put_slice(&self.records);
        let checksum = crc32c::crc32c(&stored[CHECKED_FROM..]);
        stored[1..CHECKED_FROM].copy_from_slice(&checksum.to_le_bytes());
        stored.into()
    }

    /// Applies the records to the base. Damage and a failed redo give [`StoredPage::Unbuildable`].
    ///
    /// # Errors
    /// The store fails.
    pub fn build(
        &self,
        key: PageKey,
        view: &dyn StoreView,
        buffer: Box<Page>,
    ) -> Result<StoredPage, StoreError> {
        let base = match view.newest(Space::Pages, &key.to_bytes(), self.base) {
            Ok(Some((lsn, stored))) if lsn == self.base => {
                StoredPage::from_bytes(&stored, buffer).map_err(|error| error.to_string())
            }
            Ok(_) => Err("it is missing".to_owned()),
            Err(StoreError::Damaged(problem)) => Err(problem),
            Err(error) => return Err(error),
        };
        Ok(match base {
            Ok(StoredPage::Image(mut page)) => match self.apply(key, &mut page) {
                Ok(()) => StoredPage::from_page(page),
                Err(why) => StoredPage::Unbuildable(why),
            },
            Ok(_) => StoredPage::Unbuildable(format!("{key} has no image at {}", self.base)),
            Err(why) => StoredPage::Unbuildable(format!(
                "the stored image of {key} at {} is damaged: {why}",
                self.base
            )),
        })
    }

    fn apply(&self, key: PageKey, page: &mut Page) -> Result<(), String> {
        let malformed = || format!("the stored records of {key} are malformed");
        let mut rest = &self.records[..];
        while !rest.is_empty() {
            let mut header = rest.split_off(..RECORD_HEADER_BYTES).ok_or_else(malformed)?;
            let start = header.get_u64_le();
            let end = start
                .checked_add(header.get_u16_le().into())
                .ok_or_else(malformed)?;
            let bytes = rest
                .split_off(..usize::from(header.get_u16_le()))
                .ok_or_else(malformed)?;
            let flags = header.get_u8();
            let context = RedoContext {
                hint_bits_logged: flags & 1 != 0,
                track_commit_timestamp: flags & 2 != 0,
            };
            let record = Record::parse(Lsn(start), Lsn(end), bytes, self.pg_major);
            redo(record.as_ref(), &key, page, &context)?;
        }
        Ok(())
    }
}

/// Applies a record to a page, or returns why that is impossible. `record` is an error if it was skipped during indexing.
pub fn redo(
    record: Result<&Record<'_>, &wal::WalError>,
    key: &PageKey,
    page: &mut Page,
    context: &RedoContext,
) -> Result<(), String> {
    let record = record.map_err(|refusal| format!("{key}: {refusal}"))?;
    wal::apply(record, key, page, context)
        .map_err(|error| format!("{error} [{}/{}]", record.rmgr, record.kind_name()))
}

/// Returns a stored version of a page in a form that needs no other version.
///
/// # Errors
/// The store fails.
pub fn without_chain(key: PageKey, stored: Bytes, view: &dyn StoreView) -> Result<Bytes, StoreError> {
    match Chain::parse(&stored) {
        Some(chain) => Ok(chain.build(key, view, Box::new([0; BLOCK_SIZE]))?.to_bytes()),
        None => Ok(stored),
    }
}
