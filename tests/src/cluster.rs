//! Six or more node processes and one PostgreSQL server in a scratch directory.

use std::process::{Child, Command};
use std::time::{Duration, Instant};

use deployment::{
    Account, Binaries, Certificates, DeploymentLayout, NodeFlags, NodeProcess, Server, Settings,
    ShutdownMode, Signal, descendants, kill, six_nodes, wait_until_gone,
};
use postgres::Client;

use crate::initdb::initdb;
use crate::ports::free_ports;
use crate::scratch::Scratch;
use crate::sql;
use crate::status::NodeStatus;
use crate::watchdog::Watchdog;

/// The zones of a cluster's first nodes.
pub const ZONES: [&str; 3] = ["az1", "az2", "az3"];

/// Differences from the default cluster.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// Whether servers fetch pages in the background, as they do by default. Most tests decide themselves which pages are local.
    pub warms_cache: bool,
    /// More flags for every `quorumd`.
    pub node_flags: NodeFlags,
    /// More options for `initdb`.
    pub initdb: Vec<&'static str>,
    /// More settings for every server.
    pub settings: Settings,
    /// Whether nodes and servers communicate without TLS and tokens.
    pub plain: bool,
    /// How long the cluster may exist before its test counts as hung. By default 15 minutes, or three hours at full length.
    pub time_limit: Option<Duration>,
    /// The programs to begin with, in place of the current build.
    pub binaries: Option<Binaries>,
    /// Nodes in each zone beyond the first two. They follow the first six, zone by zone: az1-3, az2-3, az3-3, az1-4.
    pub further_nodes_per_zone: usize,
}

/// Nodes and a place for a server. All processes are killed on drop.
pub struct Cluster {
    pub layout: DeploymentLayout,
    pub nodes: Vec<NodeProcess>,
    pub server: Server,
    plan: Plan,
    certificates: Option<Certificates>,
    processes: Vec<Option<Child>>,
    computes: u32,
    _watchdog: Watchdog,
    // Last, so that it is deleted after everything has been killed.
    _scratch: Scratch,
}

impl Cluster {
    /// Starts the nodes and a server with an imported cluster.
    ///
    /// # Panics
    /// If any step of the setup fails, as for all functions here.
    pub fn start(name: &str) -> Cluster {
        Cluster::start_with(name, Plan::default())
    }

    /// Like [`Cluster::start`], with differences from the default.
    ///
    /// # Panics
    /// If the setup fails.
    pub fn start_with(name: &str, plan: Plan) -> Cluster {
        let cluster = Cluster::nodes_only(name, plan);
        cluster.make_cluster();
        cluster.start_server();
        cluster
    }

    /// Like [`Cluster::start_with`], for a volume that is created with shares. There are at least enough nodes for them.
    ///
    /// # Panics
    /// If the setup fails.
    pub fn start_with_shares(name: &str, shares: usize, mut plan: Plan) -> Cluster {
        plan.further_nodes_per_zone = plan.further_nodes_per_zone.max(shares.saturating_sub(2));
        let mut cluster = Cluster::nodes_only(name, plan);
        let mut create = cluster.quorumctl();
        create.args([
            "volume",
            "create",
            "--without-archive",
            "--shares",
            &shares.to_string(),
        ]);
        let volume = deployment::capture(&mut create).expect("quorumctl volume create");
        cluster.plan.settings = cluster
            .plan
            .settings
            .clone()
            .with("pg_quorum.volume", volume.trim());
        cluster.make_cluster();
        cluster.start_server();
        cluster
    }

    /// Starts the nodes, without a volume and without a data directory.
    ///
    /// # Panics
    /// If the setup fails.
    pub fn nodes_only(name: &str, plan: Plan) -> Cluster {
        let mut cluster = Cluster::stopped(name, plan);
        for index in 0..cluster.nodes.len() {
            cluster.start_node(index);
        }
        cluster
    }

    /// Creates only the directories and starts nothing.
    ///
    /// # Panics
    /// If the setup fails.
    pub fn stopped(name: &str, plan: Plan) -> Cluster {
        let account = Account::for_servers().expect("an account for servers");
        let scratch = Scratch::new(&account, name);
        let layout = DeploymentLayout::new(scratch.path());
        let binaries = plan
            .binaries
            .clone()
            .unwrap_or_else(Binaries::locate)
            .copy_to(&layout.bin(), &account)
            .expect("quorumd is built");
        account.create_dir(&layout.computes()).expect("make compute/");
        account.create_dir(&layout.sockets()).expect("make run/");
        let make_certificates =
            || Certificates::make(&layout.pki(), &binaries, &account).expect("quorumctl pki");
        let certificates = (!plan.plain).then(make_certificates);
        let port = free_ports(7);
        let nodes = six_nodes(&layout, port + 1);
        let server = Server {
            pgdata: layout.compute("primary"),
            port,
            log: layout.compute_log("primary"),
            binaries,
            account,
        };
        let further_nodes = ZONES.repeat(plan.further_nodes_per_zone);
        let mut cluster = Cluster {
            _watchdog: Watchdog::start(scratch.path(), plan.time_limit),
            layout,
            processes: nodes.iter().map(|_| None).collect(),
            nodes,
            server,
            plan,
            certificates,
            computes: 1,
            _scratch: scratch,
        };
        for az in further_nodes {
            cluster.add_stopped_node(az);
        }
        cluster
    }

    /// Replaces the programs, as a package does. Nodes and the cluster's server use them from their next start on.
    ///
    /// # Panics
    /// If they are not built.
    pub fn install(&mut self, binaries: &Binaries) {
        let copies = binaries.copy_to(&self.layout.bin(), &self.server.account);
        self.server.binaries = copies.expect("copy the programs");
    }

    /// Converts a stopped node's data for the earlier releases.
    ///
    /// # Panics
    /// If that fails.
    pub fn downgrade_node(&self, index: usize) {
        let (node, account) = (&self.nodes[index], &self.server.account);
        let build = Binaries::locate().copy_to(&self.layout.bin().join("build"), account);
        let mut quorumd = account.command(build.expect("copy the programs").quorumd());
        quorumd.args([
            "--downgrade",
            "--node",
            &node.name,
            "--az",
            &node.az,
            "--listen",
            &node.address(),
        ]);
        deployment::capture(quorumd.arg("--data").arg(node.data())).expect("quorumd --downgrade");
    }

    /// Runs `initdb` and writes the settings of a compute.
    ///
    /// # Panics
    /// If `initdb` fails.
    pub fn make_cluster(&self) {
        initdb(&self.server, &self.plan.initdb);
        self.configure(&self.server);
    }

    /// Runs `initdb` for a server that does not use the nodes.
    ///
    /// # Panics
    /// If `initdb` fails.
    pub fn make_stock_cluster(&self, options: &[&str]) {
        initdb(&self.server, options);
        self.server.trust_loopback().expect("write pg_hba.conf");
        let settings = Settings::local(self.server.port, &self.layout.sockets());
        self.server.configure(&settings).expect("write postgresql.conf");
    }

    fn configure(&self, server: &Server) {
        server.trust_loopback().expect("write pg_hba.conf");
        server
            .configure(&self.settings(server.port))
            .expect("write postgresql.conf");
    }

    /// Returns the settings of a compute of this volume.
    pub fn settings(&self, port: u16) -> Settings {
        Settings::local(port, &self.layout.sockets())
            .and(&self.quorum_settings())
            .with("pg_quorum.warm_cache", self.plan.warms_cache)
            .and(&self.plan.settings)
    }

    /// Returns the settings that turn any server into a compute of this volume.
    pub fn quorum_settings(&self) -> Settings {
        let tls = self.certificates.as_ref().map(Certificates::settings);
        Settings::default()
            .with_quorum(&self.addresses())
            .and(&tls.unwrap_or_default())
    }

    pub fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(NodeProcess::address).collect()
    }

    /// # Panics
    /// If the server does not start.
    pub fn start_server(&self) {
        if let Err(error) = self.server.start() {
            panic!("{error:#}");
        }
    }

    /// Tries to start the server, which must refuse. Returns its messages.
    ///
    /// # Panics
    /// If the server starts.
    pub fn refused_start(&self) -> String {
        refused_start(&self.server)
    }

    /// Restarts the server cleanly and empties its local page cache, so that pages are on the nodes only.
    ///
    /// # Panics
    /// If the server does not stop or start.
    pub fn restart_without_cache(&self) {
        self.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
        self.start_server();
        let mut client = self.connect();
        sql::execute(&mut client, "CREATE EXTENSION IF NOT EXISTS pg_quorum");
        sql::value(&mut client, "SELECT quorum.drop_cache()");
    }

    pub fn connect(&self) -> Client {
        sql::connect(&self.server.uri())
    }

    /// Burns down the machine: every process of the server gets a `kill -9`, and the data directory is removed.
    ///
    /// # Panics
    /// If anything survives.
    pub fn burn_compute(&self) {
        // This waits until the postmaster is reaped. Until then, the lock on its socket keeps the next server from starting.
        self.server.kill_everything().expect("kill the server");
        self.server.discard().expect("remove its shared memory");
        std::fs::remove_dir_all(&self.server.pgdata).expect("remove PGDATA");
    }

    /// Creates a new, empty data directory for the volume in another place, with `quorumctl compute create`. It becomes
    /// the cluster's server, which is not started.
    ///
    /// # Panics
    /// If `quorumctl` fails.
    pub fn create_compute(&mut self) {
        self.server = self.another_compute(self.server.port);
    }

    /// Like [`Cluster::create_compute`], but does not replace the cluster's server.
    ///
    /// # Panics
    /// If `quorumctl` fails.
    pub fn another_compute(&mut self, port: u16) -> Server {
        self.create_directory("compute", port, &[])
    }

    /// Creates a read replica of the cluster's server, with `quorumctl replica create`. It is not started, and never
    /// takes the volume by itself.
    ///
    /// # Panics
    /// If `quorumctl` fails.
    pub fn create_replica(&mut self) -> Server {
        self.create_successor(0)
    }

    /// Like [`Cluster::create_replica`], with a priority for failovers.
    ///
    /// # Panics
    /// If `quorumctl` fails.
    pub fn create_successor(&mut self, priority: u16) -> Server {
        let primary = format!("host=127.0.0.1 port={} user=postgres", self.server.port);
        self.create_directory(
            "replica",
            free_ports(1),
            &["--primary", &primary, "--priority", &priority.to_string()],
        )
    }

    /// Makes a running replica the writer and the cluster's server. Returns the former writer.
    ///
    /// # Panics
    /// If the replica does not become the writer.
    pub fn fail_over_to(&mut self, replica: Server) -> Server {
        let address = format!("127.0.0.1:{}", replica.port);
        deployment::capture(self.quorumctl().args(["failover", "--to", &address]))
            .expect("quorumctl failover");
        // The nodes may list the writer before it accepts sessions.
        crate::wait_for("the new writer answers", Duration::from_secs(60), || {
            Client::connect(&replica.uri(), postgres::NoTls).is_ok()
        });
        std::mem::replace(&mut self.server, replica)
    }

    /// Runs `quorumctl KIND create` with these flags.
    fn create_directory(&mut self, kind: &str, port: u16, flags: &[&str]) -> Server {
        self.computes += 1;
        let name = format!("{kind}-{}", self.computes);
        let server = Server {
            pgdata: self.layout.compute(&name),
            port,
            log: self.layout.compute_log(&name),
            ..self.server.clone()
        };
        let mut command = self.quorumctl();
        command
            .args([kind, "create", "-D"])
            .arg(&server.pgdata)
            .args(flags);
        deployment::capture(&mut command).expect("quorumctl creates a directory");
        self.configure(&server);
        server
    }

    /// While the cluster's server is dead, lets another compute take the volume and run `statements`, and kills it.
    /// Then gives the volume back to the first server by force, without starting it.
    ///
    /// # Panics
    /// If one of these steps fails.
    pub fn lend_to_another_compute(&mut self, statements: &str) {
        let other = self.another_compute(self.server.port);
        // The dead server's lease must expire first.
        let deadline = Instant::now() + Duration::from_secs(60);
        while let Err(error) = other.start() {
            assert!(Instant::now() < deadline, "{error:#}");
        }
        sql::execute(&mut sql::connect(&other.uri()), statements);
        other.kill_everything().expect("kill the other server");
        self.take_back_by_force();
    }

    /// Lets the next start of the server take the volume, no matter which compute has had it since (`quorumctl failover
    /// --force`).
    ///
    /// # Panics
    /// If `quorumctl` fails.
    pub fn take_back_by_force(&self) {
        let mut force = self.quorumctl();
        force
            .args(["failover", "-D"])
            .arg(&self.server.pgdata)
            .arg("--force");
        assert!(force.status().expect("run quorumctl").success());
    }

    /// Returns a `quorumctl` command with the nodes' addresses, to be run as the servers' account.
    pub fn quorumctl(&self) -> Command {
        let mut command = self.server.account.command(self.server.binaries.quorumctl());
        command.arg("--nodes").arg(self.addresses().join(","));
        if let Some(certificates) = &self.certificates {
            command.args(certificates.tool_flags());
        }
        command
    }

    /// Replaces the token that the server and the tools present for the volume. The new one is valid for a time such as
    /// `5s` or `1h`.
    ///
    /// # Panics
    /// If the cluster is a plain one, or if `quorumctl` fails.
    pub fn renew_token(&self, volume: &str, lasts: &str) {
        assert!(self.certificates.is_some(), "a plain cluster has no tokens");
        let mut command = self.quorumctl();
        command.args(["--volume", volume, "pki", "token", "--lasts", lasts, "--dir"]);
        command.arg(self.layout.pki());
        deployment::capture(&mut command).expect("quorumctl pki token");
    }

    /// Returns the status of the nodes, in the order of `nodes`.
    ///
    /// # Panics
    /// If `quorumctl` prints anything other than rows of JSON.
    pub fn status(&self) -> Vec<NodeStatus> {
        let output = self
            .quorumctl()
            .args(["--json", "node", "status"])
            .output()
            .expect("run quorumctl");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("node status: {error}\n{text}\n{said}"))
    }

    /// Waits until every node holds everything that was durable at the time of the call. A node that was away fetches
    /// what it lacks.
    ///
    /// # Panics
    /// If this takes more than a minute.
    pub fn wait_until_caught_up(&self) {
        let durable = self.status().iter().map(|node| node.vdl).max().unwrap_or(0);
        crate::wait_for("all nodes have caught up", Duration::from_secs(60), || {
            self.status().iter().all(|node| node.scl >= durable)
        });
    }

    /// # Panics
    /// If the node does not start.
    pub fn start_node(&mut self, index: usize) {
        let flags = self.plan.node_flags.clone();
        self.start_node_with(index, &flags);
    }

    /// # Panics
    /// If the node does not start.
    pub fn start_node_with(&mut self, index: usize, flags: &NodeFlags) {
        let node = &self.nodes[index];
        let mut all_flags = self
            .certificates
            .as_ref()
            .map_or_else(NodeFlags::new, Certificates::node_flags);
        all_flags.extend_from_slice(flags);
        let child = node
            .start(&self.server.binaries, &self.server.account, &all_flags)
            .unwrap_or_else(|error| panic!("{error:#}"));
        self.processes[index] = Some(child);
    }

    /// Adds a flag for all later starts of nodes.
    pub fn add_node_flag(&mut self, flag: String) {
        self.plan.node_flags.push(flag);
    }

    /// Starts one more node in a zone, and returns its index. Servers that exist do not know of it until
    /// [`Cluster::announce_nodes`].
    ///
    /// # Panics
    /// If the node does not start.
    pub fn add_node(&mut self, az: &str, flags: &[&str]) -> usize {
        let index = self.add_stopped_node(az);
        let mut all_flags = self.plan.node_flags.clone();
        all_flags.extend(flags.iter().map(ToString::to_string));
        self.start_node_with(index, &all_flags);
        index
    }

    /// Returns the indexes of a zone's nodes.
    pub fn zone(&self, az: &str) -> Vec<usize> {
        Vec::from_iter((0..self.nodes.len()).filter(|index| self.nodes[*index].az == az))
    }

    fn add_stopped_node(&mut self, az: &str) -> usize {
        let index = self.nodes.len();
        let name = format!("{az}-{}", self.zone(az).len() + 1);
        self.nodes.push(NodeProcess {
            directory: self.layout.node(&name),
            name,
            az: az.to_owned(),
            port: free_ports(1),
        });
        self.processes.push(None);
        index
    }

    /// Sets `pg_quorum.nodes` of the running server to the addresses of all nodes.
    ///
    /// # Panics
    /// If the server does not answer.
    pub fn announce_nodes(&self) {
        let nodes = Settings::default().with("pg_quorum.nodes", self.addresses().join(","));
        self.server.configure(&nodes).expect("write postgresql.conf");
        sql::execute(&mut self.connect(), "SELECT pg_reload_conf()");
    }

    /// Kills a node, and starts it again with an empty directory.
    ///
    /// # Panics
    /// If the node does not start.
    pub fn wipe_node(&mut self, index: usize) {
        self.kill_node(index);
        std::fs::remove_dir_all(self.nodes[index].data()).expect("empty the node's directory");
        self.start_node(index);
    }

    fn signal_node(&self, index: usize, signal: Signal) {
        if let Some(child) = &self.processes[index] {
            kill(child.id(), signal);
        }
    }

    /// Kills a node with `kill -9`.
    pub fn kill_node(&mut self, index: usize) {
        self.end_node(index, Signal::KILL);
    }

    /// Stops a node gracefully.
    pub fn stop_node(&mut self, index: usize) {
        self.end_node(index, Signal::TERM);
    }

    fn end_node(&mut self, index: usize, signal: Signal) {
        self.signal_node(index, signal);
        if let Some(mut child) = self.processes[index].take() {
            // An error only means that it has been waited for already.
            let _ = child.wait();
        }
    }

    /// Pauses a node with SIGSTOP: it neither receives nor sends anything, but keeps what it has.
    pub fn pause_node(&self, index: usize) {
        self.signal_node(index, Signal::STOP);
        let Some(child) = &self.processes[index] else {
            return;
        };
        // The other threads go on until the one that receives the signal has had a core.
        let path = format!("/proc/{}/status", child.id());
        while std::fs::read_to_string(&path).is_ok_and(|status| status.contains("State:\tR")) {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Returns a size from `/proc/PID/status` of a running node, such as `VmRSS`, in kB.
    pub fn node_memory(&self, index: usize, field: &str) -> u64 {
        let process = self.processes[index].as_ref().expect("a running node");
        let status = std::fs::read_to_string(format!("/proc/{}/status", process.id())).expect("its status");
        let mut size = status
            .split_whitespace()
            .skip_while(|word| word.trim_end_matches(':') != field);
        size.nth(1).and_then(|word| word.parse().ok()).expect("a size")
    }

    pub fn resume_node(&self, index: usize) {
        self.signal_node(index, Signal::CONT);
    }

    /// Returns the end of the last record in the data directory of a stopped server, as found by `pg_waldump`.
    ///
    /// # Panics
    /// If `pg_waldump` cannot be run, or prints no record.
    pub fn end_of_local_wal(&self) -> u64 {
        let segments = self.server.pgdata.join("pg_wal");
        let mut names: Vec<String> = std::fs::read_dir(&segments)
            .expect("read pg_wal")
            .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
            .filter(|name| name.len() == 24)
            .collect();
        names.sort();
        let last = names.last().expect("a WAL segment");
        // `pg_waldump` always fails at the end of the log. The last line that it prints is the last record.
        let output = Command::new(self.server.binaries.postgres("pg_waldump"))
            .arg(segments.join(last))
            .output()
            .expect("run pg_waldump");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let line = text.lines().last().expect("a record in the last segment");
        let field = |name: &str| {
            line.split(name)
                .nth(1)?
                .split([',', ' '])
                .find(|word| !word.is_empty())
        };
        let start = field("lsn: ").and_then(parse_lsn).expect("the record's LSN");
        let length: u64 = line
            .split("tot): ")
            .nth(1)
            .and_then(|rest| rest.split('/').nth(1))
            .and_then(|rest| rest.split(',').next())
            .and_then(|length| length.trim().parse().ok())
            .expect("the record's length");
        // A shutdown checkpoint crosses at most one page boundary, whose header is not counted here. Nodes report the
        // record's aligned end.
        start + length.next_multiple_of(8)
    }

    /// Returns the process ID of the server's link worker.
    ///
    /// # Panics
    /// If there is none.
    pub fn link_worker(&self) -> u32 {
        self.worker("pg_quorum link")
    }

    /// Returns the process ID of a background worker, by its name, and not that of a child with the same title.
    ///
    /// # Panics
    /// If there is none.
    pub fn worker(&self, name: &str) -> u32 {
        let postmaster = self.server.postmaster().expect("the server runs");
        let has_name = |pid: &u32| {
            let command = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            command.contains(name)
        };
        let worker = descendants(postmaster).into_iter().find(has_name);
        worker.unwrap_or_else(|| panic!("no worker {name}"))
    }

    /// If the last start has kept pages after a crash, waits until the server has accepted them or given them up.
    ///
    /// # Panics
    /// If its check for lost writes does not pass in time.
    pub fn wait_until_kept_pages_are_checked(&self) {
        crate::wait_for("the files are written out", Duration::from_secs(120), || {
            let log = self.server_log();
            let (_, run) = log
                .rsplit_once("attached to volume")
                .expect("the server has attached");
            !run.contains(" local pages are kept, ")
                || run.contains("are in use again")
                || run.contains("check for lost writes was killed")
        });
    }

    /// Returns everything that the server has logged since it was created.
    pub fn server_log(&self) -> String {
        std::fs::read_to_string(&self.server.log).unwrap_or_default()
    }
}

/// Parses a position such as `0/16B3748`.
pub fn parse_lsn(text: &str) -> Option<u64> {
    let (high, low) = text.split_once('/')?;
    Some(u64::from_str_radix(high, 16).ok()? << 32 | u64::from_str_radix(low, 16).ok()?)
}

/// Tries to start a server, which must refuse. Returns its messages.
///
/// # Panics
/// If the server starts.
pub fn refused_start(server: &Server) -> String {
    match server.start() {
        Ok(()) => panic!("the server in {} started", server.pgdata.display()),
        Err(error) => format!("{error:#}"),
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // All servers below compute/, even a second one that a test has started.
        for entry in std::fs::read_dir(self.layout.computes())
            .into_iter()
            .flatten()
            .flatten()
        {
            let server = Server {
                pgdata: entry.path(),
                ..self.server.clone()
            };
            if let Err(error) = server.discard() {
                eprintln!("{error:#}");
            }
        }
        for child in self.processes.iter_mut().flatten() {
            kill(child.id(), Signal::KILL);
            let _ = child.wait();
            wait_until_gone(child.id(), Duration::from_secs(10));
        }
    }
}
