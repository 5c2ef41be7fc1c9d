//! Replaces the tail of a file with a compressed copy of some of its parts. The presence table of a stopped server is mostly
//! unused, and its file is in memory.
//!
//! ```text
//! file:    unchanged head | MAGIC | the content's length (4 bytes) | the content as an LZ4 block
//! content: for each part, its offset (4 bytes) | its length (4 bytes) | its bytes
//! ```
//!
//! Numbers are little-endian. A process that is killed in either direction leaves a file that is neither packed nor of its full length.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use bytes::{Buf, BufMut};

/// An unpacked tail must not begin with this, which is not valid UTF-8.
const MAGIC: &[u8; 8] = b"\xffpacked1";
/// A file with a part that ends later stays as it is, because parts are copied in memory. This is the table of 120 GB of pages.
const MAX_END: usize = 64 << 20;

/// Packs the file from `tail_at` on. Bytes outside `parts` are given up.
///
/// # Errors
/// There is not enough memory.
pub fn pack(file: &File, tail_at: usize, parts: &[Range<usize>]) -> io::Result<()> {
    if parts.iter().any(|part| part.end > MAX_END) {
        return Ok(());
    }
    let mut content = Vec::new();
    for part in parts {
        content.put_u32_le(part.start as u32);
        content.put_u32_le(part.len() as u32);
        let at = content.len();
        content.resize(at + part.len(), 0);
        file.read_exact_at(&mut content[at..], part.start as u64)?;
    }
    let block = lz4_flex::compress_prepend_size(&content);
    file.set_len(tail_at as u64)?;
    file.write_all_at(&block, (tail_at + MAGIC.len()) as u64)?;
    file.write_all_at(MAGIC, tail_at as u64)
}

/// If the file is packed from `tail.start` on, restores its parts. The rest of `tail` becomes holes. A tail that cannot be
/// decompressed is removed.
///
/// # Errors
/// There is not enough memory.
pub fn unpack(file: &File, tail: Range<usize>) -> io::Result<()> {
    let (mut magic, at) = ([0; MAGIC.len()], tail.start as u64);
    if file.read_exact_at(&mut magic, at).is_err() || magic != *MAGIC {
        return Ok(());
    }
    let block_at = at + MAGIC.len() as u64;
    let mut block = vec![0; (file.metadata()?.len() - block_at) as usize];
    file.read_exact_at(&mut block, block_at)?;
    file.set_len(at)?;
    let content = match lz4_flex::decompress_size_prepended(&block) {
        Ok(content) if block.starts_with(&(content.len() as u32).to_le_bytes()) => content,
        _ => return Ok(()),
    };
    let mut rest = &content[..];
    while !rest.is_empty() {
        let (offset, length) = (rest.try_get_u32_le()?, rest.try_get_u32_le()?);
        let part = rest
            .split_off(..length as usize)
            .ok_or(io::ErrorKind::InvalidData)?;
        file.write_all_at(part, offset.into())?;
    }
    file.set_len(tail.end as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_packed_file_gets_its_length_and_parts_back() {
        let mut content: Vec<u8> = (300..4300).map(|at| (at / 300) as u8).collect();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, &content).unwrap();
        pack(file.as_file(), 10, &[10..1000, 2000..3000]).unwrap();
        let packed = std::fs::read(&file).unwrap();
        assert!(packed.len() < 300);
        let unpacked = |bytes: &[u8]| {
            std::fs::write(&file, bytes).unwrap();
            unpack(file.as_file(), 10..4000).unwrap();
            std::fs::read(&file).unwrap()
        };
        assert_eq!(unpacked(&content), content);
        content[1000..2000].fill(0);
        content[3000..].fill(0);
        assert_eq!(unpacked(&packed), content);
        for length in 0..packed.len() {
            assert!(unpacked(&packed[..length]).len() <= length);
        }
    }
}
