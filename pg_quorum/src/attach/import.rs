//! The first import: a cleanly stopped cluster's directory becomes a volume's base.

use std::time::Instant;

use client::{ClientConfig, EmptyVolume, ReadyVolume, Source, import_base};
use pgdata::{
    DirectoryContents, Failure, ImportNote, Layout, Result, StoppedCluster, measure, stopped_cluster, walk,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use types::{Base, ContentItem};
use uuid::Uuid;

use super::AttachSettings;
use super::control_file::LocalControl;
use super::report::Reporter;

/// How many items an import reads ahead of the network.
const IMPORT_QUEUE: usize = 32;

/// Sends this directory's cluster to the nodes as the volume's base.
pub async fn import_cluster(
    settings: &AttachSettings,
    config: &ClientConfig,
    empty: EmptyVolume,
    contents: DirectoryContents,
    control: &LocalControl,
    reporter: &Reporter,
) -> Result<(ReadyVolume, Base)> {
    if contents != DirectoryContents::Cluster {
        return Err(Failure::new(format!(
            "volume {} is empty, and this directory cannot be imported into it",
            empty.volume()
        ))
        .detail("This directory was attached to a volume, so its files are only an incomplete cache.")
        .hint("Check pg_quorum.nodes: these are not the nodes that keep this directory's volume."));
    }
    let facts = control.parsed.facts();
    let layout = Layout::new(&settings.pgdata, &facts);
    let cluster = stopped_cluster(&layout, &control.parsed, &control.bytes_to_import())?;
    let total = measure(&layout)?;
    let started = Instant::now();
    reporter.log(format!(
        "importing this cluster into volume {}: {} relation forks, {} MB",
        empty.volume(),
        total.forks,
        total.bytes >> 20
    ));
    let (sender, receiver) = mpsc::channel(IMPORT_QUEUE);
    let end = cluster.end;
    let base = Base {
        id: Uuid::new_v4(),
        lsn: end,
    };
    ImportNote::new(base, &control.parsed)
        .save(&settings.pgdata)
        .map_err(|error| Failure::new(error.to_string()))?;
    let reading = tokio::task::spawn_blocking(move || read_cluster(&layout, &cluster, &sender));
    let source = Source {
        base,
        facts,
        bytes: total.bytes,
        items: ReceiverStream::new(receiver),
    };
    let imported = import_base(config, empty, source, &|text| reporter.log(text))
        .await
        .map_err(|error| {
            Failure::new("could not import the cluster")
                .detail(error.to_string())
                .hint("Nothing in this directory was changed. Start the server again to repeat the import.")
        })?;
    reading
        .await
        .map_err(|error| Failure::new(format!("reading the cluster's files ended early: {error}")))?;
    reporter.log(format!(
        "imported {} MB in {:.1} s; the volume begins at {end}",
        imported.bytes >> 20,
        started.elapsed().as_secs_f64()
    ));
    for problem in imported.incomplete {
        reporter.log(format!("a node has no complete base yet: {problem}"));
    }
    Ok((imported.ready, base))
}

/// Sends the directory's content item by item, on a thread that may block. An error is sent in the same way and ends
/// the import.
fn read_cluster(
    layout: &Layout,
    cluster: &StoppedCluster,
    sender: &mpsc::Sender<std::io::Result<ContentItem>>,
) {
    let mut send = |item: ContentItem| {
        sender
            .blocking_send(Ok(item))
            .map_err(|_| Failure::new("the import has ended early"))
    };
    let outcome = walk(layout, &mut send).and_then(|()| cluster.for_each_item(layout, send));
    if let Err(failure) = outcome {
        // If the import has ended, nothing receives this.
        let _ = sender.blocking_send(Err(std::io::Error::other(failure.message)));
    }
}
