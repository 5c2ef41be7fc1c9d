//! A node with clones that gets an empty disk.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use deployment::{ShutdownMode, capture};
use pg_quorum_tests::cluster::Cluster;

/// Returns the size and the inode of the largest file of page images in a segment's store, which has the imported pages. Other
/// files prove nothing: each clone may compact its keys and metadata at any time, and then has a copy of its own.
fn imported_pages(segment: &Path) -> (u64, u64) {
    let root = segment.join("derived");
    let store = root.join(fs::read_to_string(root.join("CURRENT")).expect("a store").trim());
    let entries = |directory| fs::read_dir(directory).into_iter().flatten().flatten();
    let files = entries(store.join("blobs"));
    let files = files.map(|file| file.metadata().expect("its size"));
    files
        .map(|file| (file.len(), file.ino()))
        .max()
        .expect("a file of page images")
}

#[test]
fn a_healed_node_shares_files_between_clones_as_its_peers_do() {
    let mut cluster = Cluster::start("healed-clones");
    cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    for _ in 0..3 {
        capture(cluster.quorumctl().args(["volume", "clone"])).expect("quorumctl volume clone");
    }
    cluster.wipe_node(0);
    capture(cluster.quorumctl().arg("heal")).expect("quorumctl heal");
    cluster.stop_node(0);
    let files = Vec::from_iter(
        cluster.nodes[0]
            .segment_dirs()
            .iter()
            .map(|segment| imported_pages(segment)),
    );
    assert!(files[0].0 > 1 << 20, "{files:?}");
    assert_eq!(files, [files[0]; 4]);
}
