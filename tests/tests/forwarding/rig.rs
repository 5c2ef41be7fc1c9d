//! A writer with replicas that forward, and cases that share them.

use deployment::{Server, Settings};
use pg_quorum_tests::cluster::Plan;
use pg_quorum_tests::replica::catch_up;
use pg_quorum_tests::sql::{connect, execute, value};
use postgres::Client;
use postgres::error::DbError;

use crate::group::Group;

/// The parameter of a URI that turns forwarding on.
pub const FORWARDING: &str = "options=-c%20pg_quorum.forward_writes%3Don";

pub struct Rig {
    pub group: Group,
}

impl Rig {
    /// Starts a writer, and replicas with these priorities for failovers.
    pub fn start(name: &str, priorities: &[u16]) -> Rig {
        let settings = Settings::default()
            // On a busy machine, a replica may lag by more than the default.
            .with("pg_quorum.forward_wait", "60s")
            .with("max_connections", 60)
            .with("autovacuum", "off");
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
        connect(&format!("{}?{FORWARDING}", self.replica(replica).uri()))
    }

    /// Runs statements on the writer, and waits until all replicas have replayed them.
    pub fn define(&self, statements: &str) {
        let mut writer = self.writer();
        execute(&mut writer, statements);
        for replica in &self.group.replicas {
            catch_up(&mut writer, &mut connect(&replica.uri()));
        }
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
