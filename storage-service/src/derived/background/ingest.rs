//! Follows the log: reads records below the SCL in order and makes their effects visible to reads.
//!
//! This is the work of one thread, with a helper that reads ahead when there is much to catch up on. The thread reads
//! and decodes a batch without any lock, then adds it under the state's lock unless the log was cut in between. Copying
//! a database is a barrier: everything before it is persisted first.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::FutureExt;
use types::{Lsn, PgMajor, RelFork};
use wal::{Effects, MetaChange, PageEffect, Record, RefusedRecord, WalError};

use super::copy_database;
use crate::derived::engine::{BackgroundWork, Counters, Engine};
use crate::derived::error::DerivedError;
use crate::derived::record_log::{LogRecords, StoredRecord};
use crate::derived::state::index::IndexEntry;
use crate::derived::state::marks::Mark;
use crate::derived::state::meta_key::{MetaKey, MetaValue};
use crate::derived::state::record_changes::{Changes, Known, SizeCache};

/// How long to let records accumulate before indexing them: after much log, and after little.
const SHORT_GATHERING: Duration = Duration::from_millis(20);
const LONG_GATHERING: Duration = Duration::from_millis(100);
/// How much log between two gatherings is much.
const MUCH_BYTES: u64 = 256 << 10;
/// How long to wait before retrying a failed batch. The log may be repaired from a peer in the meantime.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Runs the indexing thread until the engine is stopped.
pub fn run(engine: &Arc<Engine>) {
    let mut own = Own::default();
    let mut sizes_of_cuts = 0;
    let mut view = engine.view.clone();
    let mut gathered_after = Lsn::INVALID;
    while !engine.is_stopping() {
        let cuts = engine.state.read().cuts;
        if cuts != sizes_of_cuts {
            own.sizes.clear();
            sizes_of_cuts = cuts;
        }
        view.mark_unchanged();
        match ingest_batch(engine, &mut own, cuts) {
            Ok(Progress::Went) => engine.clear_failure(BackgroundWork::Indexing),
            Ok(Progress::NothingNew) => {
                let indexed = engine.state.read().indexed;
                let is_much =
                    indexed.bytes_since(std::mem::replace(&mut gathered_after, indexed)) >= MUCH_BYTES;
                let waiting_since = Instant::now();
                wait_for_log(engine, &mut view);
                if waiting_since.elapsed() >= engine.settings.clock.idle_settings().after / 2 {
                    // The coalescing thread may have found the segment idle.
                    engine.store_demand.wake();
                }
                gather(engine, if is_much { SHORT_GATHERING } else { LONG_GATHERING });
            }
            Err(DerivedError::Stopping) => return,
            Err(error) => {
                own.sizes.clear();
                engine.set_failure(BackgroundWork::Indexing, &error);
                engine.pause(RETRY_PAUSE);
            }
        }
    }
}

enum Progress {
    Went,
    NothingNew,
}

/// Sleeps until the segment reports a change, the log is cut or the engine is stopped.
fn wait_for_log(
    engine: &Engine,
    view: &mut tokio::sync::watch::Receiver<crate::derived::record_log::LogView>,
) {
    futures::executor::block_on(async {
        futures::select! {
            _ = view.changed().fuse() => {}
            () = engine.wake_ingest.notified().fuse() => {}
        }
    });
}

/// Lets records accumulate for a moment, unless a reader is waiting for them. This saves the foreground's commits more
/// than it costs.
fn gather(engine: &Engine, duration: Duration) {
    let is_awake = |wanted| wanted > engine.state.read().indexed || engine.is_stopping();
    engine.index_demand.sleep(duration, is_awake);
}

/// The data that the thread keeps from one batch to the next.
#[derive(Default)]
struct Own {
    sizes: SizeCache,
    /// The batch that is being indexed.
    batch: LogBatch,
    /// The next batch, read while `batch` is being indexed.
    next: LogBatch,
    /// The record end after which `next` was read, and the number of cuts at that time. `next` is void if the previous
    /// batch ends elsewhere or the log has been cut since.
    next_follows: Option<(Lsn, u64)>,
    changes: Changes,
}

/// Records as they come from the log.
#[derive(Default)]
struct LogBatch {
    records: LogRecords,
    apart: TakenApart,
}

impl LogBatch {
    /// Replaces the content with the records after `previous_end`.
    fn read(&mut self, engine: &Engine, previous_end: Lsn) -> Result<(), DerivedError> {
        self.clear();
        let max_bytes = engine.settings.ingest_batch_bytes;
        let read = engine
            .log
            .read_records(previous_end, max_bytes, &mut self.records);
        read.map_err(|error| DerivedError::Log {
            at: previous_end,
            problem: error.to_string(),
        })
    }

    /// Releases the log's memory.
    fn clear(&mut self) {
        self.records.clear();
        self.apart.clear();
    }
}

/// Indexes one batch, from the last indexed record up to the SCL at most.
fn ingest_batch(engine: &Arc<Engine>, own: &mut Own, cuts: u64) -> Result<Progress, DerivedError> {
    wait_for_room(engine)?;
    let scl = engine.view.borrow().scl;
    let last = engine.state.read().marks.last().clone();
    if scl <= last.lsn {
        return Ok(Progress::NothingNew);
    }
    if own.next_follows.take() == Some((last.lsn, cuts)) {
        std::mem::swap(&mut own.batch, &mut own.next);
    } else {
        own.batch.read(engine, last.lsn)?;
    }
    let end = own.batch.records.end().unwrap_or(last.lsn);
    let Own {
        sizes,
        batch,
        next,
        changes,
        ..
    } = own;
    let index = || {
        let progress = index_records(engine, batch, last, scl, changes, sizes, cuts);
        batch.clear();
        progress
    };
    // Read ahead only if at least another full batch is waiting. A node that lags this far does not hold up the
    // foreground.
    if scl.0.saturating_sub(end.0) < engine.settings.ingest_batch_bytes as u64 {
        return index();
    }
    let read_next = |is_awaited: &AtomicBool| -> Result<(), DerivedError> {
        next.read(engine, end)?;
        next.apart
            .fill(&next.records, engine.facts().pg_major, is_awaited);
        Ok(())
    };
    let (read, progress) = engine.settings.redo_threads.with_ahead(read_next, index);
    // A failed read is repeated by the next call, which reports the error.
    own.next_follows = matches!(read, Some(Ok(()))).then_some((end, cuts));
    progress
}

/// The first records of a batch, decoded while the previous batch is being indexed.
#[derive(Default)]
struct TakenApart {
    records: Vec<ApartRecord>,
    /// The effects of all these records on pages, in order.
    pages: Vec<PageEffect>,
}

/// A decoded record.
#[derive(Clone, Copy)]
struct ApartRecord {
    xid: u32,
    /// The number of pages that it changes, or `None` if it may do more than that. Such a record can be decoded only
    /// when its turn has come.
    pages: Option<u32>,
}

impl TakenApart {
    /// Decodes as many records as time allows. Stops at a record that cannot be decoded, which is left until its turn.
    fn fill(&mut self, records: &LogRecords, pg_major: PgMajor, is_awaited: &AtomicBool) {
        let (mut record, mut effects) = (Record::empty(pg_major), Effects::default());
        for stored in records.iter() {
            if is_awaited.load(Ordering::Relaxed) || self.push(stored, &mut record, &mut effects).is_err() {
                break;
            }
        }
    }

    fn clear(&mut self) {
        self.records.clear();
        self.pages.clear();
    }

    /// Decodes one record. `record` and `effects` are scratch memory.
    fn push<'r>(
        &mut self,
        stored: StoredRecord<'r>,
        record: &mut Record<'r>,
        effects: &mut Effects,
    ) -> Result<(), WalError> {
        record.read(stored.start, stored.end, stored.bytes)?;
        let is_of_pages = effects.read_pages_only(record)?;
        self.records.push(ApartRecord {
            xid: record.xid,
            pages: is_of_pages.then_some(effects.pages.len() as u32),
        });
        if is_of_pages {
            self.pages.extend_from_slice(&effects.pages);
        }
        Ok(())
    }

    fn iter(&self) -> impl Iterator<Item = (u32, Option<&[PageEffect]>)> {
        let mut rest = &self.pages[..];
        self.records.iter().map(move |record| {
            let pages = record.pages.map(|count| {
                let (pages, behind) = rest.split_at(count as usize);
                rest = behind;
                pages
            });
            (record.xid, pages)
        })
    }
}

fn index_records(
    engine: &Arc<Engine>,
    from_log: &LogBatch,
    last: Mark,
    scl: Lsn,
    changes: &mut Changes,
    sizes: &mut SizeCache,
    cuts: u64,
) -> Result<Progress, DerivedError> {
    let known = KnownState {
        engine,
        at: last.lsn,
        cuts,
    };
    let mut batch = IndexBatch::after(last, changes);
    let mut apart = from_log.apart.iter();
    let (mut record, mut effects) = (Record::empty(engine.facts().pg_major), Effects::default());
    for stored in from_log.records.iter() {
        if stored.end > scl {
            break;
        }
        if let Some((xid, Some(pages))) = apart.next() {
            batch.add_pages(stored, xid, pages, sizes, &known)?;
            continue;
        }
        let read = record.read(stored.start, stored.end, stored.bytes);
        let added = match read {
            Ok(()) => batch.add(stored, &record, &mut effects, sizes, &known),
            Err(refusal) => Err(refusal.into()),
        };
        let added = match added {
            Err(DerivedError::Wal(refusal)) if engine.settings.skipped_records.contains(&stored.start) => {
                batch.add_skipped(stored, &refusal, sizes, &known)?;
                continue;
            }
            added => added?,
        };
        let Some(change) = added else {
            continue;
        };
        if batch.records > 0 {
            break; // what came before the copy first
        }
        let behind = copy_database::Behind {
            mark: batch.mark_behind(&record)?,
            boundaries: batch.segment_boundaries(engine, record.end),
        };
        copy_database::carry_out(engine, &record, &change, behind, cuts)?;
        sizes.clear();
        return Ok(Progress::Went);
    }
    if batch.records == 0 {
        return Ok(Progress::NothingNew);
    }
    publish(engine, batch, sizes, cuts);
    Ok(Progress::Went)
}

/// Makes a batch visible, unless the log was cut since it was read.
fn publish(engine: &Engine, batch: IndexBatch<'_>, sizes: &mut SizeCache, cuts: u64) {
    Counters::add(&engine.counters.records_indexed, batch.records);
    Counters::add(
        &engine.counters.wal_bytes_indexed,
        batch.mark.lsn.bytes_since(batch.from),
    );
    let mut state = engine.state.write();
    if state.cuts != cuts {
        sizes.clear();
        return;
    }
    batch.changes.keep_share(engine.share());
    batch.changes.apply_to(&mut state);
    state.indexed = batch.mark.lsn;
    let needed = state.round_target;
    state.marks.push(batch.mark, needed);
    engine.publish_indexed(&state);
    if state.round_target.is_none() && engine.charged_bytes(&state) > engine.settings.round_index_bytes() {
        engine.store_demand.wake();
    }
}

/// Waits while memory is short, until coalescing has freed some. If a reader is waiting, indexing continues until the
/// memory is used up.
fn wait_for_room(engine: &Engine) -> Result<(), DerivedError> {
    let is_full = || {
        let wanted = engine.index_demand.through();
        let state = engine.state.read();
        let is_above_limit = if wanted > state.indexed {
            engine.is_full_for_readers(&state)
        } else {
            engine.charged_bytes(&state) > engine.settings.ample_index_bytes()
        };
        is_above_limit && state.applied < state.indexed
    };
    if !is_full() {
        return Ok(());
    }
    Counters::add(&engine.counters.index_full_waits, 1);
    while is_full() {
        if engine.is_stopping() {
            return Err(DerivedError::Stopping);
        }
        engine.follow_allowance();
        engine.want_applied(Lsn::INVALID);
        engine.wait_for_round(Duration::from_millis(50));
    }
    Ok(())
}

/// Records that were read and decoded but are not visible yet.
struct IndexBatch<'a> {
    from: Lsn,
    mark: Mark,
    changes: &'a mut Changes,
    records: u64,
}

impl<'a> IndexBatch<'a> {
    fn after(mark: Mark, changes: &'a mut Changes) -> IndexBatch<'a> {
        changes.clear();
        IndexBatch {
            from: mark.lsn,
            mark,
            changes,
            records: 0,
        }
    }

    /// Adds a record. If it copies a database, the copy is returned instead. A refused record ([`DerivedError::Wal`])
    /// leaves the batch unchanged; any other error makes the batch void. `effects` is scratch memory.
    fn add(
        &mut self,
        stored: StoredRecord<'_>,
        record: &Record<'_>,
        effects: &mut Effects,
        sizes: &mut SizeCache,
        known: &KnownState<'_>,
    ) -> Result<Option<MetaChange>, DerivedError> {
        let context = self.mark.checkpoint.redo_context(known.engine.facts());
        effects.read(record, &context)?;
        if let Some(copy) = take_copy(effects) {
            return Ok(Some(copy));
        }
        let mut checkpoint = self.mark.checkpoint;
        checkpoint.track(record)?;
        let metas = effects.meta.drain(..);
        self.changes
            .add(entry_of(stored), &effects.pages, metas, sizes, known)?;
        self.mark.checkpoint = checkpoint;
        self.end_record(stored, known);
        let next_context = self.mark.checkpoint.redo_context(known.engine.facts());
        if next_context != context {
            self.changes.add_context(record.end, next_context);
        }
        Ok(None)
    }

    /// Adds a record that only changes these pages.
    fn add_pages(
        &mut self,
        stored: StoredRecord<'_>,
        xid: u32,
        pages: &[PageEffect],
        sizes: &mut SizeCache,
        known: &KnownState<'_>,
    ) -> Result<(), DerivedError> {
        self.changes.add(entry_of(stored), pages, [], sizes, known)?;
        self.mark.checkpoint.advance_past_xid(xid);
        self.end_record(stored, known);
        Ok(())
    }

    /// Adds a refused record that the node's settings say to skip. Its pages get it as a record that cannot be
    /// replayed.
    fn add_skipped(
        &mut self,
        stored: StoredRecord<'_>,
        refusal: &WalError,
        sizes: &mut SizeCache,
        known: &KnownState<'_>,
    ) -> Result<(), DerivedError> {
        let refused = RefusedRecord::read(stored.start, stored.bytes);
        tracing::error!(
            lsn = %stored.start,
            pages = refused.pages.len(),
            names_all_pages = refused.names_all_pages,
            "skipping a record as configured; its pages are refused until they are written again: {refusal}"
        );
        self.add_pages(stored, refused.xid, &refused.pages, sizes, known)
    }

    fn end_record(&mut self, stored: StoredRecord<'_>, known: &KnownState<'_>) {
        for (key, value) in self.segment_boundaries(known.engine, stored.end) {
            self.changes.put(stored.end, key, Some(value));
        }
        self.mark.lsn = stored.end;
        self.mark.last_record_start = stored.start;
        self.records += 1;
    }

    /// Returns the mark after a record that follows the batch.
    fn mark_behind(&self, record: &Record<'_>) -> Result<Mark, DerivedError> {
        let mut checkpoint = self.mark.checkpoint;
        checkpoint.track(record)?;
        Ok(Mark {
            lsn: record.end,
            last_record_start: record.start,
            checkpoint,
        })
    }

    /// Returns the end of the previous record for each WAL segment that begins inside the record that ends at `end`.
    /// WAL is rebuilt from there.
    fn segment_boundaries(&self, engine: &Engine, end: Lsn) -> Vec<(MetaKey, Bytes)> {
        // The size is a power of two, so this can shift. A division would be a large part of the cost of indexing a
        // record.
        let segment_bytes = engine.facts().wal_segment_bytes;
        let first_at_or_behind =
            |lsn: Lsn| (lsn.0 + u64::from(segment_bytes - 1)) >> segment_bytes.trailing_zeros();
        let numbers = first_at_or_behind(self.mark.lsn)..first_at_or_behind(end);
        if numbers.is_empty() {
            return Vec::new();
        }
        let value = || Bytes::copy_from_slice(&self.mark.lsn.0.to_le_bytes());
        numbers
            .map(|number| (MetaKey::SegmentBoundary(number), value()))
            .collect()
    }
}

/// Returns the index entry of a record. `Changes::add` sets `full` for each page.
fn entry_of(stored: StoredRecord<'_>) -> IndexEntry {
    IndexEntry {
        start: stored.start,
        end: stored.end,
        position: stored.position,
        full: false,
    }
}

/// Removes the copy of a database from a record's effects and returns it, if there is one.
fn take_copy(effects: &mut Effects) -> Option<MetaChange> {
    let is_copy = |change: &MetaChange| matches!(change, MetaChange::DatabaseCopied { .. });
    let at = effects.meta.iter().position(is_copy)?;
    Some(effects.meta.remove(at))
}

/// Lookups as of the last indexed record.
struct KnownState<'a> {
    engine: &'a Engine,
    at: Lsn,
    cuts: u64,
}

impl KnownState<'_> {
    fn look_up<T>(
        &self,
        look_up: impl FnOnce(
            &crate::derived::state::State,
            &dyn crate::derived::store::StoreView,
        ) -> Result<T, DerivedError>,
        nothing: T,
    ) -> Result<T, DerivedError> {
        let state = self.engine.state.read();
        if state.cuts != self.cuts {
            return Ok(nothing); // the batch is void anyway
        }
        let view = self.engine.store.view();
        look_up(&state, view.as_ref())
    }
}

impl Known for KnownState<'_> {
    fn size(&self, fork: RelFork) -> Result<Option<u32>, DerivedError> {
        self.look_up(|state, view| state.size(view, fork, self.at), None)
    }

    fn meta(&self, key: &MetaKey) -> Result<MetaValue, DerivedError> {
        self.look_up(|state, view| state.meta(view, key, self.at), None)
    }

    fn pg_major(&self) -> PgMajor {
        self.engine.facts().pg_major
    }
}
