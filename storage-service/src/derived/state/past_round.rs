//! A finished round of coalescing that a lagging replica has yet to pass. Its part of the index moves from memory to a file, its
//! log is held, and the images that it has replaced stay in the store. So pages are built at its positions as they were before.
//!
//! ```text
//! derived/past/<id>    LZ4 blocks of pages, in key order, then blocks of replaced versions
//! page                 key | count u32 | count * (start u64 | end u64 | file u32 | offset u32 | length u32 | full u8)
//! replaced version     key | lsn u64
//! ```
//! Numbers are little-endian. The places and checksums of the blocks are only in memory, so no file outlives its engine.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut};
use types::{Lsn, PAGE_KEY_BYTES, PageKey};

use super::index::IndexEntry;
use super::marks::Contexts;
use super::{Plan, PlannedRecord};
use crate::derived::store::VersionKey;
use crate::log::{LogHold, LogPosition};

/// The size from which to end a block. The records of a page are never split.
const BLOCK_BYTES: usize = 64 << 10;
const ENTRY_BYTES: usize = 29;
const VERSION_BYTES: usize = PAGE_KEY_BYTES + 8;

/// The records that end above `from` and at or below `to`.
pub struct PastRound {
    pub from: Lsn,
    pub to: Lsn,
    pub contexts: Contexts,
    pub file: RoundFile,
    pub _log: Option<LogHold>,
}

/// The file of a [`PastRound`], which is removed when this is dropped. Its functions block on disk I/O.
pub struct RoundFile {
    path: PathBuf,
    /// Each block with its last page.
    pages: Vec<(PageKey, Block)>,
    replaced: Vec<Block>,
    pub replaced_images: u64,
}

struct Block {
    offset: u64,
    bytes: usize,
    crc32c: u32,
}

impl Block {
    /// Moves `content` to the end of the file.
    fn append(file: &mut File, content: &mut Vec<u8>) -> io::Result<Block> {
        let (offset, stored) = (file.metadata()?.len(), lz4_flex::compress_prepend_size(content));
        content.clear();
        file.write_all(&stored)?;
        Ok(Block {
            offset,
            bytes: stored.len(),
            crc32c: crc32c::crc32c(&stored),
        })
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let mut stored = vec![0; self.bytes];
        File::open(path)?.read_exact_at(&mut stored, self.offset)?;
        if crc32c::crc32c(&stored) != self.crc32c {
            return Err(io::Error::other(format!("wrong checksum in {}", path.display())));
        }
        lz4_flex::decompress_size_prepended(&stored).map_err(io::Error::other)
    }
}

impl RoundFile {
    /// Writes a new file in `directory`.
    pub fn write<R: AsRef<[IndexEntry]>>(
        directory: &Path,
        mut keys: Vec<PageKey>,
        records_of: impl Fn(&PageKey) -> R,
        replaced: &[VersionKey],
    ) -> io::Result<RoundFile> {
        let mut written = RoundFile {
            path: directory.join(uuid::Uuid::new_v4().to_string()),
            pages: Vec::new(),
            replaced: Vec::new(),
            replaced_images: replaced.len() as u64,
        };
        fs::create_dir_all(directory)?;
        let (mut file, mut block) = (File::create(&written.path)?, Vec::new());
        keys.sort();
        for key in &keys {
            let records = records_of(key);
            block.put_slice(&key.to_bytes());
            block.put_u32_le(records.as_ref().len() as u32);
            for entry in records.as_ref() {
                put_entry(&mut block, entry);
            }
            if block.len() >= BLOCK_BYTES || Some(key) == keys.last() {
                written.pages.push((*key, Block::append(&mut file, &mut block)?));
            }
        }
        for versions in replaced.chunks(BLOCK_BYTES / VERSION_BYTES) {
            for version in versions {
                block.put_slice(&version.key);
                block.put_u64_le(version.lsn.0);
            }
            written.replaced.push(Block::append(&mut file, &mut block)?);
        }
        Ok(written)
    }

    /// Adds the records of the plan's pages, up to its position.
    pub fn add_records(&self, plan: &mut Plan) -> io::Result<()> {
        let (mut loaded, mut content) = (None, Vec::new());
        for (number, page) in (0..).zip(&plan.pages) {
            let index = self.pages.partition_point(|(last, _)| *last < page.key);
            let Some((_, block)) = self.pages.get(index) else {
                continue;
            };
            if loaded.replace(index) != Some(index) {
                content = block.read(&self.path)?;
            }
            let entries = entries_of(&page.key, &content)
                .chunks_exact(ENTRY_BYTES)
                .map(parse_entry);
            let visible = entries.filter(|entry| (page.hidden_below..=plan.at).contains(&entry.end));
            plan.records
                .extend(visible.map(|entry| PlannedRecord { page: number, entry }));
        }
        plan.records.sort_by_key(|record| record.entry.end);
        Ok(())
    }

    /// Returns the versions that the round's images have replaced, some at a time.
    pub fn replaced(&self) -> impl Iterator<Item = io::Result<Vec<VersionKey>>> {
        let parse = |version: &[u8]| {
            let (key, mut lsn) = version.split_at(PAGE_KEY_BYTES);
            VersionKey {
                key: key.to_vec(),
                lsn: Lsn(lsn.get_u64_le()),
            }
        };
        self.replaced.iter().map(move |block| {
            Ok(block
                .read(&self.path)?
                .chunks_exact(VERSION_BYTES)
                .map(parse)
                .collect())
        })
    }
}

impl Drop for RoundFile {
    fn drop(&mut self) {
        // The next engine removes what is left.
        let _ = fs::remove_file(&self.path);
    }
}

/// Finds a page in a block whose checksum has been checked.
fn entries_of<'a>(key: &PageKey, mut block: &'a [u8]) -> &'a [u8] {
    let wanted = key.to_bytes();
    while let Some((key, mut rest)) = block.split_first_chunk() {
        let bytes = rest.get_u32_le() as usize * ENTRY_BYTES;
        if *key == wanted {
            return &rest[..bytes];
        }
        block = &rest[bytes..];
    }
    &[]
}

fn put_entry(block: &mut Vec<u8>, entry: &IndexEntry) {
    block.put_u64_le(entry.start.0);
    block.put_u64_le(entry.end.0);
    block.put_u32_le(entry.position.file);
    block.put_u32_le(entry.position.offset);
    block.put_u32_le(entry.position.length);
    block.put_u8(entry.full.into());
}

fn parse_entry(mut bytes: &[u8]) -> IndexEntry {
    IndexEntry {
        start: Lsn(bytes.get_u64_le()),
        end: Lsn(bytes.get_u64_le()),
        position: LogPosition {
            file: bytes.get_u32_le(),
            offset: bytes.get_u32_le(),
            length: bytes.get_u32_le(),
        },
        full: bytes.get_u8() != 0,
    }
}
