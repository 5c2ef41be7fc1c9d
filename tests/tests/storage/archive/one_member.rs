//! One member whose archive differs from that of the others. It runs inside the test, which gives it its store.

use std::sync::Arc;
use std::time::Duration;

use archive::{Archive, Location, Object, Objects, Result};
use bytes::Bytes;
use pg_quorum_tests::cluster::Plan;
use pg_quorum_tests::wait_for;
use storage_service::node::{ArchiveSettings, Node, NodeConfig};

use crate::archive::archived::{Archived, PATIENCE, entries, execute, folder};

#[derive(Debug)]
struct Panicking;

#[async_trait::async_trait]
impl Objects for Panicking {
    async fn create(&self, _: &str, _: Bytes) -> Result<bool> {
        panic!("on purpose")
    }

    async fn get(&self, _: &str) -> Result<Bytes> {
        panic!("on purpose")
    }

    async fn head(&self, _: &str) -> Result<Object> {
        panic!("on purpose")
    }

    async fn list(&self, _: &str) -> Result<Vec<(String, Object)>> {
        panic!("on purpose")
    }

    async fn folders(&self) -> Result<Vec<String>> {
        panic!("on purpose")
    }

    async fn delete(&self, _: &str) -> Result<()> {
        panic!("on purpose")
    }
}

#[test]
fn a_member_that_panics_or_lacks_the_archive_is_reported_and_the_others_upload() {
    let (shared, local) = (folder(), folder());
    let (url, plan) = (
        shared.path().display().to_string(),
        Plan {
            plain: true,
            ..Plan::default()
        },
    );
    let mut archived = Archived::start_with("archive-member", &url, "", plan);
    execute(&archived.cluster.server, "CREATE TABLE t ()");
    let mut unmounted = Archive::at(&Location::Folder(local.path().to_owned()), None, None).unwrap();
    unmounted.url.clone_from(&url);
    let turns = archived.turns();
    for (index, archive, words) in [
        (turns[0], None, "does not use the archive"),
        (
            turns[0],
            Some(Archive::new(url, Arc::new(Panicking), None)),
            "has panicked",
        ),
        (turns[0], Some(unmounted.clone()), "is not the archive"),
        (turns[5], Some(unmounted), "is not the archive"),
    ] {
        archived.cluster.stop_node(index);
        let process = &archived.cluster.nodes[index];
        let mut config = NodeConfig::new(&process.name, &process.az, process.address(), process.data());
        config.archive = archive.map(|archive| ArchiveSettings {
            archive,
            delay: Duration::from_secs(1),
            retention: Duration::from_hours(24),
            snapshot_period: Duration::from_hours(24),
        });
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let node = runtime.block_on(Node::start(config)).unwrap();
        wait_for(words, PATIENCE, || {
            execute(&archived.cluster.server, "INSERT INTO t DEFAULT VALUES");
            let output = archived.command("archive status --wait 60").output().unwrap();
            assert!(entries(local.path()).is_empty(), "a second archive");
            let said = String::from_utf8_lossy(&output.stdout);
            !output.status.success() && said.contains(words) && said.contains(&process.name)
        });
        runtime.block_on(node.stop());
    }
    archived.run("archive verify");
}
