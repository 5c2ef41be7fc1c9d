//! Chooses the pages of a round that get a [`Chain`] instead of an image, and makes their chains.

use types::{Lsn, PageKey, PgMajor};
use wal::Record;

use crate::derived::error::DerivedError;
use crate::derived::pages::build_page::newest_images;
use crate::derived::pages::chain::{Chain, MAX_BYTES, RECORD_HEADER_BYTES};
use crate::derived::record_log::RecordLog;
use crate::derived::state::{Plan, PlannedRecord};
use crate::derived::store::StoreView;

/// Adjacent pages whose records are this near in the log were changed by one sweep, such as a vacuum. They get images, because they
/// are likely to be read together.
const SWEEP_BYTES: u64 = 16 << 10;

/// A page's records in a plan.
#[derive(Clone, Copy, Default)]
struct Changes {
    /// At least what they add to a chain.
    bytes: usize,
    first: Lsn,
    last: Lsn,
    has_full: bool,
}

/// Returns a chain and its LSN for each page with few changes, and removes these pages from the plan.
///
/// # Errors
/// The log cannot be read.
pub fn take_chains(
    plan: &mut Plan,
    view: &dyn StoreView,
    log: &dyn RecordLog,
    pg_major: PgMajor,
) -> Result<Vec<(PageKey, Lsn, Chain)>, DerivedError> {
    let changes = changes(plan);
    let candidates = Vec::from_iter((0..changes.len()).filter(|page| is_candidate(plan, &changes, *page)));
    let pages = Vec::from_iter(candidates.iter().map(|page| &plan.pages[*page]));
    let mut chains = Vec::from_iter(changes.iter().map(|_| None));
    for (page, newest) in candidates.into_iter().zip(newest_images(plan, &pages, view)) {
        // An interrupted round, or mending, may have stored some of the changes.
        let usable = plan.pages[page].hidden_below..changes[page].first;
        let newest = newest.ok().flatten().filter(|(lsn, _)| usable.contains(lsn));
        let chain = newest.and_then(|(lsn, stored)| Chain::after(lsn, &stored, pg_major));
        chains[page] = chain.filter(|chain| chain.has_room_for(changes[page].bytes));
    }
    add_records(plan, &mut chains, log, pg_major)?;

    let (mut taken, mut numbers) = (Vec::new(), Vec::new());
    for ((page, chain), changes) in std::mem::take(&mut plan.pages)
        .into_iter()
        .zip(chains)
        .zip(changes)
    {
        numbers.push(chain.is_none().then_some(plan.pages.len() as u32));
        match chain {
            Some(chain) => taken.push((page.key, changes.last, chain)),
            None => plan.pages.push(page),
        }
    }
    let renumbered = |record: &PlannedRecord| {
        let page = numbers[record.page as usize]?;
        Some(PlannedRecord { page, ..*record })
    };
    plan.records = plan.records.iter().filter_map(renumbered).collect();
    Ok(taken)
}

fn changes(plan: &Plan) -> Vec<Changes> {
    let mut all = vec![Changes::default(); plan.pages.len()];
    for PlannedRecord { page, entry } in &plan.records {
        let changes = &mut all[*page as usize];
        if changes.bytes == 0 {
            changes.first = entry.end;
        }
        changes.bytes += RECORD_HEADER_BYTES + entry.end.bytes_since(entry.start) as usize;
        changes.last = entry.end;
        changes.has_full |= entry.full;
    }
    all
}

fn is_candidate(plan: &Plan, changes: &[Changes], page: usize) -> bool {
    let (own, PageKey::Relation { rel, block }) = (changes[page], plan.pages[page].key) else {
        return false;
    };
    let is_in_sweep_with = |other: usize, block: u32| {
        plan.pages
            .get(other)
            .is_some_and(|it| it.key == PageKey::Relation { rel, block })
            && changes[other].last.0.abs_diff(own.last.0) <= SWEEP_BYTES
    };
    (1..=MAX_BYTES).contains(&own.bytes)
        && !own.has_full
        && !is_in_sweep_with(page.wrapping_sub(1), block.wrapping_sub(1))
        && !is_in_sweep_with(page + 1, block.wrapping_add(1))
}

/// A page with a record that cannot be decoded loses its chain, so that the round notes it as unbuildable.
fn add_records(
    plan: &Plan,
    chains: &mut [Option<Chain>],
    log: &dyn RecordLog,
    pg_major: PgMajor,
) -> Result<(), DerivedError> {
    let wanted = Vec::from_iter(
        plan.records
            .iter()
            .filter(|record| chains[record.page as usize].is_some()),
    );
    let mut records = wanted.chunk_by(|one, next| one.entry.end == next.entry.end);
    let mut positions = records.clone().map(|same| same[0].entry.position);
    let read = log.read_each(&mut positions, &mut Vec::new(), &mut |bytes| {
        for PlannedRecord { page, entry } in records.next().into_iter().flatten() {
            let chain = &mut chains[*page as usize];
            chain.take_if(|_| Record::parse(entry.start, entry.end, bytes, pg_major).is_err());
            if let Some(chain) = chain {
                chain.push(entry.start..entry.end, plan.contexts.at(entry.start), bytes);
            }
        }
        true
    });
    let problem = match (read, records.next()) {
        (Ok(()), None) => return Ok(()),
        (Ok(()), Some(_)) => "a record is missing".to_owned(),
        (Err(error), _) => error.to_string(),
    };
    let at = wanted.first().map_or(Lsn::INVALID, |record| record.entry.start);
    Err(DerivedError::Log { at, problem })
}
