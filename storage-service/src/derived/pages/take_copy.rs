//! A peer's copy of a page that cannot be built here.

use types::{Lsn, PageKey};
use wal::Page;

use super::build_page::{BuiltPage, Scratch, build};
use super::stored_page::StoredPage;
use crate::derived::engine::{Counters, Engine};
use crate::derived::error::DerivedError;
use crate::derived::store::{Space, StoreBatch};

/// Stores a peer's copy of a page as of `at` if the page still cannot be built here. Returns whether the copy was
/// stored.
///
/// `at` must be durable in the quorum, so that no cut undoes what is stored. Reads below `at` are refused as before.
///
/// # Errors
/// `at` is not indexed or no longer kept, or the store fails.
pub fn take_copy(engine: &Engine, key: PageKey, copy: &Page, at: Lsn) -> Result<bool, DerivedError> {
    let (plan, view) = {
        let state = engine.state.read();
        let durable = { *engine.view.borrow() };
        let known = state.indexed.min(durable.vdl).min(durable.scl);
        if at > known {
            return Err(engine.not_indexed(at, known));
        }
        engine.check_share(&state, &[key])?;
        (state.plan(&[key], at), engine.store.view())
    };
    let built = build(
        &plan,
        view.as_ref(),
        engine.log.as_ref(),
        engine.facts().pg_major,
        &mut Scratch::default(),
        &mut || {},
    )?;
    let is_unbuildable = |built: &BuiltPage| matches!(built.page, StoredPage::Unbuildable(_));
    for built in &built {
        engine.unbuildable.note(key, built);
    }
    // A record that sets the whole page and is not persisted yet would take precedence over the copy.
    let is_full_pending = plan.records.iter().any(|record| record.entry.full);
    if is_full_pending || !built.iter().all(is_unbuildable) {
        return Ok(false);
    }
    let mut batch = StoreBatch::default();
    let image = StoredPage::from_page(Box::new(*copy));
    batch.put(Space::Pages, &key.to_bytes(), at, image.to_bytes());
    engine.store.commit(batch)?;
    engine.store.flush(Space::Pages)?;
    let mended = BuiltPage {
        page: image,
        version: Some(at),
        has_records: false,
    };
    engine.unbuildable.note(key, &mended);
    Counters::add(&engine.counters.pages_mended, 1);
    tracing::info!(%key, %at, "a peer's copy replaces a page that could not be built here");
    Ok(true)
}
