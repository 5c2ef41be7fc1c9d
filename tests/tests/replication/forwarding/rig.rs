//! A writer with replicas that forward.

use deployment::{Server, Settings};
use pg_quorum_tests::cluster::Plan;
use pg_quorum_tests::replica::{catch_up, wait_until};
use pg_quorum_tests::sql::{connect, execute, value};
use pg_quorum_tests::wait_for;
use postgres::Client;
use postgres::error::DbError;

use crate::failovers::group::{Group, PATIENCE};

/// The parameter of a URI that turns forwarding on.
pub const FORWARDING: &str = "options=-c%20pg_quorum.forward_writes%3Don";
pub const MAX_CONNECTIONS: usize = 60;

pub struct Rig {
    pub group: Group,
}

impl Rig {
    /// Starts a writer, and replicas with these priorities for failovers.
    pub fn start(name: &str, priorities: &[u16]) -> Rig {
        let settings = Settings::default()
            // On a busy machine, a replica may lag by more than the default.
            .with("pg_quorum.forward_wait", "60s")
            .with("max_connections", MAX_CONNECTIONS)
            // With autovacuum turned off, CREATE INDEX leaves a table's statistics alone from version 18 on, and plans change.
            .with("autovacuum_naptime", "1d");
        let plan = Plan {
            warms_cache: true,
            settings,
            ..Plan::default()
        };
        Rig {
            group: Group::start_with(name, priorities, plan),
        }
    }

    pub fn replica(&self, index: usize) -> &Server {
        &self.group.replicas[index]
    }

    /// Opens a session on the writer.
    pub fn writer(&self) -> Client {
        self.group.cluster.connect()
    }

    /// Opens a session on a replica, with forwarding on.
    pub fn session(&self, replica: usize) -> Client {
        connect(&self.uri("postgres", replica))
    }

    /// Returns the URI of a replica, with forwarding on.
    pub fn uri(&self, user: &str, replica: usize) -> String {
        let port = self.replica(replica).port;
        format!("postgresql://{user}@127.0.0.1:{port}/postgres?{FORWARDING}")
    }

    /// Runs statements on the writer, and waits until all replicas have replayed them.
    pub fn define(&self, statements: &str) {
        let mut writer = self.writer();
        execute(&mut writer, statements);
        for replica in &self.group.replicas {
            catch_up(&mut writer, &mut connect(&replica.uri()));
        }
    }

    /// Changes a setting of all servers. The value must be in the form that SHOW prints.
    pub fn configure(&self, name: &str, setting: &str) {
        for server in self.group.servers() {
            let settings = Settings::default().with(name, setting);
            server.configure(&settings).expect("write postgresql.conf");
            execute(&mut connect(&server.uri()), "SELECT pg_reload_conf()");
            wait_for(name, PATIENCE, || {
                value(&mut connect(&server.uri()), &format!("SHOW {name}")) == setting
            });
        }
    }

    pub fn pause_replay(&self, replica: usize) {
        let mut client = connect(&self.replica(replica).uri());
        execute(&mut client, "SELECT pg_wal_replay_pause()");
        wait_until(&mut client, "SELECT pg_get_wal_replay_pause_state() = 'paused'");
    }

    /// Also waits until the replica has caught up.
    pub fn resume_replay(&self, replica: usize) {
        let mut client = connect(&self.replica(replica).uri());
        execute(&mut client, "SELECT pg_wal_replay_resume()");
        catch_up(&mut self.writer(), &mut client);
    }

    /// Waits until a query on the writer returns true.
    pub fn wait_on_writer(&self, query: &str) {
        wait_until(&mut self.writer(), query);
    }

    /// Waits until a session on the writer waits for a lock.
    pub fn wait_for_a_lock_wait(&self) {
        self.wait_on_writer("SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted)");
    }

    /// Ends all sessions, and empties the schema `public`.
    pub fn clear(&self) {
        for server in self.group.servers() {
            wait_until(
                &mut connect(&server.uri()),
                "SELECT count(pg_terminate_backend(pid)) = 0 FROM pg_stat_activity
                 WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()",
            );
        }
        (0..self.group.replicas.len()).for_each(|replica| self.resume_replay(replica));
        self.define("DROP SCHEMA public CASCADE; CREATE SCHEMA public; GRANT ALL ON SCHEMA public TO PUBLIC");
    }

    /// Whether the session's next query, which only reads, runs on the writer.
    pub fn runs_on_the_writer(&self, session: &mut Client) -> bool {
        value(session, "SELECT current_setting('port')") == self.group.cluster.server.port.to_string()
    }
}

/// Runs statements that must fail, and returns the server's error.
#[track_caller]
pub fn error(client: &mut Client, statements: &str) -> DbError {
    match client.batch_execute(statements) {
        Ok(()) => panic!("{statements}: no error"),
        Err(error) => match error.as_db_error() {
            Some(error) => error.clone(),
            None => panic!("{statements}: {error}"),
        },
    }
}

/// Runs statements that must fail, and returns the SQLSTATE.
#[track_caller]
pub fn code(client: &mut Client, statements: &str) -> String {
    error(client, statements).code().code().to_owned()
}
