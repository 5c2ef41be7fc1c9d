//! Write forwarding: sessions on replicas that write through a companion on the writer.
//!
//! Most claims are cases that share one cluster. `PG_QUORUM_TEST_CASE=TEXT` runs only those with this text in their names.

mod applications;
mod cases;
mod commits;
mod defaults;
mod generated;
mod isolation;
mod login;
mod refusals;
mod rig;
mod router;
mod sessions;
mod split_state;
mod transcripts;
mod traps;
mod wire;

use pg_quorum_tests::sql::{connect, execute, value};

use crate::forwarding::rig::{Rig, code};

/// Returns the content of a file in this directory.
fn read_file(name: &str) -> String {
    let path = deployment::workspace_root()
        .join("tests/tests/replication/forwarding")
        .join(name);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("read {}: {error}", path.display()))
}

#[test]
fn a_replica_forwards_an_insert_when_asked_to_and_reads_the_row() {
    let rig = Rig::start("forwarding", &[0]);
    rig.define("CREATE TABLE orders (id serial PRIMARY KEY, item text)");
    let mut session = connect(&rig.replica(0).uri());
    let insert = "INSERT INTO orders (item) VALUES ('tea') RETURNING id";
    assert_eq!(
        code(&mut session, insert),
        "25006",
        "forwarding is off by default"
    );

    execute(&mut session, "SET pg_quorum.forward_writes = on");
    assert_eq!(value(&mut session, insert), "1");
    assert_eq!(value(&mut session, "SELECT item FROM orders"), "tea");

    let insert = "INSERT INTO orders (item) VALUES ($1) RETURNING id, item";
    let row = session.query_one(insert, &[&"milk"]).expect("insert");
    assert_eq!((row.get::<_, i32>(0), row.get::<_, &str>(1)), (2, "milk"));
    let changed = session.execute("UPDATE orders SET item = upper(item)", &[]);
    assert_eq!(changed.expect("update"), 2);

    let items = "SELECT string_agg(item, ' ' ORDER BY id) FROM orders";
    for client in [&mut session, &mut rig.session(0), &mut rig.writer()] {
        assert_eq!(value(client, items), "TEA MILK");
    }
    assert!(!rig.runs_on_the_writer(&mut session));
    assert_eq!(value(&mut session, "SHOW transaction_read_only"), "on");
}
