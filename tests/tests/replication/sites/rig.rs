//! A journal and its sites, as volumes on the same six nodes.

use std::time::Duration;

use deployment::{Server, Settings, ShutdownMode, Signal, capture, kill};
use pg_quorum_tests::bank::Bank;
use pg_quorum_tests::cluster::Cluster;
use pg_quorum_tests::cluster::Plan;
use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::{sql, wait_for};
use postgres::{Client, NoTls};

pub const TIMEOUT: Duration = Duration::from_secs(120);
pub const CONFLICT: &str = "40001";
pub const REFUSED: &str = "0A000";
pub const STOPPED: &str = "55000";
pub const UNKNOWN: &str = "08007";

/// A volume and its writer.
#[derive(Clone)]
pub struct Database {
    pub volume: String,
    pub server: Server,
}

impl Database {
    pub fn connect(&self) -> Client {
        sql::connect(&self.server.uri())
    }

    pub fn execute(&self, statements: &str) {
        sql::execute(&mut self.connect(), statements);
    }

    pub fn value(&self, query: &str) -> String {
        sql::value(&mut self.connect(), query)
    }

    pub fn stop(&self) {
        self.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
    }

    pub fn start(&self) {
        self.server.wait_for_former_postmaster();
        self.server.start().unwrap_or_else(|error| panic!("{error:#}"));
    }

    pub fn kill(&self) {
        self.server.kill_everything().expect("kill the server");
    }

    /// Whether it is the writer, and admits clients.
    pub fn is_writer(&self) -> bool {
        Client::connect(
            &format!("{}?target_session_attrs=read-write", self.server.uri()),
            NoTls,
        )
        .is_ok()
    }

    /// Stops the applier while it has nothing to do, until the result is dropped.
    pub fn pause_applier(&self) -> Paused {
        Paused::applier(&mut self.connect())
    }
}

pub struct Paused(u32);

impl Paused {
    pub fn applier(client: &mut Client) -> Paused {
        let pid = sql::value(
            client,
            "SELECT pid FROM pg_stat_activity WHERE backend_type = 'pg_quorum applier'",
        );
        let (pid, is_asleep) = (pid.parse().expect("a process ID"), |pid| {
            std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| stat.contains(") S "))
        });
        wait_for("the applier sleeps", TIMEOUT, || is_asleep(pid));
        kill(pid, Signal::STOP);
        Paused(pid)
    }
}

impl Drop for Paused {
    fn drop(&mut self) {
        kill(self.0, Signal::CONT);
    }
}

pub struct Rig {
    pub cluster: Cluster,
    pub journal: Database,
    pub sites: Vec<Database>,
}

impl Rig {
    /// Starts a journal, and sites that have this schema from before they were enabled.
    pub fn start(name: &str, sites: usize, schema: &str) -> Rig {
        let mut rig = Rig::plain(name);
        rig.sites[0].execute(schema);
        rig.enable(&conninfo(&[rig.journal.server.port]));
        for _ in 1..sites {
            rig.add_site(None);
        }
        rig
    }

    /// Starts a journal, and a database that is not yet a site.
    pub fn plain(name: &str) -> Rig {
        let settings = Settings::default().with("shared_buffers", "32MB");
        let cluster = Cluster::start_with(
            name,
            Plan {
                settings,
                ..Plan::default()
            },
        );
        let mut client = cluster.connect();
        sql::execute(&mut client, "CREATE EXTENSION pg_quorum");
        let journal = Database {
            volume: sql::value(&mut client, "SELECT volume FROM quorum.volume"),
            server: cluster.server.clone(),
        };
        let mut rig = Rig {
            cluster,
            journal,
            sites: Vec::new(),
        };
        let site = rig.clone_of(&rig.journal);
        site.execute("ALTER SYSTEM SET pg_quorum.site_database = postgres");
        rig.journal.execute("ALTER SYSTEM SET pg_quorum.journal = on");
        rig.journal.execute("ALTER SYSTEM SET wal_level = logical");
        for database in [&site, &rig.journal] {
            database.stop();
            database.start();
        }
        rig.journal
            .execute("CREATE ROLE site LOGIN REPLICATION; SELECT quorum.journal_create('site')");
        rig.sites.push(site);
        rig
    }

    pub fn enable(&self, conninfo: &str) {
        self.sites[0].execute(&format!("SELECT quorum.site_enable('site-0', '{conninfo}')"));
    }

    /// Adds a clone of the first site, which may reach the journal in its own way.
    pub fn add_site(&mut self, conninfo: Option<&str>) -> Database {
        let name = format!("site-{}", self.sites.len());
        self.sites[0].execute(&format!("SELECT quorum.site_add('{name}')"));
        let site = self.clone_of(&self.sites[0]);
        let enrolled = site
            .connect()
            .execute("SELECT quorum.site_enroll($1, $2)", &[&name, &conninfo]);
        enrolled.unwrap_or_else(|error| panic!("{}", sql::message(&error)));
        self.sites.push(site.clone());
        site
    }

    /// Clones a volume, and starts its writer, which has its settings from the volume.
    pub fn clone_of(&self, original: &Database) -> Database {
        let printed = self.quorumctl(&original.volume, "--json volume clone");
        let printed: serde_json::Value = serde_json::from_str(&printed).expect("a clone as JSON");
        let volume = printed["volume"].as_str().expect("its UUID").to_owned();
        let server = self.create_directory(&volume, "compute create", free_ports(1));
        let clone = Database { volume, server };
        clone.start();
        clone
    }

    /// Starts a replica that takes over from a lost writer.
    pub fn replica_of(&self, writer: &Database, port: u16) -> Database {
        let command = format!(
            "replica create --primary postgresql://postgres@127.0.0.1:{}",
            writer.server.port
        );
        let replica = Database {
            volume: writer.volume.clone(),
            server: self.create_directory(&writer.volume, &command, port),
        };
        replica.start();
        replica
    }

    /// Creates a data directory with this command of `quorumctl`.
    pub fn create_directory(&self, volume: &str, command: &str, port: u16) -> Server {
        let (layout, name) = (&self.cluster.layout, format!("server-{port}"));
        let server = Server {
            pgdata: layout.compute(&name),
            log: layout.compute_log(&name),
            port,
            ..self.cluster.server.clone()
        };
        self.fill_directory(volume, command, server)
    }

    fn fill_directory(&self, volume: &str, command: &str, server: Server) -> Server {
        self.quorumctl(volume, &format!("{command} -D {}", server.pgdata.display()));
        server.trust_loopback().expect("write pg_hba.conf");
        server
            .configure(&Settings::local(server.port, &self.cluster.layout.sockets()))
            .expect("write postgresql.conf");
        server
    }

    pub fn quorumctl(&self, volume: &str, arguments: &str) -> String {
        let mut command = self.cluster.quorumctl();
        capture(
            command
                .args(["--volume", volume])
                .args(arguments.split_whitespace()),
        )
        .unwrap_or_else(|error| panic!("{error:#}"))
    }

    /// Kills a writer, removes its directory, and starts another one at its address.
    pub fn burn(&self, database: &Database) {
        database.kill();
        database.server.discard().expect("remove its shared memory");
        std::fs::remove_dir_all(&database.server.pgdata).expect("remove its directory");
        let server = self.fill_directory(&database.volume, "compute create", database.server.clone());
        wait_for("the former writer's lease has expired", TIMEOUT, || {
            server.start().is_ok()
        });
    }

    /// Returns a session that works whatever the site's state.
    pub fn administrator(&self, site: &Database) -> Client {
        let (sockets, port) = (self.cluster.layout.sockets(), site.server.port);
        let conninfo = format!(
            "host={} port={port} user=postgres options='-c pg_quorum.site_local_snapshots=on'",
            sockets.display()
        );
        Client::connect(&conninfo, NoTls).expect("connect through the Unix socket")
    }

    /// Waits until a site has stopped, and returns why.
    pub fn wait_until_stopped(&self, site: &Database) -> String {
        let mut client = self.administrator(site);
        wait_for("the site has stopped", TIMEOUT, || {
            sql::value(&mut client, "SELECT state FROM quorum.site_status()") == "stopped"
        });
        sql::value(&mut client, "SELECT problem FROM quorum.site_status()")
    }

    pub fn uris(&self) -> Vec<String> {
        Vec::from_iter(self.sites.iter().map(|site| site.server.uri()))
    }

    pub fn audit(&self, bank: Bank) {
        bank.finish(&self.uris());
        self.assert_equal();
    }

    pub fn assert_equal(&self) {
        let verdicts = "SELECT string_agg(state || array_to_string(differences, ', '), ' ') FROM quorum.site_verify('2 minutes')";
        assert_eq!(
            self.sites[0].value(verdicts),
            vec!["equal"; self.sites.len()].join(" ")
        );
    }
}

/// Returns the connection string of a journal at these ports.
pub fn conninfo(ports: &[u16]) -> String {
    let ports = Vec::from_iter(ports.iter().map(u16::to_string));
    format!(
        "host={} port={} user=site dbname=postgres",
        vec!["127.0.0.1"; ports.len()].join(","),
        ports.join(",")
    )
}

pub fn code_of(error: &postgres::Error) -> &str {
    error.code().map_or("", |code| code.code())
}

/// Runs statements that must fail with this SQLSTATE, and returns the message.
#[track_caller]
pub fn assert_fails(client: &mut Client, statements: &str, code: &str) -> String {
    let Err(error) = client.batch_execute(statements) else {
        panic!("{statements}: has succeeded");
    };
    assert_eq!(code_of(&error), code, "{statements}: {}", sql::message(&error));
    sql::message(&error)
}
