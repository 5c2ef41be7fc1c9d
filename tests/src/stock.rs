//! A stock server that a managed database is imported from, or exported to.

use deployment::{Binaries, Server, Settings};
use postgres::Client;
use types::PgMajor;

use crate::ports::free_ports;
use crate::service::Service;
use crate::sql;

/// The password of all roles but `postgres`. It has the characters that a URI and a password file escape.
const PASSWORD: &str = r"s3cr:t@p/w\d";
const ENCODED_PASSWORD: &str = "s3cr%3At%40p%2Fw%5Cd";

/// It ends on drop.
pub struct Stock(pub Server);

impl Stock {
    /// # Panics
    /// If the server does not start.
    pub fn start(service: &Service, name: &str, major: PgMajor) -> Stock {
        let layout = &service.cluster.layout;
        let server = Server {
            pgdata: layout.compute(name),
            log: layout.compute_log(name),
            port: free_ports(1),
            binaries: Binaries {
                ours: service.cluster.server.binaries.ours.clone(),
                ..Binaries::of(major)
            },
            ..service.cluster.server.clone()
        };
        crate::initdb::initdb(&server, &[]);
        let rules = "local all all trust\nhost all postgres all trust\nhost all all all scram-sha-256\n";
        std::fs::write(server.pgdata.join("pg_hba.conf"), rules).expect("write pg_hba.conf");
        let settings = Settings::local(server.port, &layout.sockets()).with("wal_level", "logical");
        server.configure(&settings).expect("write postgresql.conf");
        server.start().expect("start a stock server");
        Stock(server)
    }

    /// Connects as `postgres`.
    pub fn connect(&self, database: &str) -> Client {
        sql::connect(&self.0.database_uri(database))
    }

    /// Creates a role that is not a superuser, with a database of its name. Returns their URI.
    pub fn add_tenant(&self, name: &str, rights: &str) -> String {
        let mut client = self.connect("postgres");
        sql::execute(
            &mut client,
            &format!("CREATE ROLE {name} LOGIN {rights} PASSWORD '{PASSWORD}'"),
        );
        sql::execute(&mut client, &format!("CREATE DATABASE {name} OWNER {name}"));
        format!(
            "postgresql://{name}:{ENCODED_PASSWORD}@127.0.0.1:{}/{name}",
            self.0.port
        )
    }

    /// Returns the number of replication slots, and of the publications in a database.
    pub fn replication(&self, database: &str) -> String {
        let query =
            "SELECT ((SELECT count(*) FROM pg_replication_slots) + count(*))::text FROM pg_publication";
        sql::value(&mut self.connect(database), query)
    }
}

impl Drop for Stock {
    fn drop(&mut self) {
        drop(self.0.discard());
    }
}
