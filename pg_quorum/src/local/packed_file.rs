//! Compresses the tail of a file in place. The presence table of a stopped server is mostly zeros, and its file is in memory.
//!
//! ```text
//! unchanged head | MAGIC | the tail's length (4 bytes, little-endian) | the tail as an LZ4 block
//! ```
//!
//! A process that is killed in either direction leaves a file that is neither packed nor of its full length.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

/// An unpacked tail must not begin with this, which is not valid UTF-8.
const MAGIC: &[u8; 8] = b"\xffpacked1";
/// A longer tail stays as it is, because it is copied in memory. This is the table of 120 GB of pages.
const MAX_TAIL_BYTES: usize = 64 << 20;

/// Compresses `tail`, and removes the bytes after it.
///
/// # Errors
/// There is not enough memory.
pub fn pack(file: &File, tail: Range<usize>) -> io::Result<()> {
    if tail.len() > MAX_TAIL_BYTES {
        return Ok(());
    }
    let (mut bytes, at) = (vec![0; tail.len()], tail.start as u64);
    file.read_exact_at(&mut bytes, at)?;
    let block = lz4_flex::compress_prepend_size(&bytes);
    file.set_len(at)?;
    file.write_all_at(&block, at + MAGIC.len() as u64)?;
    file.write_all_at(MAGIC, at)
}

/// If the file is packed from `tail.start` on, restores the tail and continues it with a hole up to `tail.end`.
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
    match lz4_flex::decompress_size_prepended(&block) {
        Ok(bytes) if block.starts_with(&(bytes.len() as u32).to_le_bytes()) => {
            file.write_all_at(&bytes, at)?;
            file.set_len(tail.end as u64)
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_packed_file_gets_its_length_and_content_back() {
        let mut content: Vec<u8> = (0..3000).map(|at| (at / 300) as u8).collect();
        content.resize(4000, 0);
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, &content).unwrap();
        pack(file.as_file(), 10..3000).unwrap();
        let packed = std::fs::read(&file).unwrap();
        assert!(packed.len() < 300);
        let unpacked = |bytes: &[u8]| {
            std::fs::write(&file, bytes).unwrap();
            unpack(file.as_file(), 10..4000).unwrap();
            std::fs::read(&file).unwrap()
        };
        assert_eq!(unpacked(&packed), content);
        assert_eq!(unpacked(&content), content);
        for length in 0..packed.len() {
            assert!(unpacked(&packed[..length]).len() <= length);
        }
    }
}
