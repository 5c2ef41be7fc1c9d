//! Builds pages by applying records to base images.
//!
//! Several pages are built together. Their records are read in one pass over the log, each record is read and decoded
//! once for all the pages that it changes, and all records of a page change one buffer in place.

use types::{BLOCK_SIZE, Lsn, PgMajor};
use wal::{Page, Record, WalError};

use super::stored_page::StoredPage;
use crate::derived::error::DerivedError;
use crate::derived::record_log::RecordLog;
use crate::derived::state::{Plan, PlannedPage, PlannedRecord};
use crate::derived::store::{Space, StoreError, StoreView};

/// A page as of the plan's LSN.
#[derive(Debug)]
pub struct BuiltPage {
    pub page: StoredPage,
    /// LSN of the last change to the page, or `None` if nothing is known about the page, which then reads as zeros.
    pub version: Option<Lsn>,
    /// Whether the plan has records for this page.
    pub has_records: bool,
}

/// Buffers that are reused from one call to the next.
#[derive(Default)]
pub struct Scratch {
    records: Vec<u8>,
    pages: Vec<Box<Page>>,
}

impl Scratch {
    /// Returns a page buffer with arbitrary content.
    fn page(&mut self) -> Box<Page> {
        self.pages.pop().unwrap_or_else(|| Box::new([0; BLOCK_SIZE]))
    }

    /// Takes back a buffer that is no longer needed.
    pub fn give_back(&mut self, page: StoredPage) {
        if let StoredPage::Image(page) = page {
            self.pages.push(page);
        }
    }
}

/// A page that is being built.
struct UnfinishedPage {
    page: StoredPage,
    version: Option<Lsn>,
    has_records: bool,
}

/// The ends of a page's last records in a plan.
#[derive(Clone, Copy, Default)]
struct LastRecords {
    /// End of the last record. `last_full` is the end of the last one that sets the whole page; earlier records do not
    /// matter.
    last: Option<Lsn>,
    last_full: Option<Lsn>,
}

/// Builds the plan's pages, in the plan's order. `view` must have been taken together with the plan, or later. `after_step` is called
/// after each base image and each record. It may sleep, but must not use `log`, which may be in the middle of a read.
///
/// # Errors
/// The store or the log cannot be read, or the plan is for an LSN that is not kept. A page that redo cannot build is
/// not an error: it is returned as [`StoredPage::Unbuildable`].
pub fn build(
    plan: &Plan,
    view: &dyn StoreView,
    log: &dyn RecordLog,
    pg_major: PgMajor,
    scratch: &mut Scratch,
    after_step: &mut impl FnMut(),
) -> Result<Vec<BuiltPage>, DerivedError> {
    let mut seen = vec![LastRecords::default(); plan.pages.len()];
    for record in &plan.records {
        let seen = &mut seen[record.page as usize];
        seen.last = Some(record.entry.end);
        if record.entry.full {
            seen.last_full = seen.last;
        }
    }
    let mut works = Vec::with_capacity(plan.pages.len());
    let mut wanted_behind = Vec::with_capacity(plan.pages.len());
    for (page, seen) in plan.pages.iter().zip(&seen) {
        let (work, behind) = UnfinishedPage::begin(plan, page, seen, view, scratch)?;
        works.push(work);
        wanted_behind.push(behind);
        after_step();
    }
    apply_all(
        plan,
        &mut works,
        &wanted_behind,
        log,
        pg_major,
        &mut scratch.records,
        after_step,
    )?;
    Ok(works.into_iter().map(UnfinishedPage::finish).collect())
}

impl UnfinishedPage {
    /// Finds the base image. The records that end after the returned LSN are to be applied to it; only the first of
    /// them can be one that sets the whole page.
    fn begin(
        plan: &Plan,
        planned: &PlannedPage,
        seen: &LastRecords,
        view: &dyn StoreView,
        scratch: &mut Scratch,
    ) -> Result<(UnfinishedPage, Lsn), DerivedError> {
        let (mut page, base_lsn) = match seen.last_full {
            Some(_) if plan.unchanged_until.is_none() => (StoredPage::Zeros, None),
            _ => find_base(plan, planned, view, scratch)?,
        };
        let in_base = base_lsn.unwrap_or(Lsn::INVALID);
        let begins_full = seen.last_full.filter(|full| *full > in_base);
        let mut behind = begins_full.map_or(in_base, |full| Lsn(full.0 - 1));
        let version = seen.last.filter(|last| *last > behind).or(base_lsn);
        if let StoredPage::Unbuildable(_) = page {
            if begins_full.is_some() {
                page = StoredPage::Zeros;
            } else {
                behind = Lsn::MAX; // it stays as it is until a record sets it as a whole
            }
        }
        if page == StoredPage::Zeros && seen.last.is_some_and(|last| last > behind) {
            let mut zeros = scratch.page();
            zeros.fill(0);
            page = StoredPage::Image(zeros);
        }
        let work = UnfinishedPage {
            page,
            version,
            has_records: seen.last.is_some(),
        };
        Ok((work, behind))
    }

    /// Applies a record to the page. `record` is an error if the record was skipped during indexing.
    fn apply(&mut self, plan: &Plan, planned: &PlannedRecord, record: Result<&Record<'_>, &WalError>) {
        let StoredPage::Image(page) = &mut self.page else {
            return; // it is broken already
        };
        let key = &plan.pages[planned.page as usize].key;
        let applied = record
            .map_err(|refusal| format!("{key}: {refusal}"))
            .and_then(|record| {
                let context = plan.contexts.at(record.start);
                wal::apply(record, key, page, &context)
                    .map_err(|error| format!("{error} [{}/{}]", record.rmgr, record.kind_name()))
            });
        if let Err(why) = applied {
            // No later record sets the whole page.
            self.page = StoredPage::Unbuildable(why);
        }
    }

    fn finish(self) -> BuiltPage {
        let page = match self.page {
            StoredPage::Image(page) => StoredPage::from_page(page),
            other => other,
        };
        BuiltPage {
            page,
            version: self.version,
            has_records: self.has_records,
        }
    }
}

/// Returns the newest image that can serve as the base, or zeros.
fn find_base(
    plan: &Plan,
    planned: &PlannedPage,
    view: &dyn StoreView,
    scratch: &mut Scratch,
) -> Result<(StoredPage, Option<Lsn>), DerivedError> {
    let newest_of = plan.unchanged_until.unwrap_or(plan.at);
    // One damaged image must not hold up all the others. Readers of this page ask another node.
    let newest = match view.newest(Space::Pages, &planned.key.to_bytes(), newest_of) {
        Err(StoreError::Damaged(problem)) => {
            let why = format!("the stored image of {} cannot be read: {problem}", planned.key);
            return Ok((StoredPage::Unbuildable(why), None));
        }
        newest => newest?,
    };
    let Some((lsn, bytes)) = newest.filter(|(lsn, _)| *lsn >= planned.hidden_below) else {
        return match plan.unchanged_until {
            Some(floor) => Err(DerivedError::TooOld {
                asked: plan.at,
                floor,
            }),
            None => Ok((StoredPage::Zeros, None)),
        };
    };
    if lsn > plan.at {
        return Err(DerivedError::TooOld {
            asked: plan.at,
            floor: newest_of,
        });
    }
    let page = StoredPage::from_bytes(&bytes, scratch.page()).unwrap_or_else(|error| {
        tracing::error!(key = %planned.key, %lsn, %error, "a stored page is damaged");
        StoredPage::Unbuildable(format!(
            "the stored image of {} at {lsn} is damaged: {error}",
            planned.key
        ))
    });
    Ok((page, Some(lsn)))
}

/// Applies the plan's records in order, but only those that end after their page's LSN in `wanted_behind`. A record is
/// read and decoded once for all the pages that it changes.
fn apply_all(
    plan: &Plan,
    works: &mut [UnfinishedPage],
    wanted_behind: &[Lsn],
    log: &dyn RecordLog,
    pg_major: PgMajor,
    buffer: &mut Vec<u8>,
    after_step: &mut impl FnMut(),
) -> Result<(), DerivedError> {
    let is_wanted = |planned: &&PlannedRecord| planned.entry.end > wanted_behind[planned.page as usize];
    let mut last = Lsn::INVALID;
    let mut positions = plan.records.iter().filter(is_wanted).filter_map(|planned| {
        let is_another = std::mem::replace(&mut last, planned.entry.end) != planned.entry.end;
        is_another.then_some(planned.entry.position)
    });
    let mut wanted = plan.records.iter().filter(is_wanted).peekable();
    let read = log.read_each(&mut positions, buffer, &mut |bytes| {
        let Some(planned) = wanted.next() else {
            return false;
        };
        let entry = planned.entry;
        let mut record = Record::empty(pg_major);
        let read = record.read(entry.start, entry.end, bytes);
        let record = read.as_ref().map(|()| &record);
        works[planned.page as usize].apply(plan, planned, record);
        while let Some(planned) = wanted.next_if(|other| other.entry.end == entry.end) {
            works[planned.page as usize].apply(plan, planned, record);
        }
        after_step();
        true
    });
    read.map_err(|error| DerivedError::Log {
        at: wanted.next().map_or(Lsn::INVALID, |planned| planned.entry.start),
        problem: error.to_string(),
    })
}
