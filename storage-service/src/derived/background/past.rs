//! Keeps finished rounds while replicas read in them, within limits, and deletes what they have replaced afterwards.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use types::{BLOCK_SIZE, Lsn, PageKey};

use super::cleanup;
use crate::derived::engine::Engine;
use crate::derived::error::DerivedError;
use crate::derived::state::State;
use crate::derived::state::past_round::{PastRound, RoundFile};
use crate::derived::store::{Space, VersionKey};

/// Saves the round that is about to end at `to`, if a replica needs it. It has changed the pages `keys`. The result is for
/// [`State::end_round`]; if there is one, the versions in `replaced` must stay in the store.
pub fn save(
    engine: &Engine,
    to: Lsn,
    keys: impl Iterator<Item = PageKey>,
    replaced: &[VersionKey],
) -> Option<PastRound> {
    let (from, contexts) = {
        let state = engine.state.read();
        needed_from(engine, &state, to).filter(|position| *position < to)?;
        (state.applied, state.contexts.clone())
    };
    let records_of = |key: &PageKey| engine.state.read().index.records(key, from + 1..=to);
    match RoundFile::write(&engine.past_directory, keys.collect(), records_of, replaced) {
        Ok(file) => Some(PastRound {
            from,
            to,
            contexts,
            file,
            _log: engine.log.hold(from),
        }),
        Err(error) => {
            tracing::warn!(%error, "could not save the index: replicas below {to} lose their positions here");
            None
        }
    }
}

/// Returns the lowest position of a replica that may be kept when the persisted state is at `applied`.
fn needed_from(engine: &Engine, state: &State, applied: Lsn) -> Option<Lsn> {
    if engine.is_disk_short.load(Ordering::Relaxed) {
        return None;
    }
    let within_limit = Lsn(applied.0.saturating_sub(engine.settings.max_replica_lag_bytes));
    state
        .replicas
        .lowest_of_pages(within_limit.max(state.oldest_pages()), Instant::now())
}

/// Gives up the rounds that no replica needs, and the oldest ones while too much is kept.
///
/// # Errors
/// The store fails.
pub fn expire(engine: &Engine) -> Result<(), DerivedError> {
    while let Some(round) = take_expired(engine) {
        for versions in round.file.replaced() {
            match versions {
                Ok(versions) => cleanup::delete_superseded(engine, versions)?,
                Err(error) => {
                    tracing::warn!(%error, "some replaced images stay until their pages change again")
                }
            }
        }
        engine.store.flush(Space::Pages)?;
        cleanup::delete_hidden(engine, round.to)?;
        // The log can be trimmed now.
        engine.settings.clock.note_activity();
    }
    Ok(())
}

fn take_expired(engine: &Engine) -> Option<Arc<PastRound>> {
    let mut state = engine.state.write();
    let oldest = state.past.front()?;
    let images: u64 = state.past.iter().map(|round| round.file.replaced_images).sum();
    let is_affordable = images * BLOCK_SIZE as u64 <= engine.settings.held_bytes
        && state.resets.bytes() <= engine.settings.held_reset_bytes();
    if is_affordable
        && needed_from(engine, &state, state.applied).is_some_and(|position| position < oldest.to)
    {
        return None;
    }
    state.past.pop_front()
}
