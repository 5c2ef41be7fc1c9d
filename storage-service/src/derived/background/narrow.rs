//! Narrows the store to a smaller share. The coalescing thread does this between its rounds.
//!
//! 1. Persist the share. A restart then never takes a store with gaps for a wider one.
//! 2. When no reader at an old position needs the other pages, refuse them and stop indexing them.
//! 3. When a round has passed their last records, delete them. A restart begins this step again.
//! 4. Free their space. The archive waits for that: its snapshot would have the parent's size, and would keep those files.

use std::sync::atomic::Ordering;
use std::time::Instant;

use types::{Lsn, Share};

use super::cleanup::{DELETIONS_PER_BATCH, END_OF_KEYS, parse_page_key};
use crate::derived::engine::Engine;
use crate::derived::store::{Space, StoreBatch};
use crate::derived::{DerivedError, ImportedBase};

/// Versions to look at before other work gets its turn.
const VERSIONS_AT_ONCE: usize = 2 * DELETIONS_PER_BATCH;

/// The progress of narrowing.
pub struct Narrowing {
    /// As it is persisted.
    base: ImportedBase,
    stage: Stage,
}

enum Stage {
    Done,
    /// Replicas below this position may have no other holder of the pages.
    WaitingForReaders(Lsn),
    /// The index has records of the other pages up to here.
    WaitingForRound(Lsn),
    /// The next stored key to look at.
    Deleting(Vec<u8>),
    Reclaiming,
}

impl Narrowing {
    pub fn resume(engine: &Engine) -> Narrowing {
        let stage = match engine.base.is_narrowing {
            true => Stage::Deleting(Vec::new()),
            false => Stage::Done,
        };
        Narrowing {
            base: engine.base,
            stage,
        }
    }

    /// Does a part of the work that is due. Returns whether more is due.
    ///
    /// # Errors
    /// The store fails.
    pub fn step(&mut self, engine: &Engine) -> Result<bool, DerivedError> {
        let permitted = *engine.permitted_share.lock();
        if permitted != self.base.share && self.base.share.covers(permitted) {
            tracing::info!(from = %self.base.share, to = %permitted, "narrowing the page store");
            self.persist(engine, permitted, true)?;
            self.stage = Stage::WaitingForReaders(engine.persistable());
        }
        let share = self.base.share;
        match &self.stage {
            Stage::Done => return Ok(false),
            Stage::WaitingForReaders(position) => {
                // Reads check the share under this lock, together with taking their view of the store.
                let state = engine.state.write();
                let oldest_replica = state.replicas.lowest(state.oldest_pages(), Instant::now());
                let is_read =
                    state.pins.lowest().is_some() || oldest_replica.is_some_and(|at| at < *position);
                // The copy of a database has a target, too.
                if is_read || state.round_target.is_some() {
                    return Ok(false);
                }
                engine.share.store(share.number(), Ordering::Release);
                self.stage = Stage::WaitingForRound(state.indexed);
            }
            Stage::WaitingForRound(end) => {
                let state = engine.state.read();
                if state.applied < state.indexed.min(*end) {
                    drop(state);
                    engine.store_demand.raise(engine.persistable().min(*end));
                    return Ok(false);
                }
                self.stage = Stage::Deleting(Vec::new());
            }
            Stage::Deleting(from) => match delete_some(engine, share, from)? {
                Some(next) => self.stage = Stage::Deleting(next),
                None => {
                    engine.store.flush(Space::Pages)?;
                    let hidden_below = |key: &_| if share.holds(key) { Lsn::INVALID } else { Lsn::MAX };
                    engine.unbuildable.forget_dropped(hidden_below);
                    self.stage = Stage::Reclaiming;
                }
            },
            Stage::Reclaiming => {
                if !super::reclaim::step(engine, &mut || {})? {
                    self.persist(engine, share, false)?;
                    self.stage = Stage::Done;
                    tracing::info!(%share, "the pages outside the share are deleted");
                }
            }
        }
        Ok(true)
    }

    fn persist(&mut self, engine: &Engine, share: Share, is_narrowing: bool) -> Result<(), DerivedError> {
        let base = ImportedBase {
            share,
            is_narrowing,
            ..self.base
        };
        base.persist(engine.store.as_ref())?;
        self.base = base;
        engine.is_narrowing.store(is_narrowing, Ordering::Release);
        Ok(())
    }
}

/// Deletes some of the versions outside `share`, from the stored key `from` on. Returns where to continue.
fn delete_some(engine: &Engine, share: Share, from: &[u8]) -> Result<Option<Vec<u8>>, DerivedError> {
    let view = engine.store.view();
    let (mut batch, mut next) = (StoreBatch::default(), None);
    for (number, version) in view.versions(Space::Pages, from, END_OF_KEYS).enumerate() {
        let version = version?;
        if number >= VERSIONS_AT_ONCE && version.key != from {
            next = Some(version.key);
            break;
        }
        if parse_page_key(&version.key).is_some_and(|key| !share.holds(&key)) {
            batch.delete(Space::Pages, &version);
        }
    }
    engine.store.commit(batch)?;
    Ok(next)
}
