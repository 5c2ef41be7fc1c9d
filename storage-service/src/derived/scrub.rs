//! Scrub: reads the log and the page store once in each period, so that rot is found while the other copies are good.
//!
//! It only reads, and damage is handled as if a request had met it. A frame or a page is mended from a peer, and a store
//! whose keys or metadata cannot be read is replaced. The position is in `derived/scrub.json`. That file is not synced:
//! if it cannot be read, a new pass begins.

use std::path::Path;
use std::time::{Duration, SystemTime};
use std::{fs, io};

use serde::{Deserialize, Serialize};
use types::{BLOCK_SIZE, Lsn};

use super::background::cleanup::{END_OF_KEYS, parse_page_key};
use super::engine::Engine;
use super::pages::chain::Chain;
use super::pages::read_pages;
use super::pages::stored_page::StoredPage;
use super::store::{Space, StoreError, StoreView, VersionKey};
use super::{Derived, DerivedError, LogRecords, ReadPage};

const FILE_NAME: &str = "scrub.json";
/// Bytes to read in one step.
const STEP_BYTES: u64 = 1 << 20;
/// The rate of a pass, unless it would take more than half of the period then.
const BYTES_PER_SECOND: f64 = 2e6;
/// The least that a version counts, for the work of finding it.
const VERSION_BYTES: u64 = 512;
/// The longest pause between two steps. The clock may be changed meanwhile.
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// The progress of scrubbing. Times are seconds since 1970.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ScrubProgress {
    /// Bytes that the current pass has read, or the last one.
    pub read_bytes: u64,
    /// An estimate of what the current pass has to read. Equal to `read_bytes` between two passes.
    pub total_bytes: u64,
    /// When the last pass ended; 0 if none has.
    pub completed_at: u64,
    /// Number of damaged places that all passes have found.
    pub findings: u64,
    /// When the period began.
    began_at: u64,
    /// `None` between two passes.
    next: Option<Place>,
}

/// The next thing to read. A pass goes through the variants in order.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum Place {
    Log { from: Lsn, until: Lsn },
    Meta(Vec<u8>),
    Pages(Vec<u8>),
}

impl ScrubProgress {
    /// Reads the file. Without one, the first period began when the directory was filled.
    pub fn load(root: &Path) -> ScrubProgress {
        match fs::read(root.join(FILE_NAME)) {
            Ok(stored) => serde_json::from_slice(&stored).unwrap_or_default(),
            Err(_) => ScrubProgress {
                began_at: root
                    .metadata()
                    .and_then(|root| root.modified())
                    .map_or_else(|_| now(), seconds),
                ..ScrubProgress::default()
            },
        }
    }

    fn save(&self, root: &Path) -> io::Result<()> {
        let new = root.join("scrub.new");
        fs::write(&new, serde_json::to_vec(self)?)?;
        fs::rename(new, root.join(FILE_NAME))
    }

    /// Whether a pass is under way or should begin. A period of zero turns scrubbing off.
    pub fn is_due(&self, period: Duration) -> bool {
        !period.is_zero() && (self.next.is_some() || now().abs_diff(self.began_at) >= period.as_secs())
    }

    fn begin(&mut self, engine: &Engine, log_begin: Lsn) -> Place {
        let until = engine.view.borrow().scl;
        self.began_at = now();
        self.read_bytes = 0;
        self.total_bytes = until.bytes_since(log_begin)
            + engine.store.estimated_versions(Space::Meta) * VERSION_BYTES
            + engine.store.estimated_versions(Space::Pages) * BLOCK_SIZE as u64;
        Place::Log {
            from: log_begin,
            until,
        }
    }

    /// Reads from `place` on. Returns the next place, or `None` at the end of the pass.
    fn read(&mut self, engine: &Engine, place: Place, log_begin: Lsn) -> Result<Option<Place>, DerivedError> {
        Ok(match place {
            Place::Log { from, until } => {
                let next = self
                    .read_log(engine, from.max(log_begin))
                    .filter(|next| *next < until);
                Some(next.map_or(Place::Meta(Vec::new()), |from| Place::Log { from, until }))
            }
            Place::Meta(from) => {
                let next = self.read_store(engine, Space::Meta, &from)?;
                Some(next.map_or(Place::Pages(Vec::new()), Place::Meta))
            }
            Place::Pages(from) => self.read_store(engine, Space::Pages, &from)?.map(Place::Pages),
        })
    }

    fn read_log(&mut self, engine: &Engine, from: Lsn) -> Option<Lsn> {
        let mut records = LogRecords::default();
        match engine.log.read_records(from, STEP_BYTES as usize, &mut records) {
            Ok(()) => {
                let end = records.end()?;
                self.read_bytes += end.bytes_since(from);
                Some(end)
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Some(from), // trimmed just now
            Err(error) => {
                // The log has notified the segment, which checks all of it.
                tracing::warn!(%error, "the scrub cannot read the log");
                self.findings += 1;
                None
            }
        }
    }

    /// Returns the first key that was not read, if there is one.
    fn read_store(
        &mut self,
        engine: &Engine,
        space: Space,
        from: &[u8],
    ) -> Result<Option<Vec<u8>>, DerivedError> {
        let view = engine.store.view();
        let enough = self.read_bytes + STEP_BYTES;
        for version in view.versions(space, from, END_OF_KEYS) {
            let version = version?;
            if self.read_bytes >= enough && version.key != from {
                return Ok(Some(version.key));
            }
            if space == Space::Pages {
                self.findings += u64::from(needs_mending(engine, view.as_ref(), &version)?);
                self.read_bytes += BLOCK_SIZE as u64;
            } else {
                let value = view.newest(space, &version.key, version.lsn)?;
                self.read_bytes += value
                    .map_or(0, |(_, value)| value.len() as u64)
                    .max(VERSION_BYTES);
            }
        }
        Ok(None)
    }
}

/// Reads an image. If it is bad, reads its page as a server would, which notes the page for mending unless something
/// newer has replaced the image.
fn needs_mending(engine: &Engine, view: &dyn StoreView, version: &VersionKey) -> Result<bool, DerivedError> {
    let stored = match view.newest(Space::Pages, &version.key, version.lsn) {
        Err(StoreError::Damaged(_)) => None,
        other => other?,
    };
    let key =
        parse_page_key(&version.key).ok_or_else(|| DerivedError::Damaged("the key of a page".to_owned()))?;
    if let Some((_, stored)) = stored {
        let buffer = Box::new([0; BLOCK_SIZE]);
        // A round stores a chain without trying its records.
        let page = match Chain::parse(&stored) {
            Some(chain) => Some(chain.build(key, view, buffer)?),
            None => StoredPage::from_bytes(&stored, buffer).ok(),
        };
        if matches!(page, Some(StoredPage::Image(_) | StoredPage::Zeros)) {
            return Ok(false);
        }
    }
    let indexed = engine.state.read().indexed;
    match read_pages::page(engine, key, indexed) {
        // It is about to be deleted.
        Err(DerivedError::OtherShare { .. }) => Ok(false),
        page => Ok(matches!(page?, ReadPage::Failed(_))),
    }
}

fn seconds(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH)
        .map_or(0, |since| since.as_secs())
}

#[expect(clippy::disallowed_methods, reason = "a pass outlasts the process")]
fn now() -> u64 {
    seconds(SystemTime::now())
}

impl Derived {
    /// Whether a pass is under way or about to begin.
    pub fn is_scrubbing(&self) -> bool {
        let is_due = self.scrub.lock().is_due(self.settings.scrub_period);
        is_due && self.base().is_some() && self.damage().is_none()
    }

    /// Reads a little, if a pass is due. Returns how long to wait before the next call. Blocks on disk I/O.
    pub fn scrub_some(&self, log_begin: Lsn) -> Duration {
        let period = self.settings.scrub_period;
        if period.is_zero() {
            return MAX_PAUSE;
        }
        let mut progress = self.scrub.lock().clone();
        let mut pause = period.min(MAX_PAUSE);
        if self.is_scrubbing()
            && let Ok(engine) = self.engine()
        {
            self.scrub_step(&engine, &mut progress, log_begin);
            let rate = BYTES_PER_SECOND.max(2.0 * progress.total_bytes as f64 / period.as_secs_f64());
            pause = Duration::from_secs_f64(STEP_BYTES as f64 / rate);
        } else if self.root.join(FILE_NAME).exists() {
            return pause;
        }
        if let Err(error) = progress.save(&self.root) {
            tracing::debug!(%error, "the position of the scrub could not be saved");
        }
        *self.scrub.lock() = progress;
        pause
    }

    fn scrub_step(&self, engine: &Engine, progress: &mut ScrubProgress, log_begin: Lsn) {
        let place = progress
            .next
            .clone()
            .unwrap_or_else(|| progress.begin(engine, log_begin));
        let read = progress.read(engine, place, log_begin);
        self.tasks.note("scrubbing", &read);
        match read {
            Ok(next) => progress.next = next,
            Err(DerivedError::Damaged(problem)) => {
                tracing::error!(problem, "the scrub has found damage in the page store");
                progress.findings += 1;
                self.set_damaged(problem);
            }
            Err(error) => tracing::debug!(%error, "the scrub will try again"),
        }
        progress.total_bytes = progress.total_bytes.max(progress.read_bytes);
        if progress.next.is_none() {
            progress.total_bytes = progress.read_bytes;
            progress.completed_at = now();
        }
    }
}
