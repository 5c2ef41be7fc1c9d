//! `--memory-bytes`.

use client::NodeAdmin;
use futures::future::join_all;
use pg_quorum_tests::cluster::Cluster;
use pg_quorum_tests::{is_full, wait_for};
use serde_json::json;
use tokio::runtime::Runtime;
use types::VolumeId;

use crate::limits::busy_volume::{BusyVolume, Load, create_empty, patient_config};
use crate::limits::support::{self, TIMEOUT, plan};

/// The smallest budget for fifty open segments.
const BUDGET_MB: u64 = 800;

/// `cargo xtask bench busy-volumes` runs this test, and reads its line of JSON.
#[test]
fn fifty_volumes_stay_within_the_memory_budget() {
    let mut cluster = Cluster::stopped("fifty-volumes", plan(&format!("--memory-bytes={BUDGET_MB}MB")));
    cluster.start_node(0);
    let (runtime, address) = (Runtime::new().unwrap(), cluster.nodes[0].address());
    let load = Load::new(if is_full() { 4 } else { 1 });
    let volumes = Vec::from_iter((1..=50).map(|label| runtime.block_on(BusyVolume::create(&address, label))));
    runtime.block_on(join_all(volumes.iter().map(async |volume| {
        volume.write(&load).await;
        volume.check(&load, 1).await;
    })));
    let busy_mb = cluster.node_memory(0, "VmHWM") >> 10;

    cluster.kill_node(0);
    cluster.start_node(0);
    runtime.block_on(join_all(volumes.iter().map(|volume| volume.check(&load, 10))));
    let restart_mb = cluster.node_memory(0, "VmHWM") >> 10;
    println!(
        "\n{}",
        json!({ "budget_mb": BUDGET_MB, "busy_mb": busy_mb, "restart_mb": restart_mb })
    );
    assert!(busy_mb.max(restart_mb) <= BUDGET_MB * 12 / 10);
}

#[test]
fn a_node_that_is_short_of_memory_serves_its_volumes_and_takes_a_new_one_when_others_are_idle() {
    let mut cluster = Cluster::stopped("memory-shortage", plan("--memory-bytes=256MB"));
    cluster.start_node_with(0, &Vec::new());
    let (runtime, address) = (Runtime::new().unwrap(), cluster.nodes[0].address());
    let volumes = Vec::from_iter((1..=17).map(|label| runtime.block_on(BusyVolume::create(&address, label))));
    cluster.kill_node(0);
    cluster.start_node(0);
    wait_for("all segments are open", TIMEOUT, || {
        support::json(&cluster, "doctor --leave-closed --ignore archive")
            .to_string()
            .contains("memory budget")
    });
    runtime.block_on(async {
        let refusal = create_empty(&address).await.unwrap_err().to_string();
        assert!(refusal.contains("cover 16 open segments"), "{refusal}");
        let admin = NodeAdmin::new(&address, &patient_config(&address).transport).unwrap();
        admin
            .new_segment(VolumeId::random(), None, 1 << 20)
            .await
            .expect("a replacement is accepted");
        volumes[0].write(&Load::new(1)).await;
    });
    drop(volumes);
    wait_for("idle segments give way", TIMEOUT, || {
        runtime.block_on(create_empty(&address)).is_ok()
    });
}
