//! The segments of one node: how they are created, found and removed.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use client::{CallError, NodeAdmin, Transport};
use quorum::segment::{CreateRequest, PromiseRequest};
use quorum::{Refusal, RequestContext};
use storage_service::node::{Condition, NoAnswer, Node, NodeConfig};
use tempfile::TempDir;
use types::{Epoch, Membership, SegmentId, SegmentMember, Share, VolumeId, Way};

use crate::log_support::epoch;
use crate::six_nodes::request;

pub async fn wait_for(what: &str, mut is_so: impl FnMut() -> bool) {
    let started = Instant::now();
    while !is_so() {
        assert!(
            started.elapsed() < Duration::from_secs(60),
            "waiting until {what}"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

pub fn open_segments(node: &Node) -> usize {
    node.segments()
        .list()
        .iter()
        .filter(|listed| matches!(listed.condition, Condition::Open(_)))
        .count()
}

fn refusal<T>(answer: Result<T, CallError>) -> Option<Refusal> {
    answer
        .err()
        .map(|error| error.refused().unwrap_or_else(|| panic!("{error}")).reason)
}

struct Site {
    node: Node,
    scratch: TempDir,
}

impl Site {
    async fn start() -> Site {
        let scratch = tempfile::tempdir().unwrap();
        let node = crate::authority::start(scratch.path(), |_| ()).await;
        Site { node, scratch }
    }

    async fn restart(self, meanwhile: impl FnOnce(&mut NodeConfig)) -> Site {
        let mut config = self.node.segments().config().clone();
        self.node.stop().await;
        meanwhile(&mut config);
        Site {
            node: Node::start(config).await.unwrap(),
            scratch: self.scratch,
        }
    }

    fn admin(&self) -> NodeAdmin {
        NodeAdmin::new(&self.node.address().to_string(), &Transport::default()).unwrap()
    }

    fn dir(&self, place: &str, segment: SegmentId) -> PathBuf {
        self.node
            .segments()
            .config()
            .data
            .join(place)
            .join(segment.to_string())
    }

    /// Creates a volume with one member. Returns the context of its requests.
    async fn create(&self, volume: VolumeId) -> Result<RequestContext, CallError> {
        let segment = self.admin().new_segment(volume, None, 0).await?;
        let config = self.node.segments().config();
        let membership = Membership::first(vec![SegmentMember {
            segment,
            node: config.name.clone(),
            az: config.az.clone(),
            address: self.node.address().to_string(),
            way: Way::Stays,
            share: Share::WHOLE,
        }]);
        self.admin()
            .assign_segment(CreateRequest {
                volume,
                system_identifier: 7,
                membership,
                segment,
            })
            .await?;
        Ok(RequestContext {
            volume,
            epoch: Epoch::NONE,
            membership_version: 1,
            segment,
        })
    }

    async fn refusal_of(&self, context: &RequestContext) -> Option<Refusal> {
        match self.node.segments().find(context).await {
            Ok(_) => None,
            Err(NoAnswer::Refused(refused)) => Some(refused.reason),
            Err(NoAnswer::Failed(status)) => panic!("{status}"),
        }
    }
}

/// A segment that came back empty under its old UUID would vote without what it has acknowledged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_request_never_revives_a_segment() {
    let site = Site::start().await;
    let lost = site.create(VolumeId::random()).await.unwrap();
    assert_eq!(
        refusal(site.create(lost.volume).await),
        Some(Refusal::Membership),
        "a volume is created only once"
    );
    let site = site
        .restart(|config| fs::remove_dir_all(&config.data).unwrap())
        .await;
    let new = site.create(lost.volume).await.unwrap();
    assert_eq!(site.refusal_of(&new).await, None);
    assert_eq!(site.refusal_of(&lost).await, Some(Refusal::NotMember));
    site.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_room_or_that_is_draining_takes_no_segment() {
    let site = Site::start().await;
    let (volume, free) = (VolumeId::random(), site.node.segments().free_bytes());
    assert_eq!(
        refusal(site.admin().new_segment(volume, None, free).await),
        Some(Refusal::NoSpace)
    );
    site.admin().set_draining(true).await.unwrap();
    let site = site.restart(|_| ()).await;
    assert_eq!(
        refusal(site.admin().new_segment(volume, None, 0).await),
        Some(Refusal::NoSpace)
    );
    site.admin().set_draining(false).await.unwrap();
    site.admin().new_segment(volume, None, free / 4).await.unwrap();
    site.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_current_request_retires_a_segment_and_unused_directories_are_freed() {
    let site = Site::start().await;
    let staying = site.create(VolumeId::random()).await.unwrap();
    let leaving = site.create(VolumeId::random()).await.unwrap();
    let unassigned = site.admin().new_segment(staying.volume, None, 0).await.unwrap();
    let stale = RequestContext {
        membership_version: 0,
        ..leaving
    };
    assert_eq!(
        refusal(site.admin().retire_segment(stale).await),
        Some(Refusal::Membership)
    );
    let in_epoch = |number| RequestContext {
        epoch: epoch(number),
        ..leaving
    };
    let promise = PromiseRequest {
        context: in_epoch(2),
        owner: request(1).owner,
        last_held_epoch: 0,
        force: false,
    };
    let in_flight = site.node.segments().find(&leaving).await.unwrap();
    in_flight.segment.promise(promise.clone()).unwrap();
    assert_eq!(
        refusal(site.admin().retire_segment(in_epoch(1)).await),
        Some(Refusal::LowerEpoch)
    );
    for _ in 0..2 {
        site.admin().retire_segment(in_epoch(2)).await.unwrap();
    }
    assert!(
        in_flight.segment.promise(promise).is_err(),
        "a request that had found the segment gets no vote"
    );
    assert_eq!(site.refusal_of(&leaving).await, Some(Refusal::NotMember));

    let unused = [
        site.dir("retired", leaving.segment),
        site.dir("segments", unassigned),
    ];
    let room = site.node.segments().disk().room(site.scratch.path()).unwrap();
    assert!(unused.iter().all(|dir| dir.exists()) || room.is_short() || room.is_nearly_full());
    let site = site
        .restart(|config| (config.keep_retired, config.keep_unassigned) = Default::default())
        .await;
    wait_for("the directories are freed", || {
        unused.iter().all(|dir| !dir.exists())
    })
    .await;
    assert_eq!(site.refusal_of(&leaving).await, Some(Refusal::NotMember));
    assert_eq!(site.refusal_of(&staying).await, None);
    site.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_opens_few_segments_and_damaged_ones_do_not_prevent_it() {
    let site = Site::start().await;
    let mut contexts = Vec::new();
    for _ in 0..12 {
        contexts.push(site.create(VolumeId::random()).await.unwrap());
    }
    let (damaged, whole) = contexts.split_at(2);
    let [garbled, emptied] = [0, 1].map(|index| site.dir("segments", damaged[index].segment));
    let unfinished = site.dir("segments", SegmentId::random()).with_extension("tmp");
    let damage = |config: &mut NodeConfig| {
        fs::write(config.data.join("node.json"), "garbage").unwrap();
        fs::write(garbled.join("segment.meta"), "garbage").unwrap();
        fs::rename(&emptied, &unfinished).unwrap();
        fs::create_dir(&emptied).unwrap();
    };
    let site = site.restart(damage).await;
    assert!(open_segments(&site.node) <= 8);
    assert!(!unfinished.exists());
    // The second request for each segment arrives while it is opening.
    let requests = whole.iter().chain(whole).map(|context| site.refusal_of(context));
    assert_eq!(futures::future::join_all(requests).await, [None; 20]);
    for context in damaged {
        assert_eq!(site.refusal_of(context).await, Some(Refusal::Damaged));
        site.admin().retire_segment(*context).await.unwrap();
    }
    assert_eq!(site.node.segments().list().len(), whole.len());
    site.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_of_another_node_or_of_no_node_is_refused() {
    let site = Site::start().await;
    site.create(VolumeId::random()).await.unwrap();
    site.node.stop().await;
    let refused = async |data: PathBuf, words: &str| {
        let started = Node::start(NodeConfig::new("b", "az1", "127.0.0.1:0".to_owned(), data)).await;
        let said = started.err().expect("a refusal").to_string();
        assert!(said.contains(words), "{said}");
    };
    let data = site.scratch.path().join("data");
    refused(data.clone(), "of node a, but this is node b").await;
    fs::remove_file(data.join("node.json")).unwrap();
    refused(data, "of node a, but this is node b").await;
    refused(site.scratch.path().to_owned(), "is not a node's data directory").await;
}
