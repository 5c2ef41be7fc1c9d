//! Replays the copying of a database as files (`XLOG_DBASE_CREATE_FILE_COPY`). The destination gets every page, size
//! and file that the source has as of the record.
//!
//! Such a record is a barrier for indexing. First, everything before it is persisted, and the record itself must be
//! safe from any cut. Then the copy is made inside the store and becomes the persisted state.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use types::{DatabaseKey, Lsn, PageKey, RelFileNode, RelFork};
use wal::{MetaChange, Record};

use super::cleanup::{fork_pages, parse_page_key};
use super::coalesce::{put_applied, put_reset};
use crate::derived::engine::Engine;
use crate::derived::error::DerivedError;
use crate::derived::pages::chain::without_chain;
use crate::derived::state::marks::Mark;
use crate::derived::state::meta_key::{MetaKey, MetaRange, encode_value};
use crate::derived::state::resets::{Dropped, Resets};
use crate::derived::state::{decode, decode_size, encode_size};
use crate::derived::store::{Space, StoreBatch, StoreView};

/// Bytes of images to copy in one commit.
const COPIED_BYTES_PER_BATCH: usize = 1 << 20;
const POLL: Duration = Duration::from_millis(50);

/// The state after the record.
pub struct Behind {
    pub mark: Mark,
    /// WAL segments that begin inside the record.
    pub boundaries: Vec<(MetaKey, Bytes)>,
}

/// Copies the database. Returns early, without any effect, if the log is cut in the meantime.
///
/// # Errors
/// The store fails, or the engine is stopped.
pub fn carry_out(
    engine: &Arc<Engine>,
    record: &Record<'_>,
    change: &MetaChange,
    behind: Behind,
    cuts: u64,
) -> Result<(), DerivedError> {
    engine.is_copying_database.store(true, Ordering::Relaxed);
    // After this, no other round is running, and no cut can undo the record.
    let outcome = match wait_until_persisted(engine, record.end, cuts) {
        Ok(true) => {
            let copied = copy(engine, record, change, behind);
            engine.state.write().round_target = None;
            copied
        }
        cut_or_stopped => cut_or_stopped.map(drop),
    };
    engine.is_copying_database.store(false, Ordering::Relaxed);
    outcome
}

fn copy(
    engine: &Arc<Engine>,
    record: &Record<'_>,
    change: &MetaChange,
    behind: Behind,
) -> Result<(), DerivedError> {
    let MetaChange::DatabaseCopied { from, to } = *change else {
        unreachable!("only copies are carried out here");
    };
    tracing::info!(?from, ?to, at = %record.end, "copying a database");
    // Taken together, because a reset is forgotten once what it hides is deleted.
    let (view, resets) = {
        let state = engine.state.read();
        (engine.store.view(), state.resets.clone())
    };
    let copy = Copy {
        engine,
        view: view.as_ref(),
        resets,
        from,
        to,
        at: record.end,
    };
    let mut last = StoreBatch::default();
    copy.sizes_and_pages(&mut last)?;
    copy.files(&mut last)?;
    for (key, value) in behind.boundaries {
        last.put(
            Space::Meta,
            &key.to_bytes(),
            record.end,
            encode_value(&Some(value)),
        );
    }
    let behind = behind.mark;
    engine.store.flush(Space::Pages)?;
    let reset = Dropped::Database(to);
    // The reset can be added before the copy exists, because there are no reads at the record's end yet. After a failed
    // attempt it is present twice.
    let id = engine.state.write().resets.push(record.end, reset);
    put_reset(&mut last, id, reset);
    put_applied(&mut last, &behind);
    engine.store.commit(last)?;
    engine.store.flush(Space::Meta)?;
    let saved = super::past::save(engine, behind.lsn, std::iter::empty(), &[]);
    let mut state = engine.state.write();
    state.indexed = behind.lsn;
    let lsn = behind.lsn;
    state.marks.push(behind, None);
    state.end_round(lsn, saved);
    engine.publish_indexed(&state);
    Ok(())
}

/// Waits until everything before the record is persisted and the record itself may be. From then on, no new read point
/// can be below it. Returns false if the log was cut.
fn wait_until_persisted(engine: &Engine, end: Lsn, cuts: u64) -> Result<bool, DerivedError> {
    loop {
        if engine.is_stopping() {
            return Err(DerivedError::Stopping);
        }
        let indexed = {
            let mut state = engine.state.write();
            if state.cuts != cuts {
                return Ok(false);
            }
            if state.applied == state.indexed && engine.persistable() >= end {
                state.round_target = Some(end);
                return Ok(true);
            }
            state.indexed
        };
        engine.want_applied(indexed);
        engine.wait_for_round(POLL);
    }
}

struct Copy<'a> {
    engine: &'a Engine,
    view: &'a dyn StoreView,
    resets: Resets,
    from: DatabaseKey,
    to: DatabaseKey,
    at: Lsn,
}

impl Copy<'_> {
    fn target(&self, fork: RelFork) -> RelFork {
        RelFork {
            rel: RelFileNode {
                spc: self.to.spc,
                db: self.to.db,
                rel: fork.rel.rel,
            },
            fork: fork.fork,
        }
    }

    /// Copies pages in batches. The sizes, which make the pages visible, go into the last commit.
    fn sizes_and_pages(&self, last: &mut StoreBatch) -> Result<(), DerivedError> {
        let range = MetaRange::sizes_of(self.from);
        let mut newest: Option<(RelFork, Lsn, Bytes)> = None;
        for version in self.view.scan(Space::Meta, &range.from, &range.to) {
            let (version, value) = version?;
            let Some(MetaKey::Size(fork)) = MetaKey::from_bytes(&version.key) else {
                return Err(DerivedError::Damaged("the key of a fork size".to_owned()));
            };
            // Versions of one key follow each other, oldest first.
            if let Some(previous) = newest.replace((fork, version.lsn, value))
                && previous.0 != fork
            {
                self.fork(previous, last)?;
            }
        }
        newest.map_or(Ok(()), |newest| self.fork(newest, last))
    }

    fn fork(
        &self,
        (fork, lsn, value): (RelFork, Lsn, Bytes),
        last: &mut StoreBatch,
    ) -> Result<(), DerivedError> {
        let hidden = self.resets.hidden_size(fork, self.at);
        let Some(size) = decode(&value)?.filter(|_| lsn >= hidden) else {
            return Ok(());
        };
        let blocks = decode_size(&size)?;
        let target = MetaKey::Size(self.target(fork));
        last.put(
            Space::Meta,
            &target.to_bytes(),
            self.at,
            encode_value(&Some(encode_size(blocks))),
        );
        self.pages(fork, blocks)
    }

    fn pages(&self, fork: RelFork, blocks: u32) -> Result<(), DerivedError> {
        let range = fork_pages(fork, 0);
        let mut batch = StoreBatch::default();
        let mut newest: Option<(PageKey, Lsn, Bytes)> = None;
        for version in self.view.scan(Space::Pages, &range.from, &range.to) {
            let (version, image) = version?;
            let key = parse_page_key(&version.key)
                .ok_or_else(|| DerivedError::Damaged("the key of a page".to_owned()))?;
            if let Some(previous) = newest.replace((key, version.lsn, image))
                && previous.0 != key
            {
                self.page(previous, blocks, &mut batch)?;
            }
            if batch.bytes() >= COPIED_BYTES_PER_BATCH {
                self.engine.store.commit(std::mem::take(&mut batch))?;
            }
        }
        if let Some(newest) = newest {
            self.page(newest, blocks, &mut batch)?;
        }
        self.engine.store.commit(batch)?;
        Ok(())
    }

    fn page(
        &self,
        (key, lsn, image): (PageKey, Lsn, Bytes),
        blocks: u32,
        batch: &mut StoreBatch,
    ) -> Result<(), DerivedError> {
        let PageKey::Relation { rel: fork, block } = key else {
            return Ok(());
        };
        let hidden = self.resets.hidden_page(&key, self.at);
        if block < blocks && lsn >= hidden && self.engine.share().holds(&key) {
            let copy = PageKey::Relation {
                rel: self.target(fork),
                block,
            };
            batch.put(
                Space::Pages,
                &copy.to_bytes(),
                self.at,
                without_chain(key, image, self.view)?,
            );
        }
        Ok(())
    }

    fn files(&self, last: &mut StoreBatch) -> Result<(), DerivedError> {
        let state = self.engine.state.read();
        let applied = state.applied;
        let pairs = [
            (MetaKey::Database(self.from), MetaKey::Database(self.to)),
            (MetaKey::RelationMap(self.from), MetaKey::RelationMap(self.to)),
        ];
        for (from, to) in pairs {
            let value = state.meta(self.view, &from, applied)?;
            last.put(Space::Meta, &to.to_bytes(), self.at, encode_value(&value));
        }
        Ok(())
    }
}
