//! A checked reader, and the matching writer. Numbers are little-endian.

/// Bytes that are not in the expected format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FormatError {
    #[error("the message ends too early")]
    Truncated,
    #[error("the message has bytes after its end")]
    Trailing,
    #[error("the message has format {0}, which this release does not support")]
    Version(u8),
    #[error("the message has the unknown tag {0}")]
    Tag(u8),
}

/// The unread part of a message.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    pub fn new(bytes: &'a [u8]) -> Reader<'a> {
        Reader(bytes)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], FormatError> {
        let (first, rest) = self.0.split_first_chunk().ok_or(FormatError::Truncated)?;
        self.0 = rest;
        Ok(*first)
    }

    pub fn u8(&mut self) -> Result<u8, FormatError> {
        self.array().map(u8::from_le_bytes)
    }

    pub fn u32(&mut self) -> Result<u32, FormatError> {
        self.array().map(u32::from_le_bytes)
    }

    pub fn u64(&mut self) -> Result<u64, FormatError> {
        self.array().map(u64::from_le_bytes)
    }

    pub fn bool(&mut self) -> Result<bool, FormatError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            tag => Err(FormatError::Tag(tag)),
        }
    }

    /// Reads what [`put_bytes`] has written.
    pub fn bytes(&mut self) -> Result<&'a [u8], FormatError> {
        let length = self.u32()? as usize;
        let (first, rest) = self.0.split_at_checked(length).ok_or(FormatError::Truncated)?;
        self.0 = rest;
        Ok(first)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Checks that nothing is left.
    pub fn finish(self) -> Result<(), FormatError> {
        match self.is_empty() {
            true => Ok(()),
            false => Err(FormatError::Trailing),
        }
    }
}

/// Appends bytes with their length.
///
/// # Panics
/// If there are 4 GB or more.
pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_count(out, bytes.len());
    out.extend_from_slice(bytes);
}

pub(crate) fn put_count(out: &mut Vec<u8>, count: usize) {
    out.extend(u32::try_from(count).expect("a count fits 32 bits").to_le_bytes());
}
