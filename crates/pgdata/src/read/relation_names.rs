//! Finds the names of relations by their file numbers, in the catalogs of a data directory in which no server runs.
//!
//! The names are for display only. Rows are used as they are on the pages, the newest last, whether or not a
//! transaction sees them.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use types::{BLOCK_SIZE, DatabaseKey, ForkNumber, RelFileNode, RelFork};

use crate::layout::{DEFAULT_TABLESPACE, GLOBAL_TABLESPACE, Layout};

/// The OIDs of catalogs, which never change (`pg_class.h`, `pg_database.h`, `pg_namespace.h`, 15.18).
const PG_CLASS: u32 = 1259;
const PG_DATABASE: u32 = 1262;
const PG_NAMESPACE: u32 = 2615;
/// `pg_largeobject` and its index, the only catalogs whose files `pg_upgrade` takes over (`get_rel_infos_query`, info.c, 18.6).
const LARGE_OBJECTS: [u32; 2] = [2613, 2683];
/// `FirstNormalObjectId`.
const FIRST_USER_OID: u32 = 16384;
/// The OID of `template1`, which also has the names of relations that all databases share.
const TEMPLATE1: u32 = 1;
/// `NAMEDATALEN`.
const NAME_BYTES: usize = 64;

/// The name of a relation, for display.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RelationName {
    /// `None` if all databases share the relation.
    pub database: Option<String>,
    /// Includes the schema.
    pub relation: String,
    pub is_index: bool,
}

/// A row of `pg_class`.
struct Class {
    oid: u32,
    name: String,
    namespace: u32,
    /// 0 if the number is in the relation map.
    filenode: u32,
    kind: u8,
}

impl RelationName {
    /// Finds the name of a relation. Returns `None` if the catalogs do not have it or cannot be read.
    pub fn find(layout: &Layout, rel: RelFileNode) -> Option<RelationName> {
        let is_shared = rel.spc == GLOBAL_TABLESPACE;
        let db = if is_shared { TEMPLATE1 } else { rel.db };
        // Catalogs are in their database's own tablespace, as are most of its other relations.
        let (spc, map) = [DEFAULT_TABLESPACE, rel.spc]
            .map(|spc| (spc, RelationMap::read(&layout.database(DatabaseKey { spc, db }))))
            .into_iter()
            .find(|(_, map)| !map.entries.is_empty())?;
        let file = |rel| RelFileNode { spc, db, rel };
        let classes: Vec<Class> = rows(layout, file(map.filenode(PG_CLASS)?))
            .iter()
            .filter_map(|row| Class::read(layout, row))
            .collect();
        let mapped = match is_shared {
            true => RelationMap::read(&layout.join("global")).oid(rel.rel),
            false => map.oid(rel.rel),
        };
        let class = classes.iter().rev().find(|class| match mapped {
            Some(oid) => class.oid == oid,
            None => class.filenode == rel.rel,
        })?;
        let namespaces = classes.iter().rev().find(|class| class.oid == PG_NAMESPACE)?;
        let schema = name_of(layout, file(namespaces.filenode), class.namespace)?;
        let database = match is_shared {
            true => None,
            false => Some(database_name(layout, db)?),
        };
        Some(RelationName {
            database,
            relation: format!("{schema}.{}", class.name),
            is_index: matches!(class.kind, b'i' | b'I'),
        })
    }
}

/// Returns the file of a database's `pg_class`, if it is in this tablespace.
#[doc(hidden)]
pub fn class_catalog(
    layout: &Layout,
    database @ DatabaseKey { spc, db }: DatabaseKey,
) -> Option<RelFileNode> {
    let rel = RelationMap::read(&layout.database(database)).filenode(PG_CLASS)?;
    Some(RelFileNode { spc, db, rel })
}

/// Returns the file numbers that only users' relations and large objects have in a [`class_catalog`].
#[doc(hidden)]
pub fn user_file_numbers(
    layout: &Layout,
    catalog @ RelFileNode { spc, db, .. }: RelFileNode,
) -> BTreeSet<u32> {
    let mapped = RelationMap::read(&layout.database(DatabaseKey { spc, db })).entries;
    let (mut users, mut catalogs) = (
        BTreeSet::new(),
        BTreeSet::from_iter(mapped.iter().map(|entry| entry.1)),
    );
    for class in rows(layout, catalog)
        .iter()
        .filter_map(|row| Class::read(layout, row))
    {
        match class.oid >= FIRST_USER_OID || LARGE_OBJECTS.contains(&class.oid) {
            true => users.insert(class.filenode),
            false => catalogs.insert(class.filenode),
        };
    }
    &users - &catalogs
}

fn database_name(layout: &Layout, db: u32) -> Option<String> {
    let rel = RelFileNode {
        spc: GLOBAL_TABLESPACE,
        db: 0,
        rel: RelationMap::read(&layout.join("global")).filenode(PG_DATABASE)?,
    };
    name_of(layout, rel, db)
}

/// Returns the name of an object from a catalog whose rows begin with OID and name.
fn name_of(layout: &Layout, catalog: RelFileNode, oid: u32) -> Option<String> {
    let rows = rows(layout, catalog);
    let row = rows.iter().rev().find(|row| word(row, 0) == Some(oid))?;
    name(row)
}

impl Class {
    /// `FormData_pg_class` (`pg_class.h`, 15.18).
    fn read(layout: &Layout, row: &[u8]) -> Option<Class> {
        Some(Class {
            oid: word(row, 0)?,
            name: name(row)?,
            namespace: word(row, 68)?,
            filenode: word(row, 88)?,
            kind: *row.get(layout.version.relkind_offset)?,
        })
    }
}

fn word(bytes: &[u8], at: usize) -> Option<u32> {
    let bytes = bytes.get(at..)?.first_chunk::<4>()?;
    Some(u32::from_le_bytes(*bytes))
}

fn half_word(bytes: &[u8], at: usize) -> Option<usize> {
    let bytes = bytes.get(at..)?.first_chunk::<2>()?;
    Some(usize::from(u16::from_le_bytes(*bytes)))
}

fn name(row: &[u8]) -> Option<String> {
    let field = row.get(4..4 + NAME_BYTES)?;
    let end = field.iter().position(|byte| *byte == 0)?;
    Some(String::from_utf8_lossy(&field[..end]).into_owned())
}

/// Returns the user data of all rows in a catalog's first file, or nothing if the file cannot be read.
fn rows(layout: &Layout, rel: RelFileNode) -> Vec<Vec<u8>> {
    let fork = RelFork {
        rel,
        fork: ForkNumber::Main,
    };
    let file = fs::read(layout.relation_file(fork, 0)).unwrap_or_default();
    file.chunks_exact(BLOCK_SIZE).flat_map(rows_of_page).collect()
}

/// `PageHeaderData`, `ItemIdData`, `HeapTupleHeaderData` (15.18).
fn rows_of_page(page: &[u8]) -> Vec<Vec<u8>> {
    const PAGE_HEADER_BYTES: usize = 24;
    const LOWER_AT: usize = 12;
    const NORMAL: u32 = 1;
    const DATA_OFFSET_AT: usize = 22;
    let lower = half_word(page, LOWER_AT).unwrap_or(0).min(page.len());
    let row = |at: usize| {
        let pointer = word(page, at)?;
        let (offset, flags, length) = (pointer & 0x7FFF, pointer >> 15 & 3, pointer >> 17);
        let tuple = page.get(offset as usize..)?.get(..length as usize)?;
        let data = tuple.get(usize::from(*tuple.get(DATA_OFFSET_AT)?)..)?;
        (flags == NORMAL).then(|| data.to_vec())
    };
    (PAGE_HEADER_BYTES..lower).step_by(4).filter_map(row).collect()
}

/// `pg_filenode.map` (`RelMapFile`, `relmapper.c` 15.18): the file numbers of catalogs that are not in `pg_class`.
struct RelationMap {
    /// OID and file number.
    entries: Vec<(u32, u32)>,
}

impl RelationMap {
    /// Reads the map from a directory. It is empty if the file cannot be read.
    fn read(directory: &Path) -> RelationMap {
        let file = fs::read(directory.join("pg_filenode.map")).unwrap_or_default();
        let count = word(&file, 4).unwrap_or(0) as usize;
        let entry = |at: usize| Some((word(&file, at)?, word(&file, at + 4)?));
        RelationMap {
            entries: (8..file.len()).step_by(8).take(count).filter_map(entry).collect(),
        }
    }

    fn filenode(&self, oid: u32) -> Option<u32> {
        let entry = self.entries.iter().find(|entry| entry.0 == oid);
        entry.map(|entry| entry.1)
    }

    fn oid(&self, filenode: u32) -> Option<u32> {
        let entry = self.entries.iter().find(|entry| entry.1 == filenode);
        entry.map(|entry| entry.0)
    }
}
