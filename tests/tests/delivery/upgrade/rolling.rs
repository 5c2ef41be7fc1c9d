//! An upgrade under load, and the way back.

use std::time::Duration;

use deployment::{Account, Binaries, Release, Server, Settings, ShutdownMode, capture, uri_of_all};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::ledger::{Ledger, Load};
use pg_quorum_tests::members::{membership, wait_until_healed};
use pg_quorum_tests::scratch::Scratch;
use pg_quorum_tests::{checks, replica, sql};

use crate::upgrade::releases;

const PATIENCE: Duration = Duration::from_secs(120);
/// The number of commits to wait for after each step.
const COMMITS: u64 = 100;

struct Deployment {
    cluster: Cluster,
    replicas: [Server; 2],
    ledger: Ledger,
}

#[test]
fn a_rolling_upgrade_and_its_way_back_lose_no_commit() {
    for release in releases().filter(|release| *release != Release::FIRST) {
        let (old, new) = (release.binaries(), Binaries::locate());
        let archive = Scratch::new(&Account::for_servers().unwrap(), "archive");
        let key = archive.path().join("key");
        std::fs::write(&key, "5a".repeat(32)).unwrap();
        let place = [
            archive.path().display().to_string(),
            format!("--archive-key={}", key.display()),
        ];
        let mut deployment = Deployment::start(&old, &place);
        let members = membership(&deployment.cluster.server).members;

        deployment.roll_nodes(&new);
        deployment.roll_servers(&new);
        sql::execute(
            &mut deployment.cluster.connect(),
            "ALTER EXTENSION pg_quorum UPDATE",
        );
        deployment.check(&format!("upgraded from {}", release.commit), &place);

        deployment.roll_servers(&old);
        deployment.roll_nodes(&old);
        deployment.check(&format!("back on {}", release.commit), &place);
        assert_eq!(
            membership(&deployment.cluster.server).members,
            members,
            "no segment was replaced"
        );
    }
}

impl Deployment {
    fn start(binaries: &Binaries, archive: &[String]) -> Deployment {
        let plan = Plan {
            binaries: Some(binaries.clone()),
            node_flags: [&["--archive-delay=1".to_owned(), "--archive".to_owned()], archive].concat(),
            // A stall of the machine must not cause a failover.
            settings: Settings::default().with("pg_quorum.lease", "5s"),
            ..Plan::default()
        };
        let mut cluster = Cluster::nodes_only("rolling", plan);
        cluster.make_cluster();
        let follows = Settings::default().with("primary_conninfo", cluster.server.uri());
        cluster.server.configure(&follows).unwrap();
        cluster.start_server();
        sql::execute(&mut cluster.connect(), "CREATE EXTENSION pg_quorum");
        let ledger = Ledger::prepare(&cluster.server, 1);
        let replicas = [(); 2].map(|()| cluster.create_successor(1));
        replicas.iter().for_each(|replica| replica.start().unwrap());
        Deployment {
            cluster,
            replicas,
            ledger,
        }
    }

    fn start_load(&mut self) -> Load {
        let servers = std::iter::once(&self.cluster.server).chain(&self.replicas);
        let load = self.ledger.start_at(&uri_of_all(servers, "read-write"), 4);
        load.throttle(Duration::from_millis(10));
        load.wait_for_progress(COMMITS, PATIENCE);
        load
    }

    fn roll_nodes(&mut self, to: &Binaries) {
        let errors = |ledger: &Ledger| ledger.failed.len() + ledger.unknown.len();
        let (errors_before, load) = (errors(&self.ledger), self.start_load());
        self.cluster.install(to);
        for node in 0..6 {
            self.cluster.stop_node(node);
            if to.ours != Binaries::locate().ours {
                self.cluster.downgrade_node(node);
            }
            load.wait_for_progress(COMMITS, PATIENCE);
            self.cluster.start_node(node);
            wait_until_healed(&self.cluster.server, &[]);
        }
        self.ledger.finish(load);
        assert_eq!(
            errors(&self.ledger),
            errors_before,
            "no client notices the nodes' restarts"
        );
    }

    fn roll_servers(&mut self, to: &Binaries) {
        let load = self.start_load();
        self.restart_replica(0, to);
        self.restart_replica(1, to);
        self.replicas[0] = self.cluster.fail_over_to(self.replicas[0].clone());
        // The former writer follows with the release that it had.
        self.wait_for_replicas();
        load.wait_for_progress(COMMITS, PATIENCE);
        self.restart_replica(0, to);
        self.ledger.finish(load);
    }

    fn restart_replica(&mut self, index: usize, to: &Binaries) {
        let replica = &mut self.replicas[index];
        replica.stop(ShutdownMode::Fast).unwrap();
        replica.binaries.postgres.clone_from(&to.postgres);
        replica.start().unwrap();
        let maps = std::fs::read_to_string(format!("/proc/{}/maps", replica.postmaster().unwrap())).unwrap();
        let library = to.pg_config("--pkglibdir").unwrap().join("pg_quorum.so");
        assert!(maps.contains(&format!(" {}", library.display())), "{maps}");
        replica::catch_up(&mut self.cluster.connect(), &mut replica::connect(replica));
        self.wait_for_replicas();
    }

    fn wait_for_replicas(&self) {
        let query = "SELECT count(*) = 2 FROM quorum.replicas WHERE state = 'streaming'";
        replica::wait_until(&mut self.cluster.connect(), query);
    }

    /// Checks the ledger on all servers and on the nodes, and the archive that both releases have written to.
    fn check(&mut self, stage: &str, archive: &[String]) {
        let writer = &mut self.cluster.connect();
        self.ledger.check(writer);
        let fresh = self.cluster.create_replica();
        fresh.start().unwrap();
        for server in self.replicas.iter().chain([&fresh]) {
            let client = &mut replica::connect(server);
            replica::catch_up(writer, client);
            self.ledger.check(client);
        }
        fresh.stop(ShutdownMode::Fast).unwrap();
        checks::check_amcheck(&self.cluster.server);
        capture(self.cluster.quorumctl().args(["archive", "status", "--wait=120"])).unwrap();
        let volume = sql::value(writer, "SELECT volume FROM quorum.volume");
        let verify = ["archive", "verify", "--volume", &volume, "--from"];
        capture(self.cluster.quorumctl().args(verify).args(archive)).unwrap();
        println!(
            "{stage}: all {} acknowledged transactions are there, {} had an unknown outcome",
            self.ledger.acknowledged.len(),
            self.ledger.unknown.len()
        );
    }
}
