//! Placeholders for forks whose pages stay on the nodes, in a copy that is made for `pg_upgrade`.
//!
//! A placeholder is one block that is no valid page. A server that reads the fork fails, and does not take it for empty.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use pgdata::{BLOCKS_PER_FILE, Failure, Layout, class_catalog, user_file_numbers};
use types::{BLOCK_SIZE, DatabaseKey, RelFileNode, RelFork};

/// Forks up to this size are copied. `pg_dump` reads sequences, and an extension's library may read its settings.
const MAX_COPIED_BLOCKS: u32 = 8;
/// It covers the page header, whose flags are then invalid.
const TEXT: &str = "pg_quorum keeps the pages of this file on the storage nodes: ";

/// Forks, each with its number of blocks.
type Forks = Vec<(RelFork, u32)>;

fn database_of(RelFileNode { spc, db, .. }: RelFileNode) -> DatabaseKey {
    DatabaseKey { spc, db }
}

/// Returns the content of a fork's placeholder.
pub fn content(fork: RelFork) -> Vec<u8> {
    format!("{:BLOCK_SIZE$}", format!("{TEXT}{fork}")).into_bytes()
}

/// Whether a fork's first page is that of any placeholder.
pub fn is_placeholder(page: &[u8]) -> bool {
    page.starts_with(TEXT.as_bytes())
}

/// Returns the forks that [`place`] reads.
pub(super) fn class_catalogs(layout: &Layout, forks: &[(RelFork, u32)]) -> Forks {
    let databases = BTreeSet::from_iter(forks.iter().map(|(fork, _)| database_of(fork.rel)));
    let catalogs = BTreeSet::from_iter(databases.into_iter().filter_map(|it| class_catalog(layout, it)));
    Vec::from_iter(
        forks
            .iter()
            .copied()
            .filter(|(fork, _)| catalogs.contains(&fork.rel)),
    )
}

/// Writes the placeholders. Returns their forks, and the others.
pub(super) fn place(
    layout: &Layout,
    class_catalogs: &[(RelFork, u32)],
    forks: &[(RelFork, u32)],
) -> pgdata::Result<(Forks, Forks)> {
    let catalogs = BTreeSet::from_iter(class_catalogs.iter().map(|(fork, _)| fork.rel));
    let users = BTreeMap::from_iter(
        catalogs
            .into_iter()
            .map(|it| (database_of(it), user_file_numbers(layout, it))),
    );
    let (left_out, copied): (Forks, Forks) = forks.iter().partition(|(RelFork { rel, .. }, blocks)| {
        *blocks > MAX_COPIED_BLOCKS
            && users
                .get(&database_of(*rel))
                .is_some_and(|it| it.contains(&rel.rel))
    });
    for &(fork, blocks) in &left_out {
        let first = layout.relation_file(fork, 0);
        fs::write(&first, content(fork)).map_err(Failure::file("write", &first))?;
        let others = (1..=blocks / BLOCKS_PER_FILE).map(|number| layout.relation_file(fork, number));
        for path in others.filter(|path| path.exists()) {
            fs::remove_file(&path).map_err(Failure::file("remove", &path))?;
        }
    }
    Ok((left_out, copied))
}
