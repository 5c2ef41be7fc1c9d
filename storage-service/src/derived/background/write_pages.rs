//! The first step of a round: writes the new versions of some pages, and finds the versions that they replace.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use bytes::Bytes;
use types::{Lsn, PageKey};

use super::chains::take_chains;
use super::versions::Versions;
use crate::derived::engine::{Counters, Engine};
use crate::derived::error::DerivedError;
use crate::derived::pages::build_page::{Scratch, build};
use crate::derived::state::index::{Pending, Portion};
use crate::derived::state::pins::PinnedPositions;
use crate::derived::state::{Plan, State};
use crate::derived::store::{Space, StoreBatch, StoreView, VersionKey};

struct Output<'a> {
    engine: &'a Engine,
    view: &'a dyn StoreView,
    held: PinnedPositions,
    /// A past round deletes the versions that its own have replaced.
    in_past: RangeInclusive<Lsn>,
    /// New versions that only readers at old positions see.
    for_held: BTreeSet<(PageKey, Lsn)>,
    batch: StoreBatch,
    superseded: Vec<VersionKey>,
}

/// Returns the versions that the new ones replace. Calls `after_step` as [`build`] does, and after each page.
pub fn write_pages(
    engine: &Engine,
    pending: &Pending,
    portion: &Portion,
    target: Lsn,
    scratch: &mut Scratch,
    after_step: &mut impl FnMut(),
) -> Result<Vec<VersionKey>, DerivedError> {
    let state = engine.state.read();
    let (held, view) = (state.pins.positions(), engine.store.view());
    let held_plans = plans_of_held(&state, &held, &portion.keys, target);
    let mut plan = state.plan_portion(pending, portion, target);
    let mut output = Output {
        engine,
        view: view.as_ref(),
        held,
        in_past: state.oldest_pages() + 1..=state.applied,
        for_held: BTreeSet::new(),
        batch: StoreBatch::default(),
        superseded: Vec::new(),
    };
    drop(state);
    let (view, log, pg_major) = (view.as_ref(), engine.log.as_ref(), engine.facts().pg_major);
    for plan in held_plans {
        for (page, built) in plan
            .pages
            .iter()
            .zip(build(&plan, view, log, pg_major, scratch, after_step)?)
        {
            if let Some(version) = built.version.filter(|_| built.has_records)
                && output.for_held.insert((page.key, version))
            {
                output
                    .batch
                    .put(Space::Pages, &page.key.to_bytes(), version, built.page.to_bytes());
            }
            scratch.give_back(built.page);
        }
    }
    for (page, version, chain) in take_chains(&mut plan, view, log, pg_major)? {
        output.put(page, (version, Some(chain.base)), chain.to_bytes())?;
        after_step();
    }
    let built = build(&plan, view, log, pg_major, scratch, after_step)?;
    // Pages that were dropped after their records have no records left in the plan.
    for (page, built) in plan
        .pages
        .iter()
        .zip(built)
        .filter(|(_, built)| built.has_records)
    {
        engine.unbuildable.note(page.key, &built);
        if let Some(version) = built.version {
            output.put(page.key, (version, None), built.page.to_bytes())?;
            scratch.give_back(built.page);
            Counters::add(&engine.counters.images_written, 1);
            after_step();
        }
    }
    engine.store.commit(output.batch)?;
    Ok(output.superseded)
}

impl Output<'_> {
    /// Adds the newest version of a page, with its base if it is a chain.
    fn put(
        &mut self,
        page: PageKey,
        (version, base): (Lsn, Option<Lsn>),
        value: Bytes,
    ) -> Result<(), DerivedError> {
        let key = page.to_bytes();
        let mut versions = Versions::of_page(self.view, &key)?;
        for (_, lsn) in self.for_held.range((page, Lsn::INVALID)..=(page, Lsn::MAX)) {
            versions.insert(*lsn, None);
        }
        versions.insert(version, base);
        for (lsn, until) in versions.replaced_by(version) {
            if self.held.sees(lsn, until) {
                // Count each kept version once. In the next round, another version is between it and the newest one.
                let is_news = until == version || self.for_held.contains(&(page, lsn));
                Counters::add(&self.engine.counters.images_held, u64::from(is_news));
                self.engine.held_pages.lock().insert(page);
            } else if !self.in_past.contains(&until) {
                let key = key.to_vec();
                self.superseded.push(VersionKey { key, lsn });
            }
        }
        self.batch.put(Space::Pages, &key, version, value);
        Ok(())
    }
}

/// Returns a plan for each pinned position between the persisted state and `target`. It covers those of the pages that
/// records have changed by then.
fn plans_of_held(state: &State, held: &PinnedPositions, keys: &[PageKey], target: Lsn) -> Vec<Plan> {
    let plan = |at: Lsn| {
        let has_records = |key: &&PageKey| !state.index.records(key, state.applied + 1..=at).is_empty();
        let keys: Vec<PageKey> = keys.iter().filter(has_records).copied().collect();
        state.plan(&keys, at)
    };
    held.between(state.applied, target).map(plan).collect()
}
