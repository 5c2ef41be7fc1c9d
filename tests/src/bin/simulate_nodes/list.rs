//! The clients' data: a list to which each write appends its number, as a row of a heap page. The positions go round the pages.

use std::sync::Arc;

use testkit::records::WalWriter;
use types::{ForkNumber, Lsn, RelFileNode, RelFork};
use wal::RawRecord;

use crate::kernel::TAG;

pub const FORK: RelFork = RelFork {
    rel: RelFileNode {
        spc: 1663,
        db: 5,
        rel: 16384,
    },
    fork: ForkNumber::Main,
};
/// One in each of four shares.
pub const BLOCKS: [u32; 4] = [4095, 4096, 8192, 12288];
/// The most rows that the pages hold. One takes 36 bytes.
pub const CAPACITY: usize = 226 * BLOCKS.len();

/// `SizeOfPageHeaderData`, and the offset of a row's data in its tuple.
const HEADER_BYTES: usize = 24;

pub struct Record {
    pub raw: RawRecord,
    /// The write that it appends, if it changes a page.
    pub write: Option<usize>,
}

pub type Log = Vec<Arc<Record>>;

/// The part of a page that depends on the log.
#[derive(PartialEq, Eq, Debug, Default)]
pub struct Rows {
    pub lsn: Lsn,
    pub writes: Vec<usize>,
}

impl Record {
    pub fn append(wal: &mut WalWriter, position: usize, write: usize) -> Record {
        let (block, offset) = (BLOCKS[position % BLOCKS.len()], position / BLOCKS.len() + 1);
        Record {
            raw: wal.heap_insert(
                FORK,
                block,
                offset as u16,
                &[TAG, (write as u32).to_le_bytes()].concat(),
            ),
            write: Some(write),
        }
    }
}

/// Returns the records that end at or before `end`.
pub fn up_to(log: &[Arc<Record>], end: Lsn) -> &[Arc<Record>] {
    &log[..log.partition_point(|record| record.raw.end <= end)]
}

/// Returns the records that end after `previous_end`, and at or before `end`.
pub fn between(log: &[Arc<Record>], previous_end: Lsn, end: Lsn) -> &[Arc<Record>] {
    &up_to(log, end)[up_to(log, previous_end.min(end)).len()..]
}

pub fn bytes_of(records: &[Arc<Record>]) -> Vec<u8> {
    Vec::from_iter(records.iter().map(|record| &record.raw.bytes[..])).concat()
}

/// Returns what each page must hold after a log. It does not use the product's redo.
pub fn expected_pages(log: &[Arc<Record>]) -> Vec<Rows> {
    let mut pages = Vec::from_iter(BLOCKS.map(|_| Rows::default()));
    let rows = log
        .iter()
        .filter_map(|record| Some((record.raw.end, record.write?)));
    for (position, (end, write)) in rows.enumerate() {
        let page = &mut pages[position % BLOCKS.len()];
        page.lsn = end;
        page.writes.push(write);
    }
    pages
}

/// Returns the list that the pages hold.
pub fn list_of(pages: &[Rows]) -> Vec<usize> {
    let row = |position: usize| {
        pages[position % BLOCKS.len()]
            .writes
            .get(position / BLOCKS.len())
            .copied()
    };
    (0..).map_while(row).collect()
}

impl Rows {
    /// Reads a heap page (`bufpage.h`, `itemid.h`, 15.18).
    pub fn of(page: &[u8]) -> Rows {
        let number = |at: usize, bytes: usize| {
            page[at..at + bytes]
                .iter()
                .rfold(0, |high, &byte| high << 8 | usize::from(byte))
        };
        let line_pointers = (HEADER_BYTES..number(12, 2)).step_by(4);
        Rows {
            lsn: Lsn((number(0, 4) << 32 | number(4, 4)) as u64),
            writes: line_pointers
                .map(|at| number((number(at, 2) & 0x7fff) + HEADER_BYTES + TAG.len(), 4))
                .collect(),
        }
    }
}
