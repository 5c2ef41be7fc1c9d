//! A volume with one member, and a writer that needs no PostgreSQL server, so that fifty of them fit on a small machine.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::{
    AppendLimits, Appender, ClientConfig, NoWalSource, NodeAdmin, OwnFiles, PageContent, PageReader,
    PageRequest, SegmentStatus, Source, TakeRequest, Taken, WalBatch, import_base, probe, take_volume,
};
use quorum::segment::CreateRequest;
use testkit::records::{BASE, FACTS, WalWriter, control_file};
use types::{
    BLOCK_SIZE, Base, ComputeId, ContentItem, ForkNumber, Lsn, Membership, Owner, RelFileNode, RelFork,
    SegmentMember, Share, VolumeId, Way,
};
use uuid::Uuid;

use crate::limits::support::TIMEOUT;

/// One imported page that differs from volume to volume, but has the same place in each store.
const LABEL: RelFork = main_fork(16384);
/// Small rows fill the index. Large ones, which do not compress, fill memtables and cache.
const SMALL: RelFork = main_fork(16385);
const LARGE: RelFork = main_fork(16386);
const BLOCKS: u32 = 1600;
const SMALL_ROWS_PER_BLOCK: u16 = 50;
const LARGE_ROW_BYTES: usize = 8000;
/// Such a batch has nearly the size of the largest message.
const BLOCKS_PER_BATCH: usize = 80;
const BATCHES_IN_FLIGHT: usize = 4;
/// The default at which a server throttles a load.
const MAX_UNINDEXED_BYTES: u64 = 16 << 20;
const POLL: Duration = Duration::from_millis(200);

const fn main_fork(rel: u32) -> RelFork {
    RelFork {
        rel: RelFileNode {
            spc: 1663,
            db: 5,
            rel,
        },
        fork: ForkNumber::Main,
    }
}

/// The log that every volume gets.
pub struct Load {
    batches: Vec<WalBatch>,
    /// The last large row of each block.
    rows: Vec<Vec<u8>>,
    end: Lsn,
}

impl Load {
    /// Writes all blocks this many times, with 17 MB each.
    pub fn new(passes: usize) -> Load {
        let mut wal = WalWriter::new(FACTS, BASE);
        let mut load = Load {
            batches: Vec::new(),
            rows: vec![vec![0; LARGE_ROW_BYTES]; BLOCKS as usize],
            end: BASE,
        };
        for blocks in Vec::from_iter(0..BLOCKS).repeat(passes).chunks(BLOCKS_PER_BATCH) {
            let mut records = Vec::new();
            for &block in blocks {
                let row = &mut load.rows[block as usize][..];
                rand::fill(row);
                records.push(wal.heap_insert(LARGE, block, 1, row));
                records.extend(
                    (1..=SMALL_ROWS_PER_BLOCK).map(|offset| wal.heap_insert(SMALL, block, offset, &[7; 8])),
                );
            }
            let end = records.last().unwrap().end;
            load.batches.push(WalBatch {
                previous_end: std::mem::replace(&mut load.end, end),
                end,
                records: Vec::from_iter(records.iter().map(|record| &record.bytes[..]))
                    .concat()
                    .into(),
                gaps: Vec::new(),
            });
        }
        load
    }
}

pub struct BusyVolume {
    config: ClientConfig,
    label: u8,
    appender: Appender,
    reader: PageReader,
}

/// Returns the configuration for a node that may be very slow.
pub fn patient_config(address: &str) -> ClientConfig {
    let mut config = ClientConfig::parse(address).unwrap();
    let timeouts = &mut config.transport.timeouts;
    (timeouts.connect, timeouts.request, timeouts.stall) = (TIMEOUT, TIMEOUT, TIMEOUT);
    config
}

async fn status(config: &ClientConfig) -> SegmentStatus {
    let node = probe(config).await.unwrap().remove(0).outcome.unwrap();
    node.segments
        .into_iter()
        .find(|status| status.volume == config.volume)
        .unwrap()
}

/// Creates a volume without content, which opens its segment.
pub async fn create_empty(address: &str) -> Result<ClientConfig, client::CallError> {
    let (mut config, volume) = (patient_config(address), VolumeId::random());
    config.volume = Some(volume);
    let admin = NodeAdmin::new(address, &config.transport).unwrap();
    admin.new_segment(volume, None, 0).await?;
    let SegmentStatus {
        segment, node, az, ..
    } = status(&config).await;
    let member = SegmentMember {
        segment,
        node,
        az,
        address: address.to_owned(),
        way: Way::Stays,
        share: Share::WHOLE,
    };
    let request = CreateRequest {
        volume,
        system_identifier: FACTS.system_identifier,
        membership: Membership::first(vec![member]),
        segment,
    };
    admin.assign_segment(request).await?;
    Ok(config)
}

impl BusyVolume {
    pub async fn create(address: &str, label: u8) -> BusyVolume {
        let config = create_empty(address).await.unwrap();
        let request = TakeRequest {
            owner: Owner {
                compute: ComputeId(Uuid::new_v4()),
                description: format!("writer {label}"),
            },
            last_held_epoch: 0,
            force: false,
            expected_system_identifier: Some(FACTS.system_identifier),
            files: OwnFiles::Cache,
        };
        let Taken::Empty(empty) = take_volume(&config, request, &|_| ()).await.unwrap() else {
            panic!("a new volume has content");
        };
        let items = [
            ContentItem::RelationSize {
                fork: LABEL,
                blocks: 1,
            },
            ContentItem::RelationPages {
                fork: LABEL,
                first_block: 0,
                pages: vec![label; BLOCK_SIZE].into(),
            },
            ContentItem::ControlFile(control_file(&FACTS)),
        ];
        let source = Source {
            base: Base {
                id: Uuid::new_v4(),
                lsn: BASE,
            },
            facts: FACTS,
            bytes: 0,
            items: futures::stream::iter(items.map(Ok)),
        };
        let attachment = import_base(&config, *empty, source, &|_| ())
            .await
            .unwrap()
            .ready
            .attachment;
        let reader = PageReader::new(attachment.clone(), &config.transport).unwrap();
        let appender = Appender::start(
            attachment,
            BASE,
            Arc::new(NoWalSource),
            AppendLimits::DEFAULT,
            config.transport.clone(),
        )
        .unwrap();
        BusyVolume {
            config,
            label,
            appender,
            reader,
        }
    }

    /// Sends the log as fast as a server may, and waits until it has become pages.
    pub async fn write(&self, load: &Load) {
        for batches in load.batches.chunks(BATCHES_IN_FLIGHT) {
            for batch in batches {
                self.appender.append(batch.clone());
            }
            let end = batches.last().unwrap().end;
            self.appender.wait_durable(end).await.unwrap();
            self.appender.set_pgmrpl(end);
            while end.bytes_since(self.appender.indexed()) > MAX_UNINDEXED_BYTES {
                tokio::time::sleep(POLL).await;
            }
        }
        self.check(load, 100).await;
        while status(&self.config).await.applied_lsn < load.end {
            tokio::time::sleep(10 * POLL).await;
        }
    }

    /// Reads the label and one in `step` of the large rows, and compares them with what was written.
    pub async fn check(&self, load: &Load, step: usize) {
        assert_eq!(
            self.read(LABEL, &[0], load.end).await[0].last(),
            Some(&self.label)
        );
        for blocks in Vec::from_iter((0..BLOCKS).step_by(step)).chunks(32) {
            for (block, page) in blocks.iter().zip(self.read(LARGE, blocks, load.end).await) {
                assert!(page.ends_with(&load.rows[*block as usize]), "block {block}");
            }
        }
    }

    async fn read(&self, fork: RelFork, blocks: &[u32], lsn: Lsn) -> Vec<Bytes> {
        let request = PageRequest {
            fork,
            blocks,
            lsn,
            not_modified_since: lsn,
            patience: TIMEOUT,
        };
        let pages = self.reader.get_pages(request).await.unwrap().pages;
        Vec::from_iter(pages.into_iter().map(|page| match page {
            PageContent::Bytes(bytes) => bytes,
            PageContent::Zeros => panic!("a page of {fork:?} is missing"),
        }))
    }
}
