//! Replays WAL on a [`Volume`] and compares each page with its writer's image, which redo never sees.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use pg_quorum_tests::volume::Volume;
use pg_quorum_tests::wal_files::WalFiles;
use types::{BLOCK_SIZE, ForkNumber, Lsn, PageKey};
use wal::{BlockImage, Page, Record, RedoContext, Rmgr, apply, effects, mask_page, restore_image};

use crate::redo::files::CHECKSUM;
use crate::redo::map_forms::cleared_bits_difference;
use crate::redo::steps::Steps;
use crate::redo::wrong_redo::WrongRedo;

/// How many differences to keep. The first ones tell the story.
const MISMATCH_LIMIT: usize = 50;

/// Counts for the records of one kind.
#[derive(Clone, Copy, Default)]
pub struct KindCount {
    pub records: u64,
    /// Pages that redo changed.
    pub pages: u64,
    /// Pages that were compared with an image that redo had not seen.
    pub compared: u64,
    /// Pages that an image in the record replaced.
    pub restored: u64,
}

/// A difference from PostgreSQL's page.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mismatch {
    /// Start and kind of the record after which the difference was seen; `None` in the final comparison.
    pub record: Option<(Lsn, String)>,
    pub key: PageKey,
    pub what: Difference,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Difference {
    Byte { offset: usize, ours: u8, theirs: u8 },
    Refused(String),
    OnlyOurs,
    OnlyTheirs,
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.record {
            Some((lsn, kind)) => write!(f, "{lsn} {kind}: ")?,
            None => f.write_str("at the end: ")?,
        }
        write!(f, "{}: ", self.key)?;
        match &self.what {
            Difference::Byte { offset, ours, theirs } => {
                write!(f, "byte {offset} is {ours:#04x}, PostgreSQL has {theirs:#04x}")
            }
            Difference::Refused(why) => f.write_str(why),
            Difference::OnlyOurs => f.write_str("PostgreSQL has no such page"),
            Difference::OnlyTheirs => f.write_str("is missing"),
        }
    }
}

/// Copies `F_TUPLES_DELETED` (gist.h) from the server's GiST page to ours. 15.18 and 18.6 set this flag, 15.20 and
/// 17.12 do not, and none has ever read it. Redo does not know which release wrote the log.
pub fn take_over_unread_bit(ours: &mut Page, theirs: &Page) {
    const PAGE_ID: [u8; 2] = 0xFF81_u16.to_le_bytes();
    const FLAGS_AT: usize = BLOCK_SIZE - 4;
    const TUPLES_DELETED: u8 = 1 << 2;
    if [&*ours, theirs]
        .iter()
        .all(|page| page[BLOCK_SIZE - 2..] == PAGE_ID)
    {
        ours[FLAGS_AT] = ours[FLAGS_AT] & !TUPLES_DELETED | theirs[FLAGS_AT] & TUPLES_DELETED;
    }
}

/// Returns the first byte that differs.
pub fn first_difference(ours: &Page, theirs: &Page) -> Option<Difference> {
    if ours == theirs {
        return None; // much faster than the search
    }
    let offset = (0..BLOCK_SIZE).find(|at| ours[*at] != theirs[*at])?;
    Some(Difference::Byte {
        offset,
        ours: ours[offset],
        theirs: theirs[offset],
    })
}

/// The log to replay.
pub struct Log {
    pub files: WalFiles,
    pub ctx: RedoContext,
    pub steps: Steps,
}

/// An intentional mistake.
#[derive(Clone, Copy, Debug)]
pub struct Fault {
    pub redo: WrongRedo,
    /// Whether the masks also hide the whole special space.
    pub masks_hide_special_space: bool,
}

/// The outcome of a replay.
#[derive(Default)]
pub struct Replay {
    pub volume: Volume,
    pub kinds: BTreeMap<(Rmgr, &'static str), KindCount>,
    /// Records of each kind by the step that wrote them.
    pub made_by: BTreeMap<((Rmgr, &'static str), &'static str), u64>,
    pub wal_bytes: u64,
    pub mismatches: Vec<Mismatch>,
    /// Pages that were made wrong on purpose.
    pub spoiled: BTreeSet<PageKey>,
    fault: Option<Fault>,
}

impl Replay {
    /// Replays the whole log on `volume`.
    pub fn run(volume: Volume, log: &Log, fault: Option<Fault>) -> Replay {
        Replay::run_edited(volume, log, fault, |_| {})
    }

    /// Like [`Replay::run`], but `edit` may change each record before redo sees it.
    pub fn run_edited(
        volume: Volume,
        log: &Log,
        fault: Option<Fault>,
        mut edit: impl FnMut(&mut Record<'_>),
    ) -> Replay {
        let mut replay = Replay {
            volume,
            fault,
            ..Replay::default()
        };
        for raw in log.files.records() {
            let raw = raw.unwrap_or_else(|error| panic!("{error}"));
            let record =
                Record::decode(&raw, log.files.facts.pg_major).unwrap_or_else(|error| panic!("{error}"));
            let (mut record, images) = without_check_images(record);
            edit(&mut record);
            replay.record(&record, images, &log.ctx);
            let kind = (record.rmgr, record.kind_name());
            *replay
                .made_by
                .entry((kind, log.steps.at(record.start)))
                .or_default() += 1;
            replay.wal_bytes = record.end.0 - log.files.start.0;
            if replay.mismatches.len() >= MISMATCH_LIMIT {
                break;
            }
        }
        replay
    }

    fn record(&mut self, record: &Record<'_>, images: CheckImages<'_>, ctx: &RedoContext) {
        let kind = (record.rmgr, record.kind_name());
        let effects = effects(record, ctx).unwrap_or_else(|error| panic!("{error}"));
        for change in &effects.meta {
            self.volume.change(change);
        }
        let mut count = KindCount {
            records: 1,
            ..KindCount::default()
        };
        for effect in &effects.pages {
            if !effect.extends && self.volume.existing(effect.key).is_none() {
                continue;
            }
            let page = self.volume.page_mut(effect.key);
            match apply(record, &effect.key, page, ctx) {
                Ok(()) => {
                    count.pages += 1;
                    if let Some(fault) = self.fault
                        && fault.redo.spoil(record, effect.key, page)
                    {
                        self.spoiled.insert(effect.key);
                    }
                }
                Err(error) => self.note(record, effect.key, Difference::Refused(error.to_string())),
            }
        }
        count.restored = record
            .blocks
            .iter()
            .filter(|block| block.applied_image().is_some())
            .count() as u64;
        for (key, block, image) in images {
            if self.compare(record, key, block, &image) {
                count.compared += 1;
            }
        }
        let total = self.kinds.entry(kind).or_default();
        total.records += count.records;
        total.pages += count.pages;
        total.compared += count.compared;
        total.restored += count.restored;
    }

    fn compare(&mut self, record: &Record<'_>, key: PageKey, block: u32, image: &BlockImage<'_>) -> bool {
        if let PageKey::Relation { rel, .. } = key
            && rel.fork == ForkNumber::FreeSpaceMap
        {
            return false;
        }
        let mut ours = self.volume.page(key);
        let mut theirs: Page = [0; BLOCK_SIZE];
        let restored = restore_image(image, &mut theirs);
        // Every mask hides the LSN and the checksum, and leaves equal pages equal.
        if restored.is_ok() && ours[CHECKSUM.end..] == theirs[CHECKSUM.end..] {
            return true;
        }
        if let Some(difference) = cleared_bits_difference(record, key, &ours, &theirs) {
            self.note(record, key, difference);
        }
        let masked = restored
            .and_then(|()| mask_page(record.rmgr, &mut theirs, block))
            .and_then(|()| mask_page(record.rmgr, &mut ours, block));
        if self.fault.is_some_and(|fault| fault.masks_hide_special_space) {
            for page in [&mut ours, &mut theirs] {
                let special = usize::from(u16::from_le_bytes([page[16], page[17]]));
                page[special..].fill(0);
            }
        }
        match masked {
            Ok(()) => {
                take_over_unread_bit(&mut ours, &theirs);
                if let Some(difference) = first_difference(&ours, &theirs) {
                    self.note(record, key, difference);
                }
            }
            Err(fault) => self.note(record, key, Difference::Refused(fault.to_string())),
        }
        true
    }

    fn note(&mut self, record: &Record<'_>, key: PageKey, what: Difference) {
        self.mismatches.push(Mismatch {
            record: Some((record.start, format!("{}/{}", record.rmgr, record.kind_name()))),
            key,
            what,
        });
    }
}

/// The images that serve only as checks, each with its page's key and block number.
type CheckImages<'a> = Vec<(PageKey, u32, BlockImage<'a>)>;

/// Returns the record as a server without `wal_consistency_checking` would have written it, and the images that were
/// removed from it.
pub fn without_check_images(mut record: Record<'_>) -> (Record<'_>, CheckImages<'_>) {
    let mut images = Vec::new();
    for block in &mut record.blocks {
        if let Some(image) = block.image.take_if(|image| !image.apply) {
            images.push((block.key(), block.block, image));
        }
    }
    (record, images)
}
