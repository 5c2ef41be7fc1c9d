//! The driver of `cargo xtask bench ingest`: sends WAL to one storage node, as the writer of a volume with no other
//! member.
//!
//! It works like a compute: an import, an epoch, an append stream.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use bytes::BytesMut;
use clap::Parser;
use client::{
    AppendLimits, Appender, ClientConfig, Fenced, NoWalSource, NodeAdmin, OwnFiles, ReadyVolume,
    SegmentStatus, Source, TakeRequest, Taken, WalBatch, import_base, probe, take_volume,
};
use futures::stream;
use pg_quorum_tests::volume::Volume;
use pg_quorum_tests::wal_files::{Records, WalFiles};
use quorum::segment::CreateRequest;
use serde::Serialize;
use storage_service::derived::DerivedSettings;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use types::{Base, ComputeId, Lsn, Membership, Owner, SegmentMember, Share, VolumeId, Way};
use uuid::Uuid;

/// The approximate size of a batch: what a link worker sends when it has a lot to send.
const BATCH_BYTES: usize = 512 << 10;
/// How many batches may be in flight, that is, not durable yet.
const BATCHES_IN_FLIGHT: usize = 6;
/// How long the node may take to turn the rest of the log into pages.
const APPLY_PATIENCE: Duration = Duration::from_secs(600);
/// How often to check the node's memory use.
const LOOK_EVERY: Duration = Duration::from_millis(50);

#[derive(Parser)]
struct Arguments {
    /// The data directory of a server that was stopped cleanly.
    #[arg(long)]
    base: PathBuf,
    /// A `pg_wal` directory with the WAL from that server's shutdown checkpoint on.
    #[arg(long)]
    wal: PathBuf,
    /// Address of a node that belongs to no volume.
    #[arg(long)]
    node: String,
    /// Address of the node's metrics, HOST:PORT.
    #[arg(long)]
    metrics: String,
}

/// The result, printed as JSON.
#[derive(Serialize)]
struct Outcome {
    #[serde(flatten)]
    ingested: Ingested,
    /// Peak memory of the node's index and metadata, and its limit.
    index_memory_peak: u64,
    index_memory_limit: u64,
}

#[derive(Serialize)]
struct Ingested {
    wal_bytes: u64,
    records: u64,
    /// Time until everything was durable.
    seconds: f64,
    /// Time until everything was also turned into pages.
    seconds_until_applied: f64,
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let wal = WalFiles::since_stop(&arguments.base, &arguments.wal);
    let config = ClientConfig::parse(&arguments.node)?;
    let mut records = wal.records();
    let checkpoint = records.next().context("there is no WAL")??;
    let ready = open_volume(&config, &wal, checkpoint.end, &arguments.base).await?;
    let mut index_memory_peak = 0;
    let ingested = tokio::select! {
        ingested = ingest(&config, ready, &mut records) => ingested?,
        Err(error) = follow_index_memory(&arguments.metrics, &mut index_memory_peak) => return Err(error),
    };
    let outcome = Outcome {
        ingested,
        index_memory_peak,
        index_memory_limit: DerivedSettings::default().index_bytes as u64,
    };
    println!("{}", serde_json::to_string(&outcome)?);
    Ok(())
}

/// Raises `peak` to the memory use of the node's index, until the future is dropped.
async fn follow_index_memory(metrics: &str, peak: &mut u64) -> Result<Infallible> {
    loop {
        let mut connection = TcpStream::connect(metrics).await?;
        let request = "GET /metrics HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n";
        connection.write_all(request.as_bytes()).await?;
        let mut answer = String::new();
        connection.read_to_string(&mut answer).await?;
        let sample = answer
            .lines()
            .find(|line| line.starts_with("pg_quorum_index_memory_bytes"))
            .and_then(|line| line.split_whitespace().last()?.parse().ok());
        *peak = sample
            .map(|bytes: u64| bytes.max(*peak))
            .context("the node does not say what its index takes")?;
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

async fn status(config: &ClientConfig) -> Result<SegmentStatus> {
    let report = probe(config).await?.pop().context("one address, one report")?;
    report.outcome?.segments.pop().context("the node has no segment")
}

/// Creates a volume on the one node, with the base's pages as its content at `end`.
async fn open_volume(config: &ClientConfig, wal: &WalFiles, end: Lsn, base: &Path) -> Result<ReadyVolume> {
    let address = config.nodes[0].clone();
    let admin = NodeAdmin::new(&address, &config.transport)?;
    let volume = VolumeId::random();
    admin.new_segment(volume, None, 0).await?;
    let node = status(config).await?;
    let request = CreateRequest {
        volume,
        system_identifier: wal.facts.system_identifier,
        membership: Membership::first(vec![SegmentMember {
            segment: node.segment,
            node: node.node,
            az: node.az,
            address: address.clone(),
            way: Way::Stays,
            share: Share::WHOLE,
        }]),
        segment: node.segment,
    };
    admin.assign_segment(request).await?;
    let request = TakeRequest {
        owner: Owner {
            compute: ComputeId(Uuid::new_v4()),
            description: "ingest_speed".to_owned(),
        },
        last_held_epoch: 0,
        force: false,
        expected_system_identifier: Some(wal.facts.system_identifier),
        files: OwnFiles::Cache,
    };
    let Taken::Empty(empty) = take_volume(config, request, &|_| ()).await? else {
        bail!("the new volume has content");
    };
    let control_file = fs::read(base.join("global/pg_control"))?;
    let items = Volume::load(base).into_content(control_file.into());
    let source = Source {
        base: Base {
            id: Uuid::new_v4(),
            lsn: end,
        },
        facts: wal.facts,
        bytes: 0,
        items: stream::iter(items.map(Ok)),
    };
    let imported = import_base(config, *empty, source, &|_| ()).await?;
    Ok(imported.ready)
}

async fn ingest(config: &ClientConfig, ready: ReadyVolume, records: &mut Records) -> Result<Ingested> {
    let start = ready.attachment.vdl;
    let appender = Appender::start(
        ready.attachment,
        start,
        Arc::new(NoWalSource),
        AppendLimits::DEFAULT,
        config.transport.clone(),
    )?;
    let begin = Instant::now();
    let mut end = start;
    let mut count = 0;
    let mut in_flight = VecDeque::new();
    while let Some(batch) = next_batch(end, records, &mut count) {
        end = batch.end;
        in_flight.push_back(end);
        appender.append(batch);
        if in_flight.len() > BATCHES_IN_FLIGHT
            && let Some(oldest) = in_flight.pop_front()
        {
            appender.wait_durable(oldest).await.map_err(fenced)?;
            appender.set_pgmrpl(oldest);
        }
    }
    appender.wait_durable(end).await.map_err(fenced)?;
    let seconds = begin.elapsed().as_secs_f64();
    appender.set_pgmrpl(end);
    while status(config).await?.applied_lsn < end {
        if begin.elapsed().as_secs_f64() - seconds > APPLY_PATIENCE.as_secs_f64() {
            bail!("the node has not turned the log up to {end} into pages within {APPLY_PATIENCE:?}");
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(Ingested {
        wal_bytes: end.bytes_since(start),
        records: count,
        seconds,
        seconds_until_applied: begin.elapsed().as_secs_f64(),
    })
}

fn fenced(by: Arc<Fenced>) -> anyhow::Error {
    anyhow!("another writer has taken the node: {by}")
}

/// Returns `None` at the end of the log, which is an error if the server was killed.
fn next_batch(previous_end: Lsn, records: &mut Records, count: &mut u64) -> Option<WalBatch> {
    let mut bytes = BytesMut::new();
    let mut end = previous_end;
    while bytes.len() < BATCH_BYTES
        && let Some(Ok(record)) = records.next()
    {
        bytes.extend_from_slice(&record.bytes);
        end = record.end;
        *count += 1;
    }
    (end > previous_end).then(|| WalBatch {
        previous_end,
        end,
        records: bytes.freeze(),
        gaps: Vec::new(),
    })
}
