//! The insert position after the header of a WAL page.
//!
//! If a record ends at a page boundary, `GetXLogInsertRecPtr` (xlog.c, 15.18) returns the position of the next record,
//! after the header of a page that does not exist yet. No record reaches that position, so nothing may wait for it.

use deployment::ShutdownMode;
use pg_quorum_tests::cluster::Cluster;
use pg_quorum_tests::{eviction, sql};
use postgres::Client;

use super::{assert_survives_a_burnt_machine, burn, small_cluster};

const POSITION: &str = "pg_wal_lsn_diff(pg_current_wal_insert_lsn(), '0/0')";
/// `SizeOfXLogShortPHD`; the first page of a segment has a longer one, and is left out here.
const HEADER_BYTES: u32 = 24;
/// Bytes of a logical message's record without the message: `SizeOfXLogRecord`, `SizeOfXLogRecordDataHeaderLong`,
/// `SizeOfLogicalMessage`, and the prefix `p` with its terminator.
const MESSAGE_OVERHEAD: u32 = 24 + 5 + 24 + 2;

/// Ends the log at a page boundary, with everything below it durable. Tries again if another process writes in between.
fn end_on_an_edge(client: &mut Client) {
    // If the boundary is too close for a message with the long form of its header, the message ends at the next one.
    let emit = format!(
        "SELECT pg_logical_emit_message(false, 'p', repeat('x', (CASE WHEN rest < {MESSAGE_OVERHEAD} + 256 \
         THEN rest + 8192 - {HEADER_BYTES} ELSE rest END)::int - {MESSAGE_OVERHEAD})) \
         FROM (SELECT 8192 - mod({POSITION}, 8192) AS rest) AS s"
    );
    for _ in 0..100 {
        sql::value(client, &emit);
        if is_behind_a_header(client) {
            // The boundary is durable, and so is the position after the header of a page that has no record yet.
            let durable = "SELECT quorum.wait_for_lsn(pg_current_wal_insert_lsn(), '20s')";
            assert_eq!(sql::value(client, durable), "t");
            if is_behind_a_header(client) {
                return;
            }
        }
    }
    panic!("somebody writes all the time");
}

fn is_behind_a_header(client: &mut Client) -> bool {
    sql::value(client, &format!("SELECT mod({POSITION}, 8192)::int")) == HEADER_BYTES.to_string()
}

const LOOK: &str = "SELECT count(*) || ' ' || sum(length(b)) FROM t";

/// Drops the table's pages while the log ends at a page boundary, and reads them again, as of the insert position.
/// Returns false if another process wrote before the last page arrived.
fn read_behind_an_edge(client: &mut Client) -> bool {
    end_on_an_edge(client);
    let refetched = eviction::cache(client, "pages_refetched");
    let dropped = eviction::evict(client, Some("t"));
    assert_eq!(sql::value(client, LOOK), "9000 4500000");
    let refetched = eviction::cache(client, "pages_refetched") - refetched;
    assert!(
        dropped > 500 && refetched > 500,
        "{dropped} pages dropped, {refetched} refetched"
    );
    is_behind_a_header(client)
}

/// Opens a session that already has its catalogs and plans, so that it reads only the table from then on.
fn session(cluster: &Cluster) -> Client {
    let mut client = cluster.connect();
    sql::execute(&mut client, "SET statement_timeout = '60s'");
    assert_eq!(sql::value(&mut client, LOOK), "9000 4500000");
    client
}

#[test]
fn the_insert_position_behind_a_page_header_is_waited_for_by_nobody() {
    let mut cluster = small_cluster("page-header");
    // No row of `t` is ever deleted. Redo of pruning leaves `pd_prune_xid` set, so each scan of such a page would clear it
    // again, and with checksums that is logged.
    sql::execute(
        &mut cluster.connect(),
        "CREATE TABLE other (a int); CREATE TABLE t (a int PRIMARY KEY, b text); \
         INSERT INTO t SELECT g, repeat('x', 500) FROM generate_series(1, 9000) g",
    );
    for edge in 0..3 {
        let mut client = session(&cluster);
        sql::execute(&mut client, "VACUUM (FREEZE)");
        sql::execute(&mut client, "CHECKPOINT");
        assert!(
            (0..10).any(|_| read_behind_an_edge(&mut client)),
            "somebody writes all the time"
        );
        // The first record after the boundary is a transaction's, a shutdown checkpoint, or one of the next server.
        match edge {
            0 => sql::execute(&mut client, "INSERT INTO other VALUES (1)"),
            1 => {
                cluster.server.stop(ShutdownMode::Fast).expect("pg_ctl stop");
                cluster.start_server();
            }
            _ => burn(&mut cluster),
        }
        sql::execute(&mut cluster.connect(), "INSERT INTO other VALUES (2)");
    }
    assert_survives_a_burnt_machine(&mut cluster);
}
