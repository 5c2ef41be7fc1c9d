//! Two regions with six nodes and an archive each. The east has the volume `shop` and its writer; the west gets a follower.
//!
//! A region's servers, relays and tools reach the other region only through the [`Link`]. The test itself reaches both directly.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

use deployment::{Account, Server, Settings, Signal, capture, kill, uri_of_all};
use postgres::{Client, NoTls};
use serde_json::Value;

use crate::cluster::{Cluster, Plan};
use crate::ports::free_ports;
use crate::region_link::Link;
use crate::scratch::Scratch;
use crate::{c_library, sql, wait_for};

pub const PATIENCE: Duration = Duration::from_secs(180);
/// The name of the volume in both regions.
pub const NAME: &str = "shop";
pub const EAST: usize = 0;
pub const WEST: usize = 1;

pub struct Region {
    /// Its `server` is the first writer in the east, and does not exist in the west.
    pub cluster: Cluster,
    /// All servers that have been started, in that order.
    pub servers: Vec<Server>,
    /// The URL of its nodes' archive.
    pub archive: String,
    relays: Vec<Child>,
    library: PathBuf,
}

pub struct Regions {
    pub regions: [Region; 2],
    pub link: Link,
    _archives: Scratch,
}

impl std::ops::Index<usize> for Regions {
    type Output = Region;
    fn index(&self, region: usize) -> &Region {
        &self.regions[region]
    }
}

impl std::ops::IndexMut<usize> for Regions {
    fn index_mut(&mut self, region: usize) -> &mut Region {
        &mut self.regions[region]
    }
}

impl Regions {
    /// Starts everything without TLS, and waits until the follower streams. It has no replica yet.
    pub fn start(name: &str) -> Regions {
        let mut regions = Regions::without_follower(name, &Regions::plan());
        regions.create_follower();
        regions
    }

    /// Returns the plan of [`Regions::start`].
    pub fn plan() -> Plan {
        Plan {
            plain: true,
            initdb: vec!["--wal-segsize=1"],
            // Other suites run on the same machine, and a stall must not cause a failover.
            settings: Settings::default().with("pg_quorum.lease", "3s"),
            ..Plan::default()
        }
    }

    /// Starts the nodes and the east's writer, and waits until its archive can be restored.
    pub fn without_follower(name: &str, plan: &Plan) -> Regions {
        let archives = Scratch::new(
            &Account::for_servers().expect("an account"),
            &format!("{name}-archives"),
        );
        let folders = ["east", "west"].map(|region| archives.path().join(region));
        let urls = folders
            .each_ref()
            .map(|folder| format!("file://{}", folder.display()));
        let account = Account::for_servers().expect("an account");
        folders
            .iter()
            .for_each(|folder| account.create_dir(folder).expect("make an archive's folder"));
        let regions = [(EAST, "east"), (WEST, "west")].map(|(own, region)| {
            let mut plan = plan.clone();
            let flags = [
                "--archive",
                &urls[own],
                "--archive-delay",
                "1",
                "--restore-from",
                &urls[1 - own],
            ];
            plan.node_flags.extend(flags.map(str::to_owned));
            let cluster = Cluster::nodes_only(&format!("{name}-{region}"), plan);
            let library = c_library::build(&cluster, "region_link");
            std::fs::create_dir(library.with_extension("so.ports")).expect("make the table of ports");
            Region {
                cluster,
                servers: Vec::new(),
                archive: urls[own].clone(),
                relays: Vec::new(),
                library,
            }
        });
        let mut regions = Regions {
            regions,
            link: Link::default(),
            _archives: archives,
        };
        for region in [EAST, WEST] {
            for node in &regions[region].cluster.nodes {
                regions.expose(region, node.port);
            }
        }
        for (own, of) in [(EAST, EAST), (EAST, WEST), (WEST, EAST), (WEST, WEST)] {
            let mut note = regions[of].cluster.quorumctl();
            capture(regions[own].place(&mut note).args(["pki", "use"])).expect("note the credentials");
        }
        let writer = regions[EAST].cluster.server.clone();
        regions[EAST].cluster.make_cluster();
        let follows = Settings::default().with("primary_conninfo", writer.uri());
        writer.configure(&follows).expect("write postgresql.conf");
        regions.add_server(EAST, writer.clone());
        let mut client = sql::connect(&writer.uri());
        sql::execute(&mut client, "CREATE EXTENSION pg_quorum");
        let volume = sql::value(&mut client, "SELECT volume FROM quorum.volume");
        regions[EAST].run(&format!("--volume {volume} volume rename {NAME}"));
        regions[EAST].wait_until_restorable();
        regions
    }

    /// Creates the west's follower, starts a relay in each region, and waits until the follower streams.
    pub fn create_follower(&mut self) {
        let source = self[EAST].nodes();
        self[WEST].run(&format!(
            "follower create --of {NAME} --source {source} --name {NAME}"
        ));
        self.regions.iter_mut().for_each(Region::start_relay);
        self[WEST].wait_for_state("streaming");
    }

    /// Makes the other region reach this port of `region` directly.
    pub fn bypass_link(&self, region: usize, port: u16) {
        let table = self[1 - region].library.with_extension("so.ports");
        std::fs::remove_file(table.join(port.to_string())).expect("forget a port");
    }

    /// Makes the other region reach this port of `region` through the link.
    pub fn expose(&self, region: usize, port: u16) {
        let entry = self[1 - region]
            .library
            .with_extension("so.ports")
            .join(port.to_string());
        if !entry.is_symlink() {
            std::os::unix::fs::symlink(self.link.port_to(port).to_string(), entry).expect("note a port");
        }
    }

    /// Creates and starts a replica that may become the writer, and can follow any writer of its region.
    pub fn add_replica(&mut self, region: usize) -> Server {
        let port = free_ports(1);
        let primary = format!(
            "host=127.0.0.1 port={} user=postgres",
            self[region].servers.first().map_or(port, |first| first.port)
        );
        let server =
            self[region].create_directory("replica", port, &["--primary", &primary, "--priority", "1"]);
        self.add_server(region, server.clone());
        server
    }

    /// Creates and starts a server that takes the volume.
    pub fn add_writer(&mut self, region: usize) -> Server {
        let server = self[region].create_directory("compute", free_ports(1), &[]);
        self.add_server(region, server.clone());
        server
    }

    /// Starts a configured server as one of the region's.
    pub fn add_server(&mut self, region: usize, server: Server) {
        self.expose(region, server.port);
        self[region].start_server(&server);
        self[region].servers.push(server);
    }

    pub fn servers(&self) -> impl Iterator<Item = &Server> {
        self.regions.iter().flat_map(|region| &region.servers)
    }

    /// Returns a URI that finds the writer in either region.
    pub fn writer_uri(&self) -> String {
        uri_of_all(self.servers(), "read-write")
    }

    /// Runs `follower switchover` in `region`, to its first server.
    pub fn switch_over_to(&self, region: usize) -> String {
        let server = &self[region].servers[0];
        let output = self[region].run(&format!("follower switchover --to 127.0.0.1:{}", server.port));
        wait_until(server, "NOT pg_is_in_recovery()");
        output
    }
}

impl Region {
    /// Returns the addresses of its nodes, as one word.
    pub fn nodes(&self) -> String {
        self.cluster.addresses().join(",")
    }

    /// Makes a program run in this region.
    pub fn place<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        command
            .env("LD_PRELOAD", &self.library)
            .env("XDG_CONFIG_HOME", self.cluster.layout.sockets())
    }

    /// Returns `quorumctl` for its nodes, with these words. It finds the credentials for both regions by itself.
    pub fn command(&self, arguments: &str) -> Command {
        let server = &self.cluster.server;
        let mut command = server.account.command(server.binaries.quorumctl());
        command.arg("--nodes").arg(self.nodes());
        self.place(&mut command).args(arguments.split_whitespace());
        command
    }

    #[track_caller]
    pub fn run(&self, arguments: &str) -> String {
        capture(&mut self.command(arguments)).expect("quorumctl succeeds")
    }

    /// Returns the message of a command that fails.
    #[track_caller]
    pub fn refusal(&self, arguments: &str) -> String {
        format!(
            "{:#}",
            capture(&mut self.command(arguments)).expect_err("quorumctl fails")
        )
    }

    /// Returns what a command prints with `--json`, whatever its exit status.
    pub fn json(&self, arguments: &str) -> Value {
        let output = self
            .command(arguments)
            .arg("--json")
            .output()
            .expect("run quorumctl");
        serde_json::from_slice(&output.stdout).unwrap_or_default()
    }

    /// Returns the entry of `follower status` for the volume `shop`.
    pub fn status(&self) -> Value {
        self.json(&format!("--volume {NAME} follower status"))[0].clone()
    }

    /// Waits until this region's follower has this state.
    pub fn wait_for_state(&self, state: &str) {
        wait_for(&format!("the follower is {state}"), PATIENCE, || {
            self.status()["relay"]["state"] == state
        });
    }

    /// Waits until the volume's archive in this region has a snapshot, which a switchover requires.
    pub fn wait_until_restorable(&self) {
        wait_for("the archive has a snapshot", PATIENCE, || {
            !self.json(&format!("--volume {NAME} archive status"))["oldest_restore_time"].is_null()
        });
    }

    /// Starts one more `follower run`. All write to `relay.log`.
    pub fn start_relay(&mut self) {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.cluster.layout.root.join("relay.log"));
        let relay = self
            .command("follower run")
            .stderr(log.expect("open the relays' log"))
            .spawn();
        self.relays.push(relay.expect("start a relay"));
    }

    /// Ends the oldest relay.
    pub fn end_relay(&mut self, signal: Signal) {
        let mut relay = self.relays.remove(0);
        kill(relay.id(), signal);
        relay.wait().expect("wait for a relay");
    }

    /// Returns the process of the oldest relay.
    pub fn relay(&self) -> u32 {
        self.relays[0].id()
    }

    /// Runs `quorumctl KIND create` for the volume `shop`, and configures the server.
    pub fn create_directory(&self, kind: &str, port: u16, flags: &[&str]) -> Server {
        let name = format!("{kind}-{port}");
        let server = Server {
            pgdata: self.cluster.layout.compute(&name),
            port,
            log: self.cluster.layout.compute_log(&name),
            ..self.cluster.server.clone()
        };
        let mut create = self.command(&format!("--volume {NAME} {kind} create -D"));
        capture(create.arg(&server.pgdata).args(flags)).expect("quorumctl creates a directory");
        server.trust_loopback().expect("write pg_hba.conf");
        server
            .configure(&self.cluster.settings(port))
            .expect("write postgresql.conf");
        let volume = self.status()["volume"].as_str().unwrap_or_default().to_owned();
        let token = self.cluster.layout.pki().join(format!("volume-{volume}.token"));
        if token.exists() {
            let own = Settings::default().with("pg_quorum.token_file", token.display());
            server.configure(&own).expect("write postgresql.conf");
        }
        server
    }

    /// Starts a server in this region, and waits until it answers.
    pub fn start_server(&self, server: &Server) {
        server.wait_for_former_postmaster();
        let mut start = server.account.command(server.binaries.postgres("pg_ctl"));
        self.place(&mut start)
            .args(["start", "--wait", "--timeout=180", "--pgdata"]);
        if let Err(error) = capture(start.arg(&server.pgdata).arg("--log").arg(&server.log)) {
            panic!("{error:#}; see {}", server.log.display());
        }
        wait_until(server, "true");
    }
}

impl Drop for Region {
    fn drop(&mut self) {
        while !self.relays.is_empty() {
            self.end_relay(Signal::KILL);
        }
    }
}

/// Whether the server answers, and `SELECT condition` is true.
pub fn is_true(server: &Server, condition: &str) -> bool {
    let query = format!("SELECT {condition}");
    let row = Client::connect(&server.uri(), NoTls).and_then(|mut client| client.query_one(&query, &[]));
    row.is_ok_and(|row| row.get::<_, Option<bool>>(0) == Some(true))
}

pub fn wait_until(server: &Server, condition: &str) {
    wait_for(&format!("{}: {condition}", server.name()), PATIENCE, || {
        is_true(server, condition)
    });
}
