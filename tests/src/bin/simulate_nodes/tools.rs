//! Processes that do one thing with the volume, as `quorumctl` and replicas do.

use std::time::Duration;

use client::{
    Attachment, ClientConfig, HeldReadPoint, LogEnd, Maintenance, ObserveError, PageReader, RebuildFailure,
    RebuildPlan, Source, TakeRequest, Taken,
};
use quorum::writer::rebuild::RebuildError;
use testkit::Random;
use testkit::records::{BASE, FACTS, control_file};
use types::{Base, ContentItem, Lsn, ShareCount};
use uuid::Uuid;

use crate::compute::{check_refusal, log_progress, read_pages};
use crate::ledger::{self, check_pages};
use crate::list;

const MAINTENANCE_POLL: Duration = Duration::from_millis(250);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The longest pause between two reads with an old membership.
const READ_PAUSE: Duration = Duration::from_secs(3);

/// Creates the volume, and calls `before_import` before it imports an empty cluster.
pub async fn create(
    config: ClientConfig,
    shares: ShareCount,
    request: TakeRequest,
    before_import: impl FnOnce(),
) {
    let created =
        client::create_volume_with_shares(&config, FACTS.system_identifier, None, shares, &log_progress)
            .await;
    created.expect("all nodes answer");
    before_import();
    let Ok(Taken::Empty(empty)) = client::take_volume(&config, request, &log_progress).await else {
        panic!("a new volume is not empty");
    };
    let source = Source {
        base: Base {
            id: Uuid::new_v4(),
            lsn: BASE,
        },
        facts: FACTS,
        bytes: 8192,
        items: futures::stream::iter([Ok(ContentItem::ControlFile(control_file(&FACTS)))]),
    };
    let imported = client::import_base(&config, *empty, source, &log_progress).await;
    imported.expect("enough nodes answer");
}

/// Reads without the volume. All that it sees must be durable.
pub async fn observe(config: ClientConfig) {
    let Ok(volume) = client::observe_volume(&config).await else {
        return;
    };
    let vdl = volume.vdl.max(BASE);
    ledger::with(|ledger| ledger.claim_durable("an observer", &volume.history, vdl));
    if check_durable_pages(&config, volume, vdl).await {
        ledger::count("reads by observers");
    }
}

/// Keeps reading the newest durable pages, under any later epoch, but always with the membership that it has seen first.
pub async fn read_with_old_membership(config: ClientConfig, mut random: Random) {
    let Ok(mut volume) = client::observe_volume(&config).await else {
        return;
    };
    loop {
        tokio::time::sleep(random.up_to(READ_PAUSE)).await;
        let end = ledger::with(|ledger| ledger.durable().last().map_or(BASE, |record| record.raw.end));
        if check_durable_pages(&config, volume.clone(), end).await {
            ledger::count("reads with an old membership");
        } else if let Ok(current) = client::observe_volume(&config).await {
            volume = Attachment {
                membership: volume.membership,
                ..current
            };
        }
    }
}

/// Returns false if the pages cannot be read.
async fn check_durable_pages(config: &ClientConfig, volume: Attachment, at: Lsn) -> bool {
    let reader = PageReader::new(volume, &config.transport).expect("the addresses are valid");
    let Some(pages) = read_pages(&reader, at).await else {
        return false;
    };
    ledger::with(|ledger| {
        check_pages(
            format_args!("an observer at {at}"),
            &pages,
            list::up_to(ledger.durable(), at),
        )
    });
    true
}

/// Splits the volume, and tries again after any error.
pub async fn split(config: ClientConfig, count: ShareCount) {
    while let Err(error) = client::split_volume(&config, count, &log_progress).await {
        tracing::info!("cannot split into {count} shares: {error}");
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Reads the end of a volume without a writer, as an export does. Returns false if the pages cannot be read.
async fn export(config: &ClientConfig) -> Result<bool, ObserveError> {
    let LogEnd { mut volume, lsn } =
        client::observe_log_end(config, client::observe_volume(config).await?).await?;
    volume.vdl = lsn.max(BASE);
    let held = HeldReadPoint::hold(&volume, volume.vdl, &config.transport).await?;
    volume.membership = held.among(&volume.membership);
    let log = ledger::with(|ledger| ledger.log_of(&volume.history, lsn));
    let reader = PageReader::new(volume, &config.transport)?;
    let Some(pages) = read_pages(&reader, lsn.max(BASE)).await else {
        return Ok(false);
    };
    check_pages(format_args!("an export at {lsn}"), &pages, &log);
    ledger::with(|ledger| ledger.check_export(&log));
    Ok(true)
}

/// Exports the volume, and gives it a write quorum if it lacks one. One of the two must be possible.
pub async fn rescue(config: ClientConfig) {
    let mut is_exported = false;
    loop {
        tokio::time::sleep(RETRY_PAUSE).await;
        if !is_exported {
            match export(&config).await {
                Ok(has_read) => is_exported = has_read,
                Err(error) => tracing::info!("cannot export: {error}"),
            }
            ledger::count(if is_exported { "exports" } else { "exports refused" });
        }
        let Ok(located) = client::locate_volume(&config).await else {
            continue;
        };
        let outcome = async { RebuildPlan::of(&located)?.carry_out(&config.transport).await };
        match outcome.await {
            Ok(()) => return ledger::count("rebuilds"),
            Err(RebuildFailure::Rule(RebuildError::NotNeeded)) => return,
            Err(RebuildFailure::Rule(RebuildError::Joint)) if is_exported => {
                ledger::count("rebuilds refused during a change");
                return ledger::with(|ledger| ledger.is_beyond_rebuild = true);
            }
            Err(error) => tracing::info!("cannot rebuild: {error}"),
        }
    }
}

/// Orders the replacement of any member by a spare of its zone.
pub async fn order_replacement(config: ClientConfig, mut random: Random) {
    let Ok(volume) = client::observe_volume(&config).await else {
        return;
    };
    let Ok(reports) = client::probe(&config).await else {
        return;
    };
    let members = Vec::from_iter(volume.membership.all_members());
    let old = random.pick(&members);
    let mut spares = client::candidates(&reports).into_iter();
    if let Some(spare) =
        spares.find(|node| node.az == old.az && members.iter().all(|member| member.node != node.node))
    {
        let outcome =
            client::order_replacement(&volume, old.segment, &spare.address, &config.transport).await;
        tracing::info!(?outcome, "ordered to move from {} to {}", old.node, spare.node);
    }
}

/// Heals the volume unless it has a server.
pub async fn maintain(config: ClientConfig, replace_after: Duration) {
    let begun = Maintenance::begin(&config, Some(replace_after)).await;
    if let Ok(Some(maintenance)) = begun.inspect_err(check_refusal) {
        ledger::count("maintainers");
        while !maintenance.is_over() && !maintenance.healer.progress().activity.is_empty() {
            tokio::time::sleep(MAINTENANCE_POLL).await;
        }
    }
}
