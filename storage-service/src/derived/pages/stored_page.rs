//! The stored form of a page.

use bytes::Bytes;
use lz4::block::{CompressionMode, compress_to_buffer};
use lz4_flex::block::decompress_into;
use types::BLOCK_SIZE;
use wal::Page;

/// The content of one version of a page.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StoredPage {
    Image(Box<Page>),
    /// All zeros: a new page.
    Zeros,
    /// The page could not be built, and cannot be until a record sets the whole page. The text gives the reason (record
    /// and LSN).
    Unbuildable(String),
}

/// The bytes are not a stored page: the store returned something that was never written.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum StoredPageError {
    #[error("a malformed stored page of {0} bytes")]
    Malformed(usize),
    #[error("a stored page whose CRC-32C is {found:08x} instead of {expected:08x}")]
    Checksum { expected: u32, found: u32 },
}

const KIND_IMAGE: u8 = 1;
const KIND_ZEROS: u8 = 2;
const KIND_UNBUILDABLE: u8 = 3;
const KIND_COMPRESSED: u8 = 4;
/// See [`super::chain`].
pub(super) const KIND_CHAIN: u8 = 5;
const IMAGE_HEADER_BYTES: usize = 5;
/// The acceleration of `LZ4_compress_fast`. A higher one skips more of the bytes that do not compress, and misses more matches.
const LZ4_ACCELERATION: i32 = 4;

impl StoredPage {
    /// Returns an image, or [`StoredPage::Zeros`] if the page is all zeros.
    pub fn from_page(page: Box<Page>) -> StoredPage {
        if page.iter().all(|byte| *byte == 0) {
            StoredPage::Zeros
        } else {
            StoredPage::Image(page)
        }
    }

    /// Returns the stored form. An image is compressed here, so that it is small in the store's memtables and caches, too.
    ///
    /// ```text
    /// 1 | crc32c of the page, LE u32 | page, 8192 bytes
    /// 2
    /// 3 | why, UTF-8
    /// 4 | crc32c of the page, LE u32 | page as an LZ4 block, fewer than 8192 bytes
    /// ```
    pub fn to_bytes(&self) -> Bytes {
        match self {
            StoredPage::Image(page) => {
                let mut block = [0; BLOCK_SIZE - 1];
                let mode = CompressionMode::FAST(LZ4_ACCELERATION);
                let (kind, content) = match compress_to_buffer(&page[..], Some(mode), false, &mut block) {
                    Ok(length) => (KIND_COMPRESSED, &block[..length]),
                    // The block would not be smaller than the page.
                    Err(_) => (KIND_IMAGE, &page[..]),
                };
                let checksum = crc32c::crc32c(&page[..]).to_le_bytes();
                [&[kind], &checksum[..], content].concat().into()
            }
            StoredPage::Zeros => Bytes::from_static(&[KIND_ZEROS]),
            StoredPage::Unbuildable(why) => [&[KIND_UNBUILDABLE], why.as_bytes()].concat().into(),
        }
    }

    /// Whether this is the stored form of an image.
    pub fn is_image(stored: &[u8]) -> bool {
        matches!(stored.first(), Some(&(KIND_IMAGE | KIND_COMPRESSED)))
    }

    /// Returns the stored form of a compressed image without its first byte, and `None` for any other.
    pub fn compressed_image(stored: &Bytes) -> Option<Bytes> {
        (stored.len() > IMAGE_HEADER_BYTES && stored[0] == KIND_COMPRESSED).then(|| stored.slice(1..))
    }

    /// Parses the stored form. An image is put into `buffer`.
    ///
    /// # Errors
    /// The bytes were not written by [`StoredPage::to_bytes`].
    pub fn from_bytes(bytes: &[u8], mut buffer: Box<Page>) -> Result<StoredPage, StoredPageError> {
        let malformed = || StoredPageError::Malformed(bytes.len());
        match bytes.first() {
            Some(&kind @ (KIND_IMAGE | KIND_COMPRESSED)) => {
                let (header, content) = bytes.split_at_checked(IMAGE_HEADER_BYTES).ok_or_else(malformed)?;
                if kind == KIND_IMAGE {
                    *buffer = content.try_into().map_err(|_| malformed())?;
                } else if decompress_into(content, &mut buffer[..]).ok() != Some(BLOCK_SIZE) {
                    return Err(malformed());
                }
                let expected = u32::from_le_bytes([header[1], header[2], header[3], header[4]]);
                let found = crc32c::crc32c(&buffer[..]);
                if found != expected {
                    return Err(StoredPageError::Checksum { expected, found });
                }
                Ok(StoredPage::Image(buffer))
            }
            Some(&KIND_ZEROS) => Ok(StoredPage::Zeros),
            Some(&KIND_UNBUILDABLE) => Ok(StoredPage::Unbuildable(
                String::from_utf8_lossy(&bytes[1..]).into_owned(),
            )),
            _ => Err(malformed()),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn page() -> Page {
        std::array::from_fn(|at| (at * 31 + at / 97) as u8)
    }

    /// A page that cannot be compressed.
    fn noise() -> Page {
        std::array::from_fn(|at| (crc32c::crc32c(&at.to_le_bytes()).wrapping_mul(16_777_619) >> 20) as u8)
    }

    fn from_bytes(bytes: &[u8]) -> Result<StoredPage, StoredPageError> {
        StoredPage::from_bytes(bytes, Box::new([7; BLOCK_SIZE]))
    }

    #[test]
    fn stored_pages_come_back_unchanged() {
        for stored in [
            StoredPage::from_page(Box::new(page())),
            StoredPage::from_page(Box::new(noise())),
            StoredPage::from_page(Box::new([0; BLOCK_SIZE])),
            StoredPage::Unbuildable("0/1: Hash/INSERT".to_owned()),
        ] {
            assert_eq!(from_bytes(&stored.to_bytes()), Ok(stored));
        }
        assert_eq!(
            StoredPage::from_page(Box::new([0; BLOCK_SIZE])),
            StoredPage::Zeros
        );
    }

    #[test]
    fn a_stored_page_with_a_flipped_bit_is_not_served() {
        for (page, kind) in [(noise(), KIND_IMAGE), (page(), KIND_COMPRESSED)] {
            let stored = StoredPage::from_page(Box::new(page));
            let good = stored.to_bytes();
            assert_eq!(good[0], kind);
            for at in 0..good.len() {
                let mut bad = good.to_vec();
                bad[at] ^= 0x10;
                // A changed offset may lead to the same bytes.
                assert!(
                    from_bytes(&bad).ok().is_none_or(|found| found == stored),
                    "byte {at}"
                );
                assert!(from_bytes(&good[..at]).is_err(), "cut at {at}");
            }
        }
    }

    proptest! {
        /// One library writes the blocks, and another reads them. A few repeats in noise give sizes around that of a page.
        #[test]
        fn pages_with_any_repeats_come_back_and_never_grow(
            repeats in prop::collection::vec((0..BLOCK_SIZE, 1..BLOCK_SIZE, 0..13_u32, 0..13_u32), 0..40)
        ) {
            let mut page = noise();
            for (at, distance, distance_shift, length_bits) in repeats {
                for to in at..BLOCK_SIZE.min(at + (1 << length_bits)) {
                    page[to] = page[to.saturating_sub(distance >> distance_shift)];
                }
            }
            let stored = StoredPage::Image(Box::new(page));
            let bytes = stored.to_bytes();
            prop_assert!(bytes.len() <= IMAGE_HEADER_BYTES + BLOCK_SIZE);
            prop_assert_eq!(from_bytes(&bytes), Ok(stored));
        }

        #[test]
        fn no_bytes_make_the_reader_panic(kind in 0..5_u8, bytes in prop::collection::vec(any::<u8>(), 0..60)) {
            let mut bytes = [&[kind], &bytes[..]].concat();
            let _ = StoredPage::from_bytes(&bytes, Box::new([0; BLOCK_SIZE]));
            bytes.resize(IMAGE_HEADER_BYTES + BLOCK_SIZE, 7);
            prop_assert!(kind != KIND_IMAGE || StoredPage::from_bytes(&bytes, Box::new([0; BLOCK_SIZE])).is_err());
        }
    }
}
