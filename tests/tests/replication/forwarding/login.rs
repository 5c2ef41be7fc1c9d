//! The writer admits companions by its `pg_hba.conf`: with the replica's certificate, as the roles of a map.

use std::fs;

use pg_quorum_tests::sql::{connect, value};
use pg_quorum_tests::wait_for;

use crate::failovers::group::PATIENCE;
use crate::forwarding::rig::{Rig, error};

/// The replica has the same rules, so the test's own sessions of these roles come through its socket.
const RULES: &str = "\
local all all trust
host all postgres 127.0.0.1/32 trust
host replication postgres 127.0.0.1/32 trust
hostssl all all 127.0.0.1/32 cert map=replicas
";

#[test]
fn a_certificate_admits_companions_of_the_mapped_roles_only() {
    const ROLE: &str = "odd 'app' user=postgres";
    let rig = Rig::start("forwarding-login", &[0]);
    rig.define(&format!(
        "CREATE ROLE \"{ROLE}\" LOGIN; CREATE ROLE unmapped LOGIN; GRANT ALL ON t TO PUBLIC"
    ));
    let cluster = &rig.group.cluster;
    let file = |name: &str| cluster.layout.pki().join(name).display().to_string();
    let pgdata = &cluster.server.pgdata;
    fs::write(pgdata.join("pg_hba.conf"), RULES).expect("write pg_hba.conf");
    fs::write(
        pgdata.join("pg_ident.conf"),
        format!("replicas compute \"{ROLE}\"\n"),
    )
    .expect("write pg_ident.conf");
    rig.configure("ssl_ca_file", &file("ca.pem"));
    rig.configure("ssl_cert_file", &file("node.pem"));
    rig.configure("ssl_key_file", &file("node.key"));
    rig.configure("ssl", "on");
    let session = |user: &str| {
        let (sockets, port) = (cluster.layout.sockets(), rig.replica(0).port);
        let (sockets, user) = (sockets.display(), user.replace('\'', "\\'"));
        connect(&format!(
            "host={sockets} port={port} dbname=postgres user='{user}' options='-c pg_quorum.forward_writes=on'"
        ))
    };
    let insert = "INSERT INTO t VALUES (1) RETURNING session_user";
    let mut mapped = session(ROLE);
    let refusal = error(&mut mapped, insert).to_string();
    assert!(refusal.contains("certificate"), "{refusal}");

    let (authority, certificate, key) = (file("ca.pem"), file("compute.pem"), file("compute.key"));
    let conninfo = format!("sslmode=verify-full sslrootcert={authority} sslcert={certificate} sslkey={key}");
    rig.configure("pg_quorum.forward_conninfo", &conninfo);
    wait_for("the session has reloaded its settings", PATIENCE, || {
        mapped.batch_execute("DELETE FROM t").is_ok()
    });
    assert_eq!(value(&mut mapped, insert), ROLE);
    let refusal = error(&mut session("unmapped"), insert).to_string();
    assert!(refusal.contains("certificate authentication failed"), "{refusal}");

    // The setting may have a password, and cannot choose the user.
    let refusal = error(&mut mapped, "SHOW pg_quorum.forward_conninfo");
    assert_eq!(refusal.code().code(), "42501");
    rig.configure("pg_quorum.forward_conninfo", &format!("{conninfo} user=postgres"));
    assert_eq!(value(&mut session(ROLE), insert), ROLE);
    assert_eq!(value(&mut rig.writer(), "SELECT count(*) FROM t"), "2");
}
