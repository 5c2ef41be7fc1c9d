//! The records of blob files, and how they are read. Integers are little-endian.
//!
//! ```text
//! "BLOB" | XXH3-128 of key and content | 8 unused bytes | key bytes u16 | value bytes u32 | content bytes u32 | key | content
//! ```
//! This is the layout of lsm-tree 3.1.10, so the files of earlier releases stay in use. The content is the value itself, or, in some
//! of these files, an LZ4 block of another length. A file of this release begins with a record that has no key, and a random UUID.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_128;

use super::directory::BLOBS;
use super::error_of;
use crate::derived::store::StoreError;

const MAGIC: &[u8; 4] = b"BLOB";
pub const HEADER_BYTES: usize = 38;
/// Limits the memory that a damaged length can take.
pub const MAX_VALUE_BYTES: usize = 64 << 20;

/// The number of a blob file, which is also its name.
pub type FileId = u64;

/// The place of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Place {
    pub file: FileId,
    pub offset: u64,
    pub bytes: u32,
}

/// A whole record whose checksum is right.
pub struct Record(Bytes);

struct Header {
    checksum: u128,
    key_bytes: usize,
    value_bytes: usize,
    record_bytes: usize,
}

fn invalid(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

impl Header {
    fn parse(record: &[u8]) -> io::Result<Header> {
        let header = record.get(..HEADER_BYTES).and_then(|it| it.strip_prefix(MAGIC));
        let mut header = header.ok_or_else(|| invalid("not a record"))?;
        let checksum = header.get_u128_le();
        header.advance(8);
        let key_bytes = usize::from(header.get_u16_le());
        let (value_bytes, content_bytes) = (header.get_u32_le() as usize, header.get_u32_le() as usize);
        if value_bytes.max(content_bytes) > MAX_VALUE_BYTES {
            return Err(invalid("a record with an invalid length"));
        }
        Ok(Header {
            checksum,
            key_bytes,
            value_bytes,
            record_bytes: HEADER_BYTES + key_bytes + content_bytes,
        })
    }
}

/// Adds a record to `buffer`.
pub fn encode(key: &[u8], value: &[u8], buffer: &mut Vec<u8>) {
    let start = buffer.len();
    let key_bytes = u16::try_from(key.len()).expect("a short key").to_le_bytes();
    let value_bytes = (value.len() as u32).to_le_bytes();
    for part in [
        &MAGIC[..],
        &[0; 24],
        &key_bytes,
        &value_bytes,
        &value_bytes,
        key,
        value,
    ] {
        buffer.extend_from_slice(part);
    }
    let checksum = xxh3_128(&buffer[start + HEADER_BYTES..]).to_le_bytes();
    buffer[start + MAGIC.len()..][..checksum.len()].copy_from_slice(&checksum);
}

/// Adds the first record of a file to `buffer`.
pub fn encode_identity(buffer: &mut Vec<u8>) {
    encode(&[], Uuid::new_v4().as_bytes(), buffer);
}

/// Returns the UUID of a blob file. Files of the same size with the same UUID are copies of each other.
pub(crate) fn blob_identity(path: &Path) -> Option<Uuid> {
    path.parent().filter(|folder| folder.ends_with(BLOBS))?;
    let first = Record::read_next(&mut File::open(path).ok()?).ok()?;
    let first = Some(first).filter(|first| first.key().is_empty())?;
    Uuid::from_slice(&first.into_value().ok()?).ok()
}

impl Record {
    fn check(bytes: Vec<u8>) -> io::Result<Record> {
        let header = Header::parse(&bytes)?;
        if header.record_bytes != bytes.len() || header.checksum != xxh3_128(&bytes[HEADER_BYTES..]) {
            return Err(invalid("a record with a wrong checksum"));
        }
        Ok(Record(bytes.into()))
    }

    /// Reads the record at the reader's position.
    pub fn read_next(reader: &mut impl Read) -> io::Result<Record> {
        let mut bytes = vec![0; HEADER_BYTES];
        reader.read_exact(&mut bytes)?;
        bytes.resize(Header::parse(&bytes)?.record_bytes, 0);
        reader.read_exact(&mut bytes[HEADER_BYTES..])?;
        Record::check(bytes)
    }

    fn header(&self) -> Header {
        Header::parse(&self.0).expect("a checked record")
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn key(&self) -> &[u8] {
        &self.0[HEADER_BYTES..][..self.header().key_bytes]
    }

    fn into_value(self) -> io::Result<Bytes> {
        let header = self.header();
        let content = self.0.slice(HEADER_BYTES + header.key_bytes..);
        if content.len() == header.value_bytes {
            return Ok(content);
        }
        match lz4_flex::block::decompress(&content, header.value_bytes) {
            Ok(value) if value.len() == header.value_bytes => Ok(value.into()),
            Ok(_) | Err(_) => Err(invalid("a record that cannot be decompressed")),
        }
    }
}

type Slot = Mutex<Option<(FileId, Arc<File>)>>;

/// The blob files of a store, of which a few are kept open. Each number has one slot.
pub struct BlobFiles {
    pub directory: PathBuf,
    slots: Vec<Slot>,
}

impl BlobFiles {
    pub fn new(directory: PathBuf, open_files: usize) -> BlobFiles {
        BlobFiles {
            directory,
            slots: (0..open_files.max(1)).map(|_| Mutex::default()).collect(),
        }
    }

    pub fn path(&self, id: FileId) -> PathBuf {
        self.directory.join(id.to_string())
    }

    fn slot(&self, id: FileId) -> &Slot {
        &self.slots[id as usize % self.slots.len()]
    }

    fn open(&self, id: FileId) -> io::Result<Arc<File>> {
        if let Some((_, file)) = self.slot(id).lock().as_ref().filter(|(open, _)| *open == id) {
            return Ok(Arc::clone(file));
        }
        let file = Arc::new(File::open(self.path(id))?);
        *self.slot(id).lock() = Some((id, Arc::clone(&file)));
        Ok(file)
    }

    /// Returns the value of the record at `place`, which must have this key.
    pub fn read(&self, key: &[u8], place: Place) -> Result<Bytes, StoreError> {
        let read = || {
            let mut bytes = vec![0; place.bytes as usize];
            self.open(place.file)?.read_exact_at(&mut bytes, place.offset)?;
            let record = Record::check(bytes)?;
            match record.key() == key {
                true => record.into_value(),
                false => Err(invalid("the record of another key")),
            }
        };
        read().map_err(|error| error_of(&self.path(place.file))(error))
    }

    /// Lets the kernel begin to read a record. A failure shows when it is read.
    pub fn prefetch(&self, place: Place) {
        if let Ok(file) = self.open(place.file) {
            let bytes = std::num::NonZeroU64::new(place.bytes.into());
            let _ = rustix::fs::fadvise(&*file, place.offset, bytes, rustix::fs::Advice::WillNeed);
        }
    }

    /// Removes a file that no view needs.
    pub fn remove(&self, id: FileId) -> Result<(), StoreError> {
        self.slot(id).lock().take_if(|(open, _)| *open == id);
        let path = self.path(id);
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(error_of(&path)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_with_a_flipped_bit_gives_its_value_or_an_error() {
        let mut good = Vec::new();
        encode(b"key", &[7; 100], &mut good);
        let read = |bytes: &[u8]| Record::read_next(&mut &*bytes).and_then(Record::into_value);
        assert_eq!(read(&good).unwrap(), [7; 100][..]);
        for bit in 0..8 * good.len() {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            let is_unused = (20..28).contains(&(bit / 8));
            assert_eq!(
                read(&bad).ok(),
                is_unused.then(|| Bytes::from(vec![7; 100])),
                "bit {bit}"
            );
            assert!(read(&good[..bit / 8]).is_err());
        }
    }
}
