//! Turns the log into pages in the background, and forgets what is no longer needed.
//!
//! Each round has a target: a mark that no cut can undo and below which the writer no longer reads. The order of the
//! steps makes it safe to stop a round anywhere, and reads never see it half done:
//!
//! 1. Write a version of every changed page, with the LSN of its last change, in any order and on several threads: an image, or a
//!    chain of records. They are not needed before step 3, but they are correct, so those of an interrupted round do no harm.
//! 2. Flush the images to disk. Then commit metadata, resets and the mark, which is the new persisted position, in one
//!    commit, and flush that too.
//! 3. Make the index and the overlay forget what is persisted. From here on, reads below the target are refused.
//! 4. Delete superseded versions and what the resets hide, then the resets themselves.
//!
//! Readers may hold positions below the target. For each of these, step 1 also writes an image, step 2 writes the
//! metadata that is visible there, and step 4 keeps what is visible there. For a replica below the target, step 3 saves the
//! index in a file, and step 4 is put off ([`past`]).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use types::{BLOCK_SIZE, Lsn};
use uuid::Uuid;

use super::cleanup::{self, Leftovers};
use super::duty_cycle::{Activity, DutyCycle};
use super::narrow::Narrowing;
use super::past;
use super::write_pages::write_pages;
use crate::derived::engine::{BackgroundWork, Counters, Engine};
use crate::derived::error::DerivedError;
use crate::derived::pages::build_page::Scratch;
use crate::derived::state::State;
use crate::derived::state::index::{PendingPage, Portion};
use crate::derived::state::marks::Mark;
use crate::derived::state::meta_key::{MetaKey, VolumeItem, encode_value};
use crate::derived::state::resets::{Dropped, ResetId};
use crate::derived::store::{Space, StoreBatch, VersionKey};

/// A page with at least this many records in a round counts as hot: it changes all the time.
const HOT_PAGE_RECORDS: usize = 512;
/// How often to check whether a round is due: while there is log that has not become pages, and while there is none.
const POLL: Duration = Duration::from_millis(100);
const IDLE_POLL: Duration = Duration::from_secs(1);
/// How long to wait before retrying a failed round.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Runs the coalescing thread until the engine is stopped.
pub fn run(engine: &Arc<Engine>) {
    let activity = Activity::default();
    let mut leftovers = Leftovers::default();
    let mut narrowing = Narrowing::resume(engine);
    let mut size = RoundSize::random();
    while !engine.is_stopping() {
        engine.measure_disk();
        engine.follow_allowance();
        pause_for_attach(engine);
        engine.store.set_incremental_writeback(activity.is_busy(engine));
        let is_narrowing = narrow(engine, &mut narrowing, &activity);
        let quiet_for = activity.quiet_for(engine);
        let applied = engine.state.read().applied;
        let is_out_of_turn = quiet_for >= engine.settings.idle_before_round || is_wanted(engine, applied);
        match due_target(engine, quiet_for, size) {
            None => match clean_up(engine, &mut leftovers) {
                Ok(false) if !is_narrowing => wait_for_work(engine),
                Ok(_) => {}
                Err(error) => {
                    engine.set_failure(BackgroundWork::Coalescing, &error);
                    engine.pause(RETRY_PAUSE);
                }
            },
            Some(target) => match round(engine, target, &activity) {
                Ok(()) => {
                    engine.clear_failure(BackgroundWork::Coalescing);
                    engine.round_end.notify();
                    // The log can be trimmed now.
                    engine.settings.clock.note_activity();
                    size = match is_out_of_turn {
                        true => RoundSize::random(),
                        false => RoundSize::FULL,
                    };
                }
                Err(DerivedError::Stopping) => return,
                Err(error) => {
                    engine.state.write().round_target = None;
                    engine.set_failure(BackgroundWork::Coalescing, &error);
                    engine.pause(RETRY_PAUSE);
                }
            },
        }
    }
}

/// Does a step of narrowing the store. Returns whether another one is due.
fn narrow(engine: &Engine, narrowing: &mut Narrowing, activity: &Activity) -> bool {
    let mut duty_cycle = DutyCycle::begin(engine, activity);
    match narrowing.step(engine) {
        Ok(is_due) => {
            if is_due {
                engine.settings.clock.note_activity();
                duty_cycle.rest();
            }
            is_due
        }
        Err(error) => {
            engine.set_failure(BackgroundWork::Coalescing, &error);
            engine.pause(RETRY_PAUSE);
            false
        }
    }
}

/// Deletes some of what readers at old positions have given up since the last round. Returns whether there may be more.
fn clean_up(engine: &Engine, leftovers: &mut Leftovers) -> Result<bool, DerivedError> {
    past::expire(engine)?;
    let applied = engine.state.read().applied;
    let has_hidden = cleanup::delete_hidden(engine, applied)?;
    Ok(leftovers.delete_some(engine)? || has_hidden)
}

/// The share of the settings' limits at which a round is due.
///
/// All members get the same log. With equal limits they would build pages at the same moments, so that no quorum is free of
/// that work, and nodes in one process would need their most memory together. A rest or a request brings them in step. The
/// next round therefore has a random size, which shifts all later ones.
#[derive(Clone, Copy)]
struct RoundSize(f64);

impl RoundSize {
    const FULL: RoundSize = RoundSize(1.0);
    const SMALLEST: f64 = 0.25;

    fn random() -> RoundSize {
        let chance = f64::from(Uuid::new_v4().as_fields().0) / f64::from(u32::MAX);
        RoundSize(Self::SMALLEST + (1.0 - Self::SMALLEST) * chance)
    }

    fn of(self, limit: u64) -> u64 {
        (limit as f64 * self.0) as u64
    }
}

/// Whether somebody has asked for a round beyond `applied`.
pub fn is_wanted(engine: &Engine, applied: Lsn) -> bool {
    engine.store_demand.through() > applied
}

/// Returns how much is left of the pause for a server that attaches. There is none if a round is wanted, or the index needs its memory.
fn rest_of_pause(engine: &Engine, is_wanted: bool) -> Option<Duration> {
    let expected_at = (*engine.attach_expected_at.lock())?;
    let is_over = is_wanted || engine.is_memory_short.load(Ordering::Acquire) || engine.is_stopping();
    let rest = engine.settings.attach_pause.checked_sub(expected_at.elapsed());
    rest.filter(|_| !is_over)
}

pub fn pause_for_attach(engine: &Engine) {
    let applied = engine.state.read().applied;
    while let Some(rest) = rest_of_pause(engine, is_wanted(engine, applied)) {
        let is_over = |wanted| rest_of_pause(engine, wanted > applied).is_none();
        engine.store_demand.sleep(rest, is_over);
    }
}

/// Sleeps until a round may be due.
fn wait_for_work(engine: &Engine) {
    let applied = engine.state.read().applied;
    let has_log = engine.view.borrow().scl > applied;
    if has_log || is_wanted(engine, applied) {
        engine.pause(POLL);
    } else {
        // No records are arriving, and an import may begin during this sleep.
        engine.store.set_incremental_writeback(false);
        let longest = match engine.settings.clock.is_idle() {
            // The indexing thread ends this sleep when log arrives.
            true => engine.settings.clock.idle_settings().interval,
            false => engine.settings.idle_before_round.clamp(POLL, IDLE_POLL),
        };
        let permitted = *engine.permitted_share.lock();
        let is_awake =
            |wanted| wanted > applied || engine.is_stopping() || *engine.permitted_share.lock() != permitted;
        engine.store_demand.sleep(longest, is_awake);
    }
}

/// Returns the target of the round that is due now, or `None` if a round is not worthwhile yet.
fn due_target(engine: &Engine, quiet_for: Duration, size: RoundSize) -> Option<Mark> {
    let mut state = engine.state.write();
    let is_wanted = is_wanted(engine, state.applied);
    let mut limit = engine.persistable();
    let must_go_on = is_wanted
        || engine.charged_bytes(&state) > engine.settings.replica_index_bytes()
        || limit.bytes_since(state.applied) >= engine.settings.overdue_wal_bytes();
    let applied = state.applied;
    if !must_go_on && let Some(position) = state.replicas.lowest(applied, Instant::now()) {
        limit = limit.min(position);
    }
    let target = state.marks.at_or_below(limit)?;
    if target.lsn <= state.applied {
        return None;
    }
    let is_due = is_wanted
        || engine.charged_bytes(&state) as u64 > size.of(engine.settings.round_index_bytes() as u64)
        || target.lsn.bytes_since(state.applied) >= size.of(engine.settings.round_wal_bytes)
        || quiet_for >= engine.settings.idle_before_round;
    if !is_due {
        return None;
    }
    let target = target.clone();
    state.round_target = Some(target.lsn);
    Some(target)
}

fn round(engine: &Arc<Engine>, target: Mark, activity: &Activity) -> Result<(), DerivedError> {
    let threads = &engine.settings.redo_threads;
    let divide = |pages| portions(pages, engine.settings.pages_per_batch, threads.count());
    let may_help = || !activity.is_busy(engine);
    let may_help_now = may_help(); // it looks at the state, too
    let pending = engine
        .state
        .read()
        .index
        .pending(target.lsn, threads, may_help_now, divide);
    let work = |portion: &Portion, scratch: &mut Scratch| {
        pause_for_attach(engine);
        if engine.is_stopping() {
            return Err(DerivedError::Stopping);
        }
        let mut duty_cycle = DutyCycle::begin(engine, activity);
        let superseded = write_pages(engine, &pending, portion, target.lsn, scratch, &mut || {
            duty_cycle.rest_if_due();
        })?;
        duty_cycle.rest();
        Ok(superseded)
    };
    let superseded = threads.run(&pending.portions, may_help, work)?;
    pause_for_attach(engine);
    let metas = persist(engine, &target)?;
    let mut superseded: Vec<VersionKey> = superseded.into_iter().flatten().collect();
    let keys = pending
        .portions
        .iter()
        .flat_map(|portion| portion.keys.iter().copied());
    let saved = past::save(engine, target.lsn, keys, &superseded);
    if saved.is_some() {
        superseded.clear();
    }
    {
        let mut state = engine.state.write();
        state.end_round(target.lsn, saved);
        engine.publish_indexed(&state);
        // This needs the resets, which are deleted below.
        let resets = &state.resets;
        engine
            .unbuildable
            .forget_dropped(|key| resets.hidden_page(key, target.lsn));
    }
    Counters::add(&engine.counters.rounds, 1);
    tracing::debug!(through = %target.lsn, portions = pending.portions.len(), "persisted a round of pages");
    cleanup::delete_superseded(engine, superseded)?;
    cleanup::delete_old_metadata(engine, &metas, target.lsn)?;
    past::expire(engine)?;
    revoke_expensive_pins(engine);
    cleanup::delete_hidden(engine, target.lsn)?;
    // After a restart, deletions that were lost would be repeated only when their pages change again.
    engine.store.flush(Space::Pages)?;
    Ok(engine.store.flush(Space::Meta)?)
}

/// Revokes the pins of readers at old positions if too much is kept for them, on disk or in memory.
fn revoke_expensive_pins(engine: &Engine) {
    let images = engine.counters.images_held.load(Ordering::Relaxed) * BLOCK_SIZE as u64;
    let mut state = engine.state.write();
    let applied = state.applied;
    if state.pins.lowest().is_none_or(|lowest| lowest >= applied) {
        engine.counters.images_held.store(0, Ordering::Relaxed);
        return;
    }
    // What was dropped after a pinned position must stay hidden, but cannot be deleted yet.
    let resets = state.resets.bytes();
    if images > engine.settings.held_bytes || resets > engine.settings.held_reset_bytes() {
        let revoked = state.pins.revoke_below(applied);
        tracing::warn!(
            revoked,
            images,
            resets,
            "too much is kept for readers at old positions; these readers are refused from now on"
        );
    }
}

/// Divides a round into portions that a thread handles in one go. Hot pages come first, so that no thread is still busy
/// with one of them after the others have finished. The records of hot pages are spread over the whole log, which is
/// read once per portion. Hot pages are therefore grouped, into no more portions than there are threads if
/// `pages_per_portion` allows it.
fn portions(pages: Vec<PendingPage>, pages_per_portion: usize, threads: usize) -> Vec<Vec<PendingPage>> {
    let is_hot = |page: &PendingPage| page.record_count >= HOT_PAGE_RECORDS;
    let (mut hot, cold): (Vec<_>, Vec<_>) = pages.into_iter().partition(is_hot);
    hot.sort_by_key(|page| std::cmp::Reverse(page.record_count));
    let hot_portions = hot.len().min(threads.max(hot.len().div_ceil(pages_per_portion)));
    let mut portions = vec![(0, Vec::new()); hot_portions];
    for page in hot {
        let has_room = |(_, pages): &&mut (usize, Vec<_>)| pages.len() < pages_per_portion;
        let lightest = portions
            .iter_mut()
            .filter(has_room)
            .min_by_key(|(records, _)| *records);
        if let Some((records, pages)) = lightest {
            *records += page.record_count;
            pages.push(page);
        }
    }
    let cold = cold.chunks(pages_per_portion).map(<[_]>::to_vec);
    portions.into_iter().map(|(_, pages)| pages).chain(cold).collect()
}

/// Performs step 2. Returns the new version of each changed metadata item, by stored key and LSN.
fn persist(engine: &Engine, target: &Mark) -> Result<Vec<VersionKey>, DerivedError> {
    let mut batch = StoreBatch::default();
    let mut written = Vec::new();
    {
        let state = engine.state.read();
        for held in state.pins.positions().between(state.applied, target.lsn) {
            // These versions are the same or older, so none of them is returned as the newest.
            put_overlay(&state, held, &mut batch, &mut Vec::new());
        }
        put_overlay(&state, target.lsn, &mut batch, &mut written);
        for (id, dropped) in state.resets.between(state.applied, target.lsn) {
            put_reset(&mut batch, id, dropped);
        }
    }
    written.push(put_applied(&mut batch, target));
    // Flush the images first, so that a persisted position never lacks one of them.
    engine.store.flush(Space::Pages)?;
    engine.store.commit(batch)?;
    engine.store.flush(Space::Meta)?;
    Ok(written)
}

fn put_overlay(state: &State, target: Lsn, batch: &mut StoreBatch, written: &mut Vec<VersionKey>) {
    for (key, lsn, value) in state.overlay.newest_of_all(target) {
        if let Some(MetaKey::Size(fork)) = MetaKey::from_bytes(key)
            && lsn < state.resets.hidden_size(fork, target)
        {
            continue;
        }
        batch.put(Space::Meta, key, lsn, encode_value(&value));
        written.push(VersionKey {
            key: key.clone(),
            lsn,
        });
    }
}

/// Adds a reset to the batch, so that what was dropped stays hidden after a restart.
pub fn put_reset(batch: &mut StoreBatch, (lsn, number): ResetId, dropped: Dropped) {
    let key = MetaKey::Reset { lsn, number }.to_bytes();
    batch.put(Space::Meta, &key, lsn, encode_value(&Some(dropped.to_bytes())));
}

/// Adds the persisted position to the batch.
pub fn put_applied(batch: &mut StoreBatch, mark: &Mark) -> VersionKey {
    let key = MetaKey::Volume(VolumeItem::Applied).to_bytes();
    batch.put(Space::Meta, &key, mark.lsn, encode_value(&Some(mark.to_bytes())));
    VersionKey { key, lsn: mark.lsn }
}
