//! A page store with corrupted files. The corruption is where it really happens: below the engine's own checksums.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};

use storage_service::derived::{Derived, ReadPage, RecordLog};
use storage_service::log::{LogPosition, LogRecords};
use types::{Lsn, PageKey, RelFork};

use crate::derived_support::{MemoryLog, Node, main_fork, wait_until};

pub const BLOCKS: u32 = 50;

pub fn table() -> RelFork {
    main_fork(16384)
}

pub fn key(block: u32) -> PageKey {
    PageKey::Relation { rel: table(), block }
}

/// Bytes that do not compress.
pub fn noise(seed: u32) -> Vec<u8> {
    let mut state = u64::from(seed) * 2 + 1;
    let next = |_| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        (state >> 32) as u8
    };
    (0..6000).map(next).collect()
}

/// Returns a node with a table whose pages are all persisted.
pub fn node_with_a_table() -> Node {
    let mut node = Node::new();
    for block in 0..BLOCKS {
        let record = node.writer.heap_insert(table(), block, 1, &noise(block));
        node.append(record);
    }
    node.coalesce();
    node
}

pub fn files_below(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(files_below(&path));
        } else {
            files.push(path);
        }
    }
    files
}

pub fn flip_a_bit(path: &Path, at: usize) {
    let mut content = fs::read(path).unwrap();
    content[at] ^= 1;
    fs::write(path, content).unwrap();
}

fn copy_directory(from: &Path) -> tempfile::TempDir {
    let copy = tempfile::tempdir().unwrap();
    for file in files_below(from) {
        let to = copy.path().join(file.strip_prefix(from).unwrap());
        fs::create_dir_all(to.parent().unwrap()).unwrap();
        fs::copy(&file, &to).unwrap();
    }
    copy
}

/// Opens a node's directory, or a copy of it, over the node's log.
pub fn open(directory: &Path, node: &Node) -> Derived {
    let log = Arc::clone(&node.log) as Arc<dyn RecordLog>;
    Derived::open(directory, node.settings.clone(), log, node.view.subscribe())
}

#[test]
fn one_rotten_page_is_refused_and_holds_up_no_other() {
    let node = node_with_a_table();
    let end = node.end();
    node.derived.shut_down();
    let values: Vec<PathBuf> = files_below(node.directory.path())
        .into_iter()
        .filter(|path| path.parent().is_some_and(|parent| parent.ends_with("blobs")))
        .collect();
    assert_eq!(values.len(), 1, "{values:?}");
    let middle = fs::metadata(&values[0]).unwrap().len() as usize * 2 / 5;
    flip_a_bit(&values[0], middle);

    let mut node = node.restart();
    let all: Vec<PageKey> = (0..BLOCKS).map(key).collect();
    let pages = node.derived.pages(&all, end).unwrap();
    let bad: Vec<usize> = (0..all.len())
        .filter(|block| matches!(pages[*block], ReadPage::Failed(_)))
        .collect();
    assert_eq!(bad.len(), 1, "{bad:?}");
    let noted = node.derived.unbuildable_pages(10);
    assert_eq!(noted.len(), 1, "peers are asked for it: {noted:?}");
    assert_eq!(noted[0].key, all[bad[0]]);

    // Records for this page and for the others are persisted nevertheless.
    for block in 0..BLOCKS {
        let record = node.writer.heap_insert(table(), block, 2, &[1; 100]);
        node.append(record);
    }
    node.coalesce();
    let end = node.end();
    let pages = node.derived.pages(&all, end).unwrap();
    let is_good = |(block, page): (usize, &ReadPage)| block == bad[0] || matches!(page, ReadPage::Page(_));
    assert!(pages.iter().enumerate().all(is_good));

    // A peer's copy replaces the page, and survives a restart.
    let record = node.writer.full_page(main_fork(16385), 0, 1);
    node.append(record);
    node.make_durable();
    node.wait_indexed();
    let end = node.end();
    assert!(node.derived.take_copy(all[bad[0]], &[7; 8192], end).unwrap());
    let node = node.restart();
    assert_eq!(node.fill(table(), bad[0] as u32, end), Some(7));
}

/// The log votes without pages, so the node must start whatever has happened to them.
#[test]
fn a_node_starts_whatever_file_of_its_page_store_has_rotted() {
    let node = node_with_a_table();
    let end = node.end();
    let all: Vec<PageKey> = (0..BLOCKS).map(key).collect();
    let expected = node.derived.pages(&all, end).unwrap();
    node.derived.shut_down();
    let directory = node.directory.path();
    let mut unusable = 0;
    for path in files_below(directory) {
        let name = path.strip_prefix(directory).unwrap();
        let length = fs::metadata(&path).unwrap().len() as usize;
        let is_needed = !name.to_string_lossy().contains("blobs");
        if length == 0 || !is_needed {
            continue;
        }
        let copy = copy_directory(directory);
        flip_a_bit(&copy.path().join(name), length / 3);
        let derived = open(copy.path(), &node);
        match derived.pages(&all, end) {
            Ok(pages) => {
                for (page, expected) in pages.iter().zip(&expected) {
                    let is_refused = matches!(page, ReadPage::Failed(_));
                    assert!(is_refused || page == expected, "{}: another page", name.display());
                }
            }
            Err(error) if derived.base().is_none() => {
                unusable += 1;
                assert!(derived.damage().is_some(), "{}: {error}", name.display());
                assert!(error.to_string().contains("serves no pages"), "{error}");
                assert!(derived.stats().stalled.is_some());
                assert_eq!(derived.log_floor().0, 0, "all of the log is kept");
            }
            Err(_) => {}
        }
        derived.shut_down();
    }
    assert!(
        unusable > 3,
        "{unusable} files without which the store cannot be opened"
    );
}

/// A log whose first read panics.
struct PanicsOnce {
    log: Arc<MemoryLog>,
    has_panicked: AtomicBool,
}

impl RecordLog for PanicsOnce {
    fn read_records(&self, previous_end: Lsn, max_bytes: usize, found: &mut LogRecords) -> io::Result<()> {
        assert!(self.has_panicked.swap(true, Ordering::Relaxed), "once");
        self.log.read_records(previous_end, max_bytes, found)
    }

    fn read_each(
        &self,
        positions: &mut dyn Iterator<Item = LogPosition>,
        buffer: &mut Vec<u8>,
        take: &mut dyn FnMut(&[u8]) -> bool,
    ) -> io::Result<()> {
        self.log.read_each(positions, buffer, take)
    }
}

#[test]
fn indexing_goes_on_after_a_panic() {
    let mut node = Node::new();
    node.derived.shut_down();
    let record = node.writer.full_page(table(), 0, 1);
    let end = node.append(record);
    let log = Arc::new(PanicsOnce {
        log: Arc::clone(&node.log),
        has_panicked: AtomicBool::new(false),
    });
    let view = node.view.subscribe();
    let derived = Derived::open(node.directory.path(), node.settings.clone(), log, view);
    wait_until("it has panicked", || {
        derived.stats().stalled.is_some_and(|why| why.contains("panic"))
    });
    derived.try_store_again(); // as upkeep does
    wait_until("the record is indexed", || derived.indexed_lsn() == end);
    assert_eq!(derived.stats().stalled, None);
}
