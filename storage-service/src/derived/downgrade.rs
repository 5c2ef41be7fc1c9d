//! Replaces a segment's page store with one that release 0.2.0 can open.

use std::path::Path;

use super::DerivedError;
use super::background::cleanup::parse_page_key;
use super::content::import::{COPY_PREFIX, current_store, remove_replaced, replace_current, sync_directory};
use super::pages::chain::without_chain;
use super::snapshots::{INCOMING, LentSnapshots, remove_directory};
use super::store::{FjallSettings, FjallStore, PageStore, StoreError, has_format_3, write_format_3};

/// Also removes unfinished copies and snapshots. After a failure or a crash, the store is the one or the other. Blocks.
pub(crate) fn downgrade(root: &Path) -> Result<(), DerivedError> {
    if !root.exists() {
        return Ok(());
    }
    remove_directory(&root.join(INCOMING));
    LentSnapshots::open(root);
    remove_replaced(root)?;
    let Some(current) = current_store(root)?.filter(|store| !has_format_3(store)) else {
        return Ok(());
    };
    let name = format!("{COPY_PREFIX}{}", uuid::Uuid::new_v4().simple());
    let view = FjallStore::open(&current, &FjallSettings::default())?.view();
    let convert = |key: &[u8], stored| {
        let key = parse_page_key(key).ok_or_else(|| StoreError::Damaged("the key of a page".to_owned()))?;
        without_chain(key, stored, view.as_ref())
    };
    write_format_3(view.as_ref(), &root.join(&name), convert)
        .inspect_err(|_| remove_directory(&root.join(&name)))?;
    sync_directory(root)?;
    replace_current(root, &name)?;
    remove_replaced(root)
}
