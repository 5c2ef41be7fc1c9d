//! The chart and its images on a real kubelet and containerd, in an emulated guest. `cargo xtask test kubelet` prepares them.
//!
//! With `PG_QUORUM_TEST_KEEP_GUEST=1`, the guest and the control plane keep running after a failure.

mod guest;
mod images;
mod plain_pod;
mod release;
mod rows;

use std::time::{Duration, Instant};

use pg_quorum_tests::kubernetes::{ControlPlane, isolated, list};
use serde_json::Value;

use crate::kubelet::guest::Guest;
use crate::kubelet::release::Release;
use crate::kubelet::rows::Rows;

const STEP_TIMEOUT: Duration = Duration::from_mins(30);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Polls slowly, to leave the CPU to the guest, and reports the progress.
fn wait_for(what: &str, mut condition: impl FnMut() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(
            began.elapsed() < STEP_TIMEOUT,
            "not within {STEP_TIMEOUT:?}: {what}"
        );
        std::thread::sleep(POLL_INTERVAL);
    }
    println!("{:4} s: {what}", began.elapsed().as_secs());
}

/// Whether a Node or pod is ready, and is not being deleted.
fn is_ready(object: &Value) -> bool {
    object["metadata"]["deletionTimestamp"].is_null()
        && list(&object["status"]["conditions"])
            .iter()
            .any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

#[test]
fn committed_rows_survive_a_deleted_writer_a_lost_volume_and_an_upgrade() {
    isolated(|| {
        let plane = ControlPlane::start_with_grace("kubelet", STEP_TIMEOUT);
        let guest = Guest::start(&plane);
        plain_pod::check_dns_services_and_volumes(&plane, &guest);

        let release = Release::install(&plane, &guest);
        let mut rows = Rows::create(release.create_database());
        rows.commit_more();
        release.delete_writer();
        rows.commit_more();
        release.lose_volume();
        rows.commit_more();
        release.upgrade(|| rows.commit_more());
        rows.check();
        println!("{}", plane.kubectl(&["get", "pods,databases"]));
    });
}
