//! Six nodes in one process, and a writer of their volume.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::{
    AppendLimits, Appender, Attachment, ClientConfig, ImportError, NoWalSource, OwnFiles, ReadyVolume,
    Source, TakeRequest, Taken, Timeouts, WalBatch, WalSource, WalSourceError, create_volume, import_base,
    renew_volume, take_volume,
};
use storage_service::node::{Condition, Node, NodeConfig};
use storage_service::segment::Segment;
use types::{Base, ComputeId, ContentItem, DatabaseKey, Lsn, Owner};
use uuid::Uuid;
use wal::RawRecord;

use crate::derived_support::{BASE, FACTS, WalWriter, control_file, main_fork};

pub struct Six {
    scratch: tempfile::TempDir,
    nodes: Vec<Option<Node>>,
    pub addresses: Vec<String>,
    configure: fn(&mut NodeConfig),
}

impl Six {
    pub async fn start() -> Six {
        Six::start_with(|_| {}).await
    }

    /// Starts nodes that turn log into pages soon, and keep no log that nothing needs.
    pub async fn start_with_little_log() -> Six {
        Six::start_with(keep_little_log).await
    }

    pub async fn start_with(configure: fn(&mut NodeConfig)) -> Six {
        let mut six = Six {
            configure,
            scratch: tempfile::tempdir().unwrap(),
            nodes: (0..6).map(|_| None).collect(),
            addresses: vec!["127.0.0.1:0".to_owned(); 6],
        };
        for index in 0..6 {
            six.start_node(index).await;
        }
        six
    }

    /// Starts a node at its last address.
    pub async fn start_node(&mut self, index: usize) {
        let data: PathBuf = self.scratch.path().join(format!("node-{index}"));
        let name = format!("node-{index}");
        let zone = format!("az{}", index / 2);
        let mut config = NodeConfig::new(&name, &zone, self.addresses[index].clone(), data);
        config.lease = Duration::from_millis(500);
        config.gossip_interval = Duration::from_millis(100);
        (self.configure)(&mut config);
        let node = Node::start(config).await.unwrap();
        self.addresses[index] = node.address().to_string();
        self.nodes[index] = Some(node);
    }

    /// Starts a node at a new address.
    pub async fn start_node_elsewhere(&mut self, index: usize) {
        let before = std::mem::replace(&mut self.addresses[index], "127.0.0.1:0".to_owned());
        // Occupies the old port, if it is free, so that the node does not get it again.
        let _taken = std::net::TcpListener::bind(&before).ok();
        self.start_node(index).await;
    }

    /// Waits until the node has log up to `end`.
    pub async fn wait_for_log(&self, index: usize, end: Lsn) {
        let mut view = self.segment(index).subscribe();
        let has_log = tokio::time::timeout(Duration::from_secs(15), view.wait_for(|view| view.scl >= end));
        has_log.await.expect("the node gets the log").unwrap();
    }

    pub fn directory(&self, index: usize) -> PathBuf {
        self.scratch.path().join(format!("node-{index}"))
    }

    fn copy(&self, from: String, to: String) {
        let (from, to) = (self.scratch.path().join(from), self.scratch.path().join(to));
        let _ = std::fs::remove_dir_all(&to);
        let copied = std::process::Command::new("cp")
            .arg("-a")
            .args([from, to])
            .status();
        assert!(copied.unwrap().success());
    }

    /// Copies the directory of a stopped node.
    pub fn copy_directory(&self, index: usize) {
        self.copy(format!("node-{index}"), format!("copy-{index}"));
    }

    /// Restores the directory of a stopped node from its copy.
    pub fn put_directory_back(&self, index: usize) {
        self.copy(format!("copy-{index}"), format!("node-{index}"));
    }

    pub async fn stop_node(&mut self, index: usize) {
        self.nodes[index].take().expect("it runs").stop().await;
    }

    pub fn node(&self, index: usize) -> &Node {
        self.nodes[index].as_ref().expect("it runs")
    }

    /// Returns the only segment of a node, which must be open.
    pub fn segment(&self, index: usize) -> Arc<Segment> {
        let listed = self.node(index).segments().list();
        assert_eq!(listed.len(), 1);
        let Condition::Open(open) = &listed[0].condition else {
            panic!("the segment is not open")
        };
        Arc::clone(&open.segment)
    }

    pub fn config(&self) -> ClientConfig {
        let mut config = ClientConfig::parse(&self.addresses.join(",")).unwrap();
        config.transport.timeouts = Timeouts {
            connect: Duration::from_millis(500),
            request: Duration::from_secs(1),
            quorum: Duration::from_secs(10),
            stall: Duration::from_secs(3),
        };
        config
    }

    /// Creates a volume, imports a base, and starts a writer.
    pub async fn import(&self) -> Writer {
        let config = self.config();
        create_volume(&config, FACTS.system_identifier, None, &silently)
            .await
            .unwrap();
        self.import_into_created().await
    }

    /// Imports a base into the nodes that run, and starts a writer.
    pub async fn import_into_created(&self) -> Writer {
        self.try_import().await.unwrap()
    }

    pub async fn try_import(&self) -> Result<Writer, ImportError> {
        let config = self.config();
        let taken = take_volume(&config, request(1), &silently).await.unwrap();
        let Taken::Empty(empty) = taken else {
            panic!("a new volume is empty")
        };
        let item = ContentItem::ControlFile(control_file(&FACTS));
        let source = Source {
            base: Base {
                id: Uuid::from_u128(3),
                lsn: BASE,
            },
            facts: FACTS,
            bytes: 8192,
            items: futures::stream::iter([Ok(item)]),
        };
        let imported = import_base(&config, *empty, source, &silently).await?;
        Ok(Writer::new(&imported.ready, &config))
    }
}

pub fn keep_little_log(config: &mut NodeConfig) {
    config.log.file_bytes = 1 << 20;
    config.log.retention_bytes = 0;
    config.derived.idle_before_round = Duration::from_millis(200);
}

/// Ignores messages about progress.
pub fn silently(_: &str) {}

pub fn request(compute: u128) -> TakeRequest {
    TakeRequest {
        owner: Owner {
            compute: ComputeId(Uuid::from_u128(compute)),
            description: format!("compute {compute}"),
        },
        last_held_epoch: 0,
        force: false,
        expected_system_identifier: Some(FACTS.system_identifier),
        files: OwnFiles::Cache,
    }
}

/// A writer of a server's log, record by record.
pub struct Writer {
    pub attachment: Attachment,
    pub appender: Appender,
    wal: WalWriter,
    end: Lsn,
    written: Vec<WalBatch>,
}

/// The batches that a writer has written, kept so that they can be sent again.
pub struct Written(pub Vec<WalBatch>);

impl WalSource for Written {
    fn read(&self, after: Lsn, _until: Lsn, _max_bytes: usize) -> Result<WalBatch, WalSourceError> {
        let next = self.0.iter().find(|batch| batch.previous_end == after);
        next.cloned().ok_or(WalSourceError::NotHeld(after))
    }
}

impl Writer {
    pub fn new(ready: &ReadyVolume, config: &ClientConfig) -> Writer {
        let attachment = ready.attachment.clone();
        let end = attachment.start_lsn();
        let appender = Appender::start(
            attachment.clone(),
            end,
            Arc::new(NoWalSource),
            AppendLimits::DEFAULT,
            config.transport.clone(),
        );
        Writer {
            attachment,
            appender: appender.unwrap(),
            wal: WalWriter::new(FACTS, end),
            end,
            written: Vec::new(),
        }
    }

    /// Writes one record. Returns its end.
    pub fn write(&mut self, block: u32) -> Lsn {
        self.write_row(block, &[1; 200])
    }

    /// Writes one record that makes `row` the content of a page. Returns its end.
    pub fn write_row(&mut self, block: u32, row: &[u8]) -> Lsn {
        let record = self.wal.heap_insert(main_fork(16384), block, 1, row);
        self.append(record)
    }

    /// Writes one record that is as long as a WAL segment. Returns its end.
    pub fn write_a_wal_segment(&mut self) -> Lsn {
        let record = self.wal.logical_message(FACTS.wal_segment_bytes as usize);
        self.append(record)
    }

    /// Writes the record that copies a database's files. Returns its end.
    pub fn copy_database(&mut self, from: DatabaseKey, to: DatabaseKey) -> Lsn {
        let record = self.wal.copy_database(from, to);
        self.append(record)
    }

    fn append(&mut self, record: RawRecord) -> Lsn {
        let batch = to_batch(self.end, &[record]);
        self.end = batch.end;
        self.written.push(batch.clone());
        self.appender.append(batch);
        self.end
    }

    /// Continues under a later epoch, with everything that it has written.
    pub async fn renew(&mut self, config: &ClientConfig) {
        let renewed = renew_volume(&self.attachment, &config.transport, &silently);
        let renewed = tokio::time::timeout(Duration::from_secs(20), renewed).await;
        self.attachment = renewed
            .expect("the contender has gone")
            .expect("nobody else has the volume");
        let appender = Appender::start(
            self.attachment.clone(),
            self.end,
            Arc::new(Written(self.written.clone())),
            AppendLimits::DEFAULT,
            config.transport.clone(),
        );
        self.appender = appender.unwrap();
    }

    /// Writes one record and waits until it is durable. Returns its end.
    pub async fn commit(&mut self, block: u32) -> Lsn {
        let end = self.write(block);
        let durable = tokio::time::timeout(Duration::from_secs(10), self.appender.wait_durable(end));
        let durable = durable
            .await
            .unwrap_or_else(|_| panic!("a commit waits: {:#?}", self.appender.stats()));
        durable.expect("the volume is held");
        end
    }
}

pub fn to_batch(previous_end: Lsn, records: &[RawRecord]) -> WalBatch {
    let bytes: Vec<u8> = records.iter().flat_map(|record| record.bytes.to_vec()).collect();
    WalBatch {
        previous_end,
        end: records.last().expect("at least one record").end,
        records: Bytes::from(bytes),
        gaps: Vec::new(),
    }
}
