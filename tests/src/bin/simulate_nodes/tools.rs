//! Processes that do one thing with the volume, as `quorumctl` and replicas do.

use std::time::Duration;

use client::{ClientConfig, Maintenance, PageReader, Source, TakeRequest, Taken};
use testkit::Random;
use testkit::records::{BASE, FACTS, control_file};
use types::{Base, ContentItem};
use uuid::Uuid;

use crate::compute::{check_refusal, log_progress, read_pages};
use crate::ledger::{self, check_pages};
use crate::list;

const MAINTENANCE_POLL: Duration = Duration::from_millis(250);

/// Creates the volume, and calls `before_import` before it imports an empty cluster.
pub async fn create(config: ClientConfig, request: TakeRequest, before_import: impl FnOnce()) {
    let created = client::create_volume(&config, FACTS.system_identifier, None, &log_progress).await;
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
    let reader = PageReader::new(volume, &config.transport).expect("the addresses are valid");
    if let Some(pages) = read_pages(&reader, vdl).await {
        ledger::with(|ledger| {
            check_pages(
                format_args!("an observer at {vdl}"),
                &pages,
                list::up_to(&ledger.durable, vdl),
            )
        });
        ledger::count("reads by observers");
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
    let members = &volume.membership.members;
    let old = &members[random.below(members.len())];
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
