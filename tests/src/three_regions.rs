//! One set of nodes whose three zones are regions. Every connection between two regions leads through their [`Link`].
//!
//! The test itself reaches all regions directly, even one that is cut off. All functions without `try_` panic if they fail.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use api::{Access, ComputeState, DatabaseDetails};
use deployment::{Account, Binaries, DeploymentLayout, Supervisor, capture, tail};
use serde::de::DeserializeOwned;

use crate::cluster::{Cluster, Plan};
use crate::ports::free_ports;
use crate::region_link::Link;
use crate::service::{TIMEOUT, run_database};
use crate::{c_library, wait_for};

pub const NAMES: [&str; 3] = ["az1", "az2", "az3"];
/// The ports of a region's gateway, API and computes.
const PORTS: u16 = 16;
/// The programs that are started through a script, because their environment is cleared.
const WRAPPED: [&str; 3] = ["quorumd", "quorum-agent", "quorum-gateway"];

pub struct ThreeRegions {
    pub cluster: Cluster,
    /// For each region. Only the first `compute_regions` run.
    pub supervisors: [Supervisor; 3],
    pub compute_regions: usize,
    libraries: [PathBuf; 3],
    /// Each joins the two regions that do not have its index.
    links: [Link; 3],
}

impl ThreeRegions {
    /// Starts everything, with TLS, tokens and an archive. The first region's supervisor leads.
    pub fn start(name: &str, compute_regions: usize, delay: Duration) -> ThreeRegions {
        let mut cluster = Cluster::stopped(name, Plan::default());
        let archive = cluster.layout.root.join("archive");
        cluster.server.account.create_dir(&archive).unwrap();
        cluster.add_node_flag(format!("--archive={}", archive.display()));
        let programs = Binaries::locate()
            .copy_all_to(&cluster.layout.bin(), &cluster.server.account)
            .unwrap();
        let libraries = NAMES.map(|region| c_library::build_as(&cluster, "region_link", region));
        let mut regions = ThreeRegions {
            supervisors: [0, 1, 2]
                .map(|region| place(&cluster, &programs, NAMES[region], &libraries[region])),
            cluster,
            compute_regions,
            libraries,
            links: Default::default(),
        };
        regions.lay_links(delay);
        (0..3).for_each(|region| regions.start_nodes(region));
        let mut authority = regions.cluster.layout.pki();
        for region in 0..compute_regions {
            // The first start adds the supervisors' keys.
            let own = regions.supervisors[region].layout.pki();
            capture(Command::new("cp").arg("-aT").arg(&authority).arg(&own)).unwrap();
            regions.start_service(region);
            regions.run(0, &["list"]);
            authority = own;
        }
        regions
    }

    fn lay_links(&self, delay: Duration) {
        self.links.iter().for_each(|link| link.set_delay(delay));
        for (from, library) in self.libraries.iter().enumerate() {
            let table = library.with_extension("so.ports");
            fs::create_dir(&table).unwrap();
            for to in (0..3).filter(|to| *to != from) {
                let nodes = self
                    .cluster
                    .zone(NAMES[to])
                    .into_iter()
                    .map(|node| self.cluster.nodes[node].port);
                for port in nodes.chain(self.supervisors[to].ports.clone()) {
                    let entrance = self.links[3 - from - to].port_to(port);
                    symlink(entrance.to_string(), table.join(port.to_string())).unwrap();
                }
            }
        }
    }

    fn start_nodes(&mut self, region: usize) {
        let own = self.supervisors[region].binaries.clone();
        let shared = std::mem::replace(&mut self.cluster.server.binaries, own);
        for node in self.cluster.zone(NAMES[region]) {
            self.cluster.start_node(node);
        }
        self.cluster.server.binaries = shared;
    }

    fn start_service(&self, region: usize) {
        self.start_supervisor(region);
        let supervisor = &self.supervisors[region];
        supervisor.start_gateway(&supervisor.gateway(), &[]).unwrap();
    }

    pub fn start_supervisor(&self, region: usize) {
        let all = &self.supervisors[..self.compute_regions];
        let flags = Supervisor::region_flags(&NAMES, all, region);
        let environment = [("LD_PRELOAD", self.libraries[region].as_path())];
        self.supervisors[region]
            .start_with_environment(&flags, &environment)
            .unwrap();
    }

    fn links_of(&self, region: usize) -> impl Iterator<Item = &Link> {
        (0..3)
            .filter(move |index| *index != region)
            .map(|index| &self.links[index])
    }

    /// Leaves its processes running.
    pub fn cut_off(&self, region: usize) {
        self.links_of(region).for_each(Link::cut);
    }

    pub fn reconnect(&self, region: usize) {
        self.links_of(region).for_each(Link::restore);
    }

    /// Kills all of its processes. The other regions see no connection close.
    pub fn lose(&mut self, region: usize) {
        self.cut_off(region);
        self.supervisors[region].kill().unwrap();
        for node in self.cluster.zone(NAMES[region]) {
            self.cluster.kill_node(node);
        }
    }

    pub fn bring_back(&mut self, region: usize) {
        self.reconnect(region);
        self.start_nodes(region);
        if region < self.compute_regions {
            self.start_service(region);
        }
    }

    /// Runs `quorumctl --json database ARGUMENTS` at a region's supervisor.
    pub fn try_database<T: DeserializeOwned>(&self, region: usize, arguments: &[&str]) -> Result<T, String> {
        run_database(self.quorumctl(region), arguments)
    }

    pub fn quorumctl(&self, region: usize) -> Command {
        let mut command = self.supervisors[region].quorumctl();
        command.env("XDG_CONFIG_HOME", self.cluster.layout.root.join("config"));
        command
    }

    #[track_caller]
    pub fn run(&self, region: usize, arguments: &[&str]) -> serde_json::Value {
        self.try_database(region, arguments)
            .unwrap_or_else(|error| panic!("{arguments:?}: {error}"))
    }

    #[track_caller]
    pub fn create(&self, region: usize, name: &str, flags: &[&str]) -> Access {
        serde_json::from_value(self.run(region, &[&["create", name], flags].concat())).unwrap()
    }

    /// Returns a printed URI without TLS, and with only this region's gateway.
    pub fn through(&self, region: usize, uri: &str) -> String {
        let (login, _) = uri.split_once('@').expect("a URI with a user");
        format!(
            "{login}@{}/app?sslmode=disable",
            self.supervisors[region].gateway().address()
        )
    }

    /// Polls `show` at a region's supervisor until the condition holds.
    pub fn wait_until(
        &self,
        region: usize,
        name: &str,
        what: &str,
        condition: impl Fn(&DatabaseDetails) -> bool,
    ) -> DatabaseDetails {
        let mut found = None;
        wait_for(&format!("{name}: {what}"), TIMEOUT, || {
            found = self.try_database(region, &["show", name]).ok().filter(&condition);
            found.is_some()
        });
        found.expect("the condition holds")
    }

    /// Waits until the database has exactly a writer and streaming replicas in these regions, and returns the writer's.
    pub fn wait_for_computes(&self, name: &str, regions: &[usize]) -> usize {
        let details = self.wait_until(regions[0], name, &format!("computes in {regions:?}"), |details| {
            let computes = &details.database.computes;
            let mut found = Vec::from_iter(computes.iter().map(|it| region_of(details, &it.name)));
            found.sort_unstable();
            let replicas = computes
                .iter()
                .filter(|it| it.state == ComputeState::Replica && it.lag_ms.is_some());
            found == regions && writer_region(details).is_some() && replicas.count() == regions.len() - 1
        });
        writer_region(&details).expect("it has a writer")
    }
}

fn region_of(details: &DatabaseDetails, compute: &str) -> usize {
    let name = details
        .lifecycle
        .placement
        .as_ref()
        .and_then(|it| it.computes.get(compute));
    NAMES
        .iter()
        .position(|it| Some(*it) == name.map(String::as_str))
        .unwrap_or(NAMES.len())
}

pub fn writer_region(details: &DatabaseDetails) -> Option<usize> {
    let writer = details
        .database
        .computes
        .iter()
        .find(|it| it.state == ComputeState::Writer)?;
    Some(region_of(details, &writer.name))
}

/// Creates a region's directory, with programs that use its links.
fn place(cluster: &Cluster, programs: &Binaries, name: &str, library: &std::path::Path) -> Supervisor {
    let (layout, account) = (
        DeploymentLayout::new(&cluster.layout.root.join(name)),
        &cluster.server.account,
    );
    let real = layout.bin().join("real");
    for directory in [&layout.root, &layout.bin(), &real] {
        account.create_dir(directory).unwrap();
        fs::set_permissions(directory, fs::Permissions::from_mode(0o755)).unwrap();
    }
    for directory in [&cluster.layout.root, &cluster.layout.bin()] {
        fs::set_permissions(directory, fs::Permissions::from_mode(0o755)).unwrap();
    }
    for program in Binaries::PROGRAMS {
        let (original, path) = (programs.ours.join(program), layout.bin().join(program));
        if WRAPPED.contains(&program) {
            fs::hard_link(original, real.join(program)).unwrap();
            let script = format!(
                "#!/bin/sh\nLD_PRELOAD='{}' exec '{}/{program}' \"$@\"\n",
                library.display(),
                real.display()
            );
            fs::write(&path, script).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        } else {
            fs::hard_link(original, path).unwrap();
        }
    }
    let first_port = free_ports(PORTS);
    Supervisor {
        binaries: Binaries {
            ours: layout.bin(),
            ..programs.clone()
        },
        layout,
        nodes: cluster.addresses(),
        has_tls: true,
        ports: first_port..=first_port + PORTS - 1,
        account: account.clone(),
        compute_account: Account::named("nobody").unwrap(),
    }
}

impl Drop for ThreeRegions {
    fn drop(&mut self) {
        let running = &self.supervisors[..self.compute_regions];
        for log in running
            .iter()
            .map(|it| it.process().log())
            .filter(|_| std::thread::panicking())
        {
            eprintln!("==> {} <==\n{}", log.display(), tail(&log));
        }
        for outcome in [Supervisor::kill, Supervisor::discard]
            .iter()
            .flat_map(|end| running.iter().map(end))
        {
            if let Err(error) = outcome {
                eprintln!("{error:#}");
            }
        }
    }
}
