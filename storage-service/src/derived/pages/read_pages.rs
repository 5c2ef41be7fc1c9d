//! Reads pages and sizes as of an LSN.

use bytes::Bytes;
use types::{Lsn, PageKey, RelFork};
use wal::{Page, set_page_checksum};

use super::build_page::{Scratch, build, compressed_images};
use super::stored_page::StoredPage;
use crate::derived::engine::{Counters, Engine};
use crate::derived::error::DerivedError;
use crate::derived::state::Plan;
use crate::derived::store::StoreView;

/// One page of an answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReadPage {
    Page(Box<Page>),
    /// All zeros.
    Zeros,
    /// The page cannot be built. The text names the record and the LSN.
    Failed(String),
}

/// How often to try to build a page while background work removes what it is built from.
const ATTEMPTS: usize = 5;

/// Number of pages that a thread takes at a time. Helpers are started only for more pages than this, because starting
/// one costs as much as building some pages.
const PAGES_PER_TASK: usize = 32;

/// Returns a page as of `at`. Relation pages have a checksum if the cluster uses checksums.
///
/// # Errors
/// `at` is not kept or not indexed, or the disk fails.
pub fn page(engine: &Engine, key: PageKey, at: Lsn) -> Result<ReadPage, DerivedError> {
    let mut pages = some_pages(engine, &[key], at, &mut Scratch::default())?;
    Ok(pages.pop().unwrap_or(ReadPage::Zeros))
}

/// Returns pages as of `at`, in the order of `keys`. If there are many, several threads build them.
///
/// # Errors
/// As for [`page`].
pub fn pages(engine: &Engine, keys: &[PageKey], at: Lsn) -> Result<Vec<ReadPage>, DerivedError> {
    let tasks: Vec<&[PageKey]> = keys.chunks(PAGES_PER_TASK).collect();
    let threads = &engine.settings.redo_threads;
    let pages = threads.run(
        &tasks,
        || true,
        |keys, scratch| some_pages(engine, keys, at, scratch),
    )?;
    Ok(pages.into_iter().flatten().collect())
}

/// Returns those of the pages that need no building, as they are stored.
///
/// # Errors
/// As for [`page`].
pub fn compressed_pages(
    engine: &Engine,
    keys: &[PageKey],
    at: Lsn,
) -> Result<Vec<Option<Bytes>>, DerivedError> {
    let (plan, view) = plan(engine, keys, at)?;
    let images = compressed_images(&plan, view.as_ref());
    Counters::add(
        &engine.counters.pages_served,
        images.iter().flatten().count() as u64,
    );
    Ok(images)
}

fn some_pages(
    engine: &Engine,
    keys: &[PageKey],
    at: Lsn,
    scratch: &mut Scratch,
) -> Result<Vec<ReadPage>, DerivedError> {
    let mut attempt = 1;
    let built = loop {
        let (plan, view) = plan(engine, keys, at)?;
        match build(
            &plan,
            view.as_ref(),
            engine.log.as_ref(),
            engine.facts().pg_major,
            scratch,
            &mut || {},
        ) {
            // The log may have been trimmed since the plan was made. If so, there are images by now.
            Err(DerivedError::Log { .. }) if attempt < ATTEMPTS => attempt += 1,
            result => break result?,
        }
    };
    let finished = keys.iter().zip(built).map(|(key, built)| {
        engine.unbuildable.note(*key, &built);
        finish(engine, *key, built.page)
    });
    Ok(finished.collect())
}

/// Returns the plan for building pages, and a view of the store from the same moment.
fn plan(engine: &Engine, keys: &[PageKey], at: Lsn) -> Result<(Plan, Box<dyn StoreView>), DerivedError> {
    let state = engine.state.read();
    if at > state.indexed {
        return Err(engine.not_indexed(at, state.indexed));
    }
    engine.check_share(&state, keys)?;
    let view = engine.store.view();
    let Some((mut plan, round)) = state.plan_in_past(keys, at) else {
        return Ok((state.plan(keys, at), view));
    };
    drop(state);
    round
        .file
        .add_records(&mut plan)
        .map_err(|error| DerivedError::Log {
            at,
            problem: error.to_string(),
        })?;
    Ok((plan, view))
}

fn finish(engine: &Engine, key: PageKey, page: StoredPage) -> ReadPage {
    match page {
        StoredPage::Zeros => ReadPage::Zeros,
        StoredPage::Unbuildable(why) => {
            Counters::add(&engine.counters.pages_failed, 1);
            ReadPage::Failed(why)
        }
        StoredPage::Image(mut page) => {
            if let PageKey::Relation { block, .. } = key
                && engine.facts().data_checksums
            {
                set_page_checksum(&mut page, block);
            }
            Counters::add(&engine.counters.pages_served, 1);
            ReadPage::Page(page)
        }
    }
}

/// Returns the number of blocks of a fork as of `at`, or `None` if the fork does not exist.
///
/// # Errors
/// As for [`page`].
pub fn size(engine: &Engine, fork: RelFork, at: Lsn) -> Result<Option<u32>, DerivedError> {
    let state = engine.state.read();
    if at > state.indexed {
        return Err(engine.not_indexed(at, state.indexed));
    }
    if !state.is_kept(at) {
        return Err(DerivedError::TooOld {
            asked: at,
            floor: state.applied,
        });
    }
    let view = engine.store.view();
    state.size(view.as_ref(), fork, at)
}
