//! Access to the storage after the link worker has left, for the checkpointer and the walsenders.
//!
//! At shutdown the link worker leaves when the last session has gone, and the shutdown checkpoint is written after
//! that. Each process that flushes WAL then ships it with the same client code, on a runtime of its own that lives as
//! long as the process.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use client::{Appender, Attachment, PageContent, PageReader};
use tokio::runtime::Runtime;
use types::{Lsn, RelFork};

use super::LinkSettings;
use super::reading::pages;
use super::shipping::local_wal::{LocalWal, LocalWalReader};
use crate::attach::Layout;
use crate::pg::server;
use crate::pg::storage::page::Page;
use crate::pg::xlog::syncrep;
use crate::shared::{FetchError, SharedState, state};

/// About how many bytes of records to put into one batch.
const BATCH_BYTES: usize = 512 << 10;
const LOCK_POLL: Duration = Duration::from_millis(2);
/// How long to wait for a follower under a bound on loss.
const FOLLOWER_TIMEOUT: Duration = Duration::from_secs(2);

/// A process's own connection to the nodes.
struct Connection {
    runtime: Runtime,
    attachment: Attachment,
    settings: LinkSettings,
    shipping: Option<Shipping>,
    pages: Option<PageReader>,
}

struct Shipping {
    appender: Appender,
    reader: LocalWalReader,
}

thread_local! {
    static CONNECTION: RefCell<Option<Connection>> = const { RefCell::new(None) };
}

/// Ships everything that is in `pg_wal` and waits until four segments have it, for a limited time. Called where
/// PostgreSQL would sync WAL, so it raises no error, and logs what could not be done. A shutdown that has given up the
/// quorum once does not wait for it again.
pub fn ship_without_worker() {
    if state().give_up_commits() {
        return;
    }
    with_connection(|connection| {
        let patience = connection.settings.shutdown_patience;
        let deadline = Instant::now() + patience;
        while !state().try_lock_final_shipping() {
            if Instant::now() >= deadline || state().give_up_commits() {
                return;
            }
            std::thread::sleep(LOCK_POLL);
        }
        let shipped = connection.ship(state(), deadline);
        state().unlock_final_shipping();
        if let Err(error) = shipped {
            // This releases the walsenders that wait for the WAL, and the commit of a walsender that runs SQL.
            state().set_give_up_commits();
            syncrep::terminate_waiters();
            pgrx::warning!(
                "pg_quorum: the last WAL records could not be made durable within {} s: {error:#}",
                patience.as_secs()
            );
        }
    });
}

/// Reads pages without the link worker.
///
/// # Errors
/// As [`crate::shared::Ticket::collect`].
pub fn fetch_without_worker(
    fork: RelFork,
    blocks: &[u32],
    not_modified_since: Lsn,
    out: &mut [Page],
) -> Result<(), FetchError> {
    let storage = |message: String| FetchError::Storage { message };
    let fetched = with_connection(|connection| connection.read(fork, blocks, not_modified_since));
    let contents = fetched
        .ok_or_else(|| storage("this process cannot reach the storage nodes".to_owned()))?
        .map_err(|error| storage(format!("{error:#}")))?;
    for (to, from) in out.iter_mut().zip(&contents) {
        to.copy_from_slice(pages::bytes(from));
    }
    Ok(())
}

/// Asks the nodes which blocks the log has not changed, without the link worker.
///
/// # Errors
/// As [`crate::shared::Ticket::ask_unchanged`].
pub fn ask_unchanged_without_worker(
    fork: RelFork,
    first_block: u32,
    since: Lsn,
    lsn: Lsn,
) -> Result<u128, FetchError> {
    let storage = |message: String| FetchError::Storage { message };
    with_connection(|connection| {
        connection
            .with_reader(async |reader| Ok(pages::unchanged(reader, fork, first_block, since, lsn).await?))
    })
    .ok_or_else(|| storage("this process cannot reach the storage nodes".to_owned()))?
    .map_err(|error| storage(format!("{error:#}")))
}

fn with_connection<T>(work: impl FnOnce(&mut Connection) -> T) -> Option<T> {
    CONNECTION.with_borrow_mut(|slot| {
        if slot.is_none() {
            match Connection::open() {
                Ok(connection) => *slot = Some(connection),
                Err(error) => {
                    pgrx::warning!("pg_quorum: cannot communicate with the storage nodes: {error:#}")
                }
            }
        }
        slot.as_mut().map(work)
    })
}

impl Connection {
    fn open() -> anyhow::Result<Connection> {
        let mut attachment = pgdata::load_attachment(&server::data_directory())?
            .ok_or_else(|| anyhow::anyhow!("this directory is not attached to a volume"))?;
        state().segments.locate(&mut attachment.membership);
        Ok(Connection {
            runtime: tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?,
            attachment,
            settings: LinkSettings::current()?,
            shipping: None,
            pages: None,
        })
    }

    fn ship(&mut self, state: &SharedState, deadline: Instant) -> anyhow::Result<()> {
        let Connection {
            runtime,
            attachment,
            settings,
            shipping,
            ..
        } = self;
        runtime.block_on(async {
            if shipping.is_none() {
                *shipping = Some(Shipping::start(attachment, settings, state.vdl())?);
            }
            let Some(shipping) = shipping else { return Ok(()) };
            shipping.append_all()?;
            let end = shipping.reader.end();
            let left = deadline.saturating_duration_since(Instant::now());
            match tokio::time::timeout(left, shipping.appender.wait_durable(end)).await {
                Ok(Ok(())) => {}
                Ok(Err(fenced)) => anyhow::bail!("another compute has taken the volume: {fenced}"),
                Err(_) => anyhow::bail!("fewer than four storage nodes have accepted them"),
            }
            state.publish_vdl(end);
            shipping.release_commits(state, end).await;
            // Usually, this was the shutdown checkpoint, the server's last record.
            shipping.appender.leave(Duration::from_secs(1)).await;
            Ok(())
        })
    }

    fn read(
        &mut self,
        fork: RelFork,
        blocks: &[u32],
        not_modified_since: Lsn,
    ) -> anyhow::Result<Vec<PageContent>> {
        let lsn = state().vdl().max(not_modified_since);
        self.with_reader(async |reader| Ok(pages::read(reader, lsn, fork, blocks, not_modified_since).await?))
    }

    fn with_reader<T>(
        &mut self,
        work: impl AsyncFnOnce(&PageReader) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let Connection {
            runtime,
            attachment,
            settings,
            pages,
            ..
        } = self;
        runtime.block_on(async {
            let reader = match pages {
                Some(reader) => reader,
                none => none.insert(PageReader::new(attachment.clone(), &settings.transport)?),
            };
            work(reader).await
        })
    }
}

impl Shipping {
    fn start(attachment: &Attachment, settings: &LinkSettings, vdl: Lsn) -> anyhow::Result<Shipping> {
        let layout = Layout::new(&server::data_directory(), &attachment.facts);
        let wal = LocalWal::new(layout, attachment.facts);
        let appender = Appender::start(
            attachment.clone(),
            vdl,
            Arc::new(wal.clone()),
            settings.limits,
            settings.transport.clone(),
        )?;
        Ok(Shipping {
            appender,
            reader: wal.reader(vdl),
        })
    }

    /// Acknowledges the commits up to `end`, which is durable. A walsender that runs SQL may still have one. If the follower of a
    /// bound on loss does not confirm them soon, they end without an acknowledgement.
    async fn release_commits(&self, state: &SharedState, end: Lsn) {
        let mut durability = self.appender.durability();
        if !state.ends_waiting_commits() {
            let confirmed = durability.wait_for(|known| known.acknowledged >= end);
            // The outcome is read below.
            let _ = tokio::time::timeout(FOLLOWER_TIMEOUT, confirmed).await;
        }
        let acknowledged = durability.borrow().acknowledged;
        state.publish_acknowledged(acknowledged);
        syncrep::release_waiters(acknowledged);
        if acknowledged < end {
            state.set_give_up_follower();
            syncrep::terminate_waiters();
        }
    }

    /// Appends what the files hold. PostgreSQL has not published the write position yet when it asks for a sync, so the
    /// files themselves show how far the WAL goes: no other process inserts any longer, and the log ends at the first
    /// bytes that are not a whole record with its checksum.
    fn append_all(&mut self) -> anyhow::Result<()> {
        while let Some(batch) = self.reader.next_batch_in_files(BATCH_BYTES)? {
            self.appender.append(batch);
        }
        Ok(())
    }
}
