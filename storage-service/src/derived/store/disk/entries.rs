//! The entries of the tree `pages`. Numbers in values are varints.
//!
//! ```text
//! 0 | key | LSN, big-endian    a version:  0 | a short value,  or  1 | blob file | offset | bytes of the record
//! 1 | blob file, big-endian    bytes of all its records | bytes of those that a version names
//! 2                            the highest LSN that a version has ever had
//! ```

use bytes::Bytes;
use types::Lsn;
use varint_rs::{VarintReader, VarintWriter};

use super::blobs::{FileId, Place};
use crate::derived::store::StoreError;

const VERSION: u8 = 0;
pub const USAGE: u8 = 1;
pub const HIGHEST_LSN: u8 = 2;

const INLINE: u8 = 0;
const IN_BLOB: u8 = 1;

/// The value of a version.
pub enum Value {
    Inline(Bytes),
    InBlob(Place),
}

/// The use of a blob file.
#[derive(Clone, Copy, Default, Debug)]
pub struct Usage {
    pub bytes: u64,
    pub live_bytes: u64,
}

pub fn version_key(stored: &[u8]) -> Vec<u8> {
    [&[VERSION], stored].concat()
}

pub fn usage_key(file: FileId) -> Vec<u8> {
    [&[USAGE], &file.to_be_bytes()[..]].concat()
}

fn encode(mut bytes: Vec<u8>, numbers: &[u64]) -> Vec<u8> {
    for number in numbers {
        bytes.write_u64_varint(*number).expect("a write to memory");
    }
    bytes
}

pub fn decode<const N: usize>(mut bytes: &[u8]) -> Result<[u64; N], StoreError> {
    let mut numbers = [0; N];
    for number in &mut numbers {
        *number = bytes.read_u64_varint().map_err(|_| damaged())?;
    }
    Ok(numbers)
}

fn damaged() -> StoreError {
    StoreError::Damaged("an entry in the tree of pages".to_owned())
}

pub fn encode_lsn(lsn: Lsn) -> Vec<u8> {
    encode(Vec::new(), &[lsn.0])
}

impl Value {
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Value::Inline(value) => [&[INLINE], &value[..]].concat(),
            Value::InBlob(place) => encode(vec![IN_BLOB], &[place.file, place.offset, place.bytes.into()]),
        }
    }

    pub fn decode(stored: &[u8]) -> Result<Value, StoreError> {
        match stored.split_first() {
            Some((&INLINE, value)) => Ok(Value::Inline(Bytes::copy_from_slice(value))),
            Some((&IN_BLOB, numbers)) => {
                let [file, offset, bytes] = decode(numbers)?;
                let bytes = bytes.try_into().map_err(|_| damaged())?;
                Ok(Value::InBlob(Place { file, offset, bytes }))
            }
            _ => Err(damaged()),
        }
    }

    pub fn place(&self) -> Option<Place> {
        match self {
            Value::Inline(_) => None,
            Value::InBlob(place) => Some(*place),
        }
    }
}

impl Usage {
    pub fn encode(self) -> Vec<u8> {
        encode(Vec::new(), &[self.bytes, self.live_bytes])
    }

    pub fn decode(key: &[u8], value: &[u8]) -> Result<(FileId, Usage), StoreError> {
        let file = key.last_chunk().ok_or_else(damaged)?;
        let [bytes, live_bytes] = decode(value)?;
        Ok((FileId::from_be_bytes(*file), Usage { bytes, live_bytes }))
    }

    pub fn garbage_bytes(self) -> u64 {
        self.bytes - self.live_bytes
    }
}
