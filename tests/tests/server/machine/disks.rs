//! A cluster whose server and nodes have disks of their own.

use deployment::Settings;
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::disk::LoopDisk;
use rand::SeedableRng;
use rand::rngs::StdRng;

/// Size of each disk in megabytes. The images are sparse.
const NODE_MEGABYTES: u64 = 1024;
const SERVER_MEGABYTES: u64 = 2048;

/// A cluster and its disks. The disks are declared first, so that they are unmounted before the cluster removes the
/// directories on which they are mounted.
pub struct ClusterOnDisks {
    /// In the order of the nodes.
    pub nodes: Vec<LoopDisk>,
    /// Holds PGDATA.
    pub server: LoopDisk,
    pub cluster: Cluster,
}

impl ClusterOnDisks {
    /// Starts a server with an imported cluster.
    pub fn start(name: &str, settings: Settings) -> ClusterOnDisks {
        let plan = Plan {
            settings,
            ..Plan::default()
        };
        let mut cluster = Cluster::stopped(name, plan);
        let account = cluster.server.account.clone();
        let nodes = cluster
            .nodes
            .iter()
            .map(|node| LoopDisk::mount(&account, &node.directory, NODE_MEGABYTES))
            .collect();
        let server = LoopDisk::mount(&account, &cluster.server.pgdata, SERVER_MEGABYTES);
        for index in 0..cluster.nodes.len() {
            cluster.start_node(index);
        }
        cluster.make_cluster();
        cluster.start_server();
        // The cluster was created without syncs, and the disk may fail at any time.
        server.sync();
        ClusterOnDisks {
            nodes,
            server,
            cluster,
        }
    }
}

impl Drop for ClusterOnDisks {
    /// Ends the server. The cluster could not do it later, because the server's lock file is on its disk.
    fn drop(&mut self) {
        if let Err(error) = self.cluster.server.kill_everything() {
            eprintln!("{error:#}");
        }
    }
}

/// Returns the run's random numbers, which follow from its seed. The seed is printed.
pub fn random() -> StdRng {
    StdRng::seed_from_u64(pg_quorum_tests::seed())
}
