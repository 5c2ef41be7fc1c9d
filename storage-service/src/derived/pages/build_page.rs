//! Builds pages by applying records to base images.
//!
//! Several pages are built together. Their records are read in one pass over the log, each record is read and decoded
//! once for all the pages that it changes, and all records of a page change one buffer in place.

use bytes::Bytes;
use types::{BLOCK_SIZE, Lsn, PgMajor};
use wal::{Page, Record, WalError};

use super::chain::{Chain, redo};
use super::stored_page::StoredPage;
use crate::derived::error::DerivedError;
use crate::derived::record_log::RecordLog;
use crate::derived::state::{Plan, PlannedPage, PlannedRecord};
use crate::derived::store::{Space, StoreError, StoreView};

/// How many base images to look up together, between two calls that may pause.
const IMAGES_PER_LOOKUP: usize = 32;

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
    let needs_base = |seen: &LastRecords| seen.last_full.is_none() || plan.unchanged_until.is_some();
    let pages = || plan.pages.iter().zip(&seen);
    let based: Vec<_> = pages()
        .filter(|(_, seen)| needs_base(seen))
        .map(|(page, _)| page)
        .collect();
    let mut images = based
        .chunks(IMAGES_PER_LOOKUP)
        .flat_map(|pages| newest_images(plan, pages, view));
    for (page, seen) in pages() {
        let base = match needs_base(seen) {
            true => find_base(
                plan,
                page,
                images.next().expect("one for each page"),
                view,
                scratch,
            )?,
            false => (StoredPage::Zeros, None),
        };
        let (work, behind) = UnfinishedPage::begin(base, seen, scratch);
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
    /// Takes the base image. The records that end after the returned LSN are to be applied to it; only the first of
    /// them can be one that sets the whole page.
    fn begin(
        (mut page, base_lsn): (StoredPage, Option<Lsn>),
        seen: &LastRecords,
        scratch: &mut Scratch,
    ) -> (UnfinishedPage, Lsn) {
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
        (work, behind)
    }

    /// Applies a record to the page. `record` is an error if the record was skipped during indexing.
    fn apply(&mut self, plan: &Plan, planned: &PlannedRecord, record: Result<&Record<'_>, &WalError>) {
        let StoredPage::Image(page) = &mut self.page else {
            return; // it is broken already
        };
        let key = &plan.pages[planned.page as usize].key;
        let applied = redo(record, key, page, &plan.contexts.at(planned.entry.start));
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

/// Returns the compressed image of each page that [`build`] would only decompress.
pub fn compressed_images(plan: &Plan, view: &dyn StoreView) -> Vec<Option<Bytes>> {
    let mut unchanged: Vec<_> = plan.pages.iter().map(Some).collect();
    for record in &plan.records {
        unchanged[record.page as usize] = None;
    }
    let pages: Vec<_> = unchanged.iter().copied().flatten().collect();
    let mut images = newest_images(plan, &pages, view).into_iter();
    let image_of = |planned: Option<&PlannedPage>| {
        let visible = planned?.hidden_below..=plan.at;
        let (_, stored) = images.next()?.ok()?.filter(|(lsn, _)| visible.contains(lsn))?;
        StoredPage::compressed_image(&stored)
    };
    unchanged.into_iter().map(image_of).collect()
}

pub type Image = Result<Option<(Lsn, Bytes)>, StoreError>;

/// Returns the newest stored image of each page. After a failure, it looks for each by itself, to find out which are affected.
pub fn newest_images(plan: &Plan, pages: &[&PlannedPage], view: &dyn StoreView) -> Vec<Image> {
    let at = plan.unchanged_until.unwrap_or(plan.at);
    let keys: Vec<_> = pages.iter().map(|page| page.key.to_bytes()).collect();
    let keys: Vec<&[u8]> = keys.iter().map(|key| &key[..]).collect();
    match view.newest_of_each(Space::Pages, &keys, at) {
        Ok(images) => images.into_iter().map(Ok).collect(),
        Err(_) => keys
            .iter()
            .map(|key| view.newest(Space::Pages, key, at))
            .collect(),
    }
}

/// Returns the page of the newest stored version, if that can serve as the base, or zeros.
fn find_base(
    plan: &Plan,
    planned: &PlannedPage,
    newest: Image,
    view: &dyn StoreView,
    scratch: &mut Scratch,
) -> Result<(StoredPage, Option<Lsn>), DerivedError> {
    let newest_of = plan.unchanged_until.unwrap_or(plan.at);
    // One damaged image must not hold up all the others. Readers of this page ask another node.
    let newest = match newest {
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
    if let Some(chain) = Chain::parse(&bytes) {
        return Ok((chain.build(planned.key, view, scratch.page())?, Some(lsn)));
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
