//! The rolling upgrade of a managed deployment under load, and the way back.

use std::fs;
use std::time::Duration;

use api::{Access, Diagnosis, FindingStatus, State};
use deployment::{Binaries, Signal, is_alive_as};
use pg_quorum_tests::ledger::{Ledger, Load};
use pg_quorum_tests::service::{Options, Service, TIMEOUT, connect, without_tls};
use pg_quorum_tests::{replica, wait_for};

use crate::upgrade::releases;

/// The number of commits to wait for after each step.
const COMMITS: u64 = 100;

struct Deployment {
    service: Service,
    /// Has a replica and the load.
    shop: Access,
    /// Sleeps during each change of release.
    idle: Access,
    ledger: Ledger,
}

#[test]
fn a_rolling_upgrade_of_databases_and_its_way_back_keep_the_uri_and_every_commit() {
    for release in releases().filter(|release| release.has_databases()) {
        let (old, new) = (release.binaries(), Binaries::locate());
        let mut deployment = Deployment::start(&old);

        let load = deployment.start_load();
        let mut session = connect(&deployment.shop.uri);
        deployment.roll_nodes(&new, &load);
        deployment.restart_supervisor(&new, &load);
        session
            .batch_execute("SELECT")
            .expect("sessions survive the restarts of nodes and supervisor");
        deployment.restart_gateway(&load);
        deployment.replace_computes(&load);
        let update = "ALTER EXTENSION pg_quorum UPDATE; SELECT extversion FROM pg_extension WHERE extname = 'pg_quorum'";
        assert_eq!(
            deployment.service.psql(&deployment.shop.uri, update),
            env!("CARGO_PKG_VERSION")
        );
        deployment.check(&format!("upgraded from {}", release.commit), &new, load);

        let load = deployment.start_load();
        deployment.restart_supervisor(&old, &load);
        deployment.restart_gateway(&load);
        deployment.replace_computes(&load);
        deployment.roll_nodes(&old, &load);
        deployment.check(&format!("back on {}", release.commit), &old, load);
    }
}

impl Deployment {
    fn start(binaries: &Binaries) -> Deployment {
        let service = Service::nodes_of(binaries, "managed", Options::default());
        service.start_supervisor();
        service.start_gateway(0);
        let idle = service.create("idle", &["--sleep-after=2s"]);
        service.psql(
            &idle.uri,
            "CREATE TABLE t AS SELECT generate_series(1, 1000) AS n",
        );
        let shop = service.create("shop", &["--replicas=1:1"]);
        service.psql(&shop.uri, "CREATE EXTENSION IF NOT EXISTS pg_quorum");
        let ledger = Ledger::prepare_at(binaries, &without_tls(&shop.uri), 1);
        service.wait_for_replicas("shop", 1);
        Deployment {
            service,
            shop,
            idle,
            ledger,
        }
    }

    fn start_load(&mut self) -> Load {
        self.service.wait_for_state("idle", State::Sleeping);
        let load = self.ledger.start_at(&without_tls(&self.shop.uri), 4);
        load.throttle(Duration::from_millis(20));
        self.wait_for_clients(&load);
        load
    }

    /// The ledger's driver has no TLS, so `psql` uses the URIs as they were printed.
    fn wait_for_clients(&self, load: &Load) {
        load.wait_for_progress(COMMITS, TIMEOUT);
        for uri in [&self.shop.uri, &self.shop.reader_uri] {
            self.service.psql(uri, "TABLE quorum.volume");
        }
    }

    fn roll_nodes(&mut self, to: &Binaries, load: &Load) {
        self.wait_until_ok("copies");
        self.service.cluster.install(to);
        for node in 0..6 {
            self.service.cluster.stop_node(node);
            if to.ours != Binaries::locate().ours {
                self.service.cluster.downgrade_node(node);
            }
            self.wait_for_clients(load);
            self.service.cluster.start_node(node);
            self.wait_until_ok("copies");
        }
    }

    fn restart_supervisor(&mut self, to: &Binaries, load: &Load) {
        let supervisor = &mut self.service.supervisor;
        supervisor.binaries = to
            .copy_all_to(&supervisor.layout.bin(), &supervisor.account)
            .unwrap();
        supervisor.process().stop(Signal::TERM);
        self.service.start_supervisor();
        self.service.wait_for_replicas("shop", 1);
        self.wait_for_clients(load);
    }

    fn restart_gateway(&self, load: &Load) {
        self.service.gateways[0].stop(Signal::TERM);
        self.service.start_gateway(0);
        self.wait_for_clients(load);
    }

    fn replace_computes(&self, load: &Load) {
        for step in [&["set", "shop", "--replicas=0:0"][..], &["failover", "shop"]] {
            self.service.run(step);
            self.service
                .wait_until("shop", "only a writer", |shop| shop.computes.len() == 1);
            self.wait_for_clients(load);
        }
        self.service.run(&["set", "shop", "--replicas=1:1"]);
        self.service.wait_for_replicas("shop", 1);
        self.wait_for_clients(load);
    }

    /// Waits for a new diagnosis in which this check passes for all databases.
    fn wait_until_ok(&self, check: &str) {
        let earlier = self.diagnosis().checked_at_ms;
        wait_for(&format!("the check {check} passes"), TIMEOUT, || {
            let Diagnosis {
                checked_at_ms,
                mut findings,
            } = self.diagnosis();
            findings.retain(|finding| finding.check == check);
            checked_at_ms > earlier
                && !findings.is_empty()
                && findings.iter().all(|finding| finding.status == FindingStatus::Ok)
        });
    }

    #[tokio::main(flavor = "current_thread")]
    async fn diagnosis(&self) -> Diagnosis {
        let supervisor = &self.service.supervisor;
        let client = api::Client::new(&supervisor.url(), &supervisor.admin_token_file(), None).unwrap();
        client.call(api::Method::GET, "/v1/doctor").await.unwrap()
    }

    fn check(&mut self, stage: &str, build: &Binaries, load: Load) {
        self.wait_until_ok("versions");
        self.ledger.finish(load);
        let (writer, reader) = (&mut connect(&self.shop.uri), &mut connect(&self.shop.reader_uri));
        self.ledger.check(writer);
        replica::catch_up(writer, reader);
        self.ledger.check(reader);
        assert_eq!(self.service.show("idle").state, State::Sleeping);
        let _keeps_awake = connect(&self.idle.uri);
        assert_eq!(
            self.service.psql(&self.idle.uri, "SELECT sum(n) FROM t"),
            "500500"
        );
        self.assert_all_run(build);
        println!(
            "{stage}: all {} acknowledged transactions are there, {} had an unknown outcome",
            self.ledger.acknowledged.len(),
            self.ledger.unknown.len()
        );
    }

    fn assert_all_run(&self, build: &Binaries) {
        let Service {
            supervisor, cluster, ..
        } = &self.service;
        let assert_runs = |pid: u32, program: &str| {
            let running = fs::read(format!("/proc/{pid}/exe")).unwrap();
            assert!(
                running == fs::read(build.ours.join(program)).unwrap(),
                "{program} is of another build"
            );
        };
        for node in &cluster.nodes {
            assert_runs(node.running_pid().unwrap(), "quorumd");
        }
        for daemon in [supervisor.process(), supervisor.gateway()] {
            assert_runs(daemon.running_pid().unwrap(), daemon.program);
        }
        let (mut agents, servers) = (supervisor.compute_processes(), supervisor.servers());
        agents.retain(|pid| is_alive_as(*pid, "quorum-agent"));
        assert_eq!((agents.len(), servers.len()), (3, 3));
        agents
            .into_iter()
            .for_each(|pid| assert_runs(pid, "quorum-agent"));
        let library = build.pg_config("--pkglibdir").unwrap().join("pg_quorum.so");
        for server in servers {
            let maps = fs::read_to_string(format!("/proc/{}/maps", server.postmaster().unwrap())).unwrap();
            assert!(maps.contains(&format!(" {}", library.display())), "{maps}");
        }
    }
}
