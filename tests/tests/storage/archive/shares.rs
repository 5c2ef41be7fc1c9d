//! The archive of a volume with shares.

use deployment::Server;
use pg_quorum_tests::cluster::Plan;
use pg_quorum_tests::wait_for;
use serde_json::Value;

use crate::archive::archived::{Archived, PATIENCE, execute, folder, value};

/// Enough for every one of four shares to have some of these tables or their indexes.
const TABLES: usize = 12;

fn create_tables(server: &Server) {
    for table in 0..TABLES {
        execute(
            server,
            &format!(
                "CREATE TABLE t{table} AS SELECT generate_series(1, 500) id, 0 n; CREATE INDEX ON t{table} (id)"
            ),
        );
    }
}

/// Waits until the archive has a snapshot of each of `count` shares, and nothing else is wrong.
fn wait_for_own_snapshots(archived: &Archived, count: usize) {
    wait_for("each share has a snapshot of its own", PATIENCE, || {
        let mut status = archived.command(&format!("--json --volume {} archive status", archived.volume));
        let output = status.output().expect("run quorumctl");
        let status: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let shares = status["shares"].as_array().into_iter().flatten();
        output.status.success() && shares.filter(|it| it["share"] == it["snapshot_share"]).count() == count
    });
}

#[test]
fn a_volume_with_shares_passes_a_drill() {
    let folder = folder();
    let archived = Archived::start_with_shares("drill-shares", &folder.path().to_string_lossy(), "", 2);
    create_tables(&archived.cluster.server);
    archived.wait_until_archived();
    wait_for_own_snapshots(&archived, 2);
    assert_eq!(archived.json(&archived.drill())["shares"], 2);
    archived.assert_refused(&format!("{} --shares 1", archived.drill()), "only in 2 shares");
    archived.assert_refused(
        "volume restore --shares 4",
        "needs 4 nodes in each of three zones",
    );
    assert!(
        archived
            .cluster
            .nodes
            .iter()
            .all(|node| node.segment_dirs().len() == 1)
    );

    std::fs::remove_dir_all(folder.path().join(&archived.volume).join("snapshots/1-2")).expect("remove");
    archived.assert_refused("archive verify", "no snapshot of share 1/2");
    archived.assert_refused("volume restore", "no snapshot of share 1/2");
    assert!(!archived.succeeds(&format!("archive status {}", archived.from)));
}

mod long {
    use deployment::NodeFlags;
    use pg_quorum_tests::{checks, members};

    use super::*;
    use crate::archive::archived::now;

    /// A time, and the content of the tables at that time.
    struct Moment {
        time: String,
        content: String,
    }

    fn content(server: &Server) -> String {
        let tables = Vec::from_iter((0..TABLES).map(|table| format!("SELECT {table} t, * FROM t{table}")));
        let digest = "count(*) || ' ' || md5(string_agg(r::text, '' ORDER BY t, id))";
        value(
            server,
            &format!("SELECT {digest} FROM ({}) r", tables.join(" UNION ALL ")),
        )
    }

    /// Changes every table.
    fn change(server: &Server) -> Moment {
        let statements = (0..TABLES).map(|table| {
            format!(
                "UPDATE t{table} SET n = n + 1 WHERE random() < 0.05; INSERT INTO t{table} SELECT max(id) + 1, 0 FROM t{table};"
            )
        });
        execute(server, &String::from_iter(statements));
        Moment {
            time: now(server),
            content: content(server),
        }
    }

    /// Splits the volume while it changes. Returns a moment from the middle of the split, and one from just after it.
    fn split(archived: &Archived, count: usize) -> [Moment; 2] {
        let server = &archived.cluster.server;
        let mut command = archived.command(&format!("volume split --shares {count}"));
        let (mut splitting, mut moments) = (command.spawn().expect("run quorumctl"), Vec::new());
        wait_for("the split has ended", 3 * PATIENCE, || {
            moments.push(change(server));
            let status = splitting.try_wait().expect("wait");
            status.inspect(|status| assert!(status.success())).is_some()
        });
        let after = change(server);
        wait_for_own_snapshots(archived, count);
        [moments.swap_remove(moments.len() / 2), after]
    }

    /// Restores a moment, and checks its content. Returns the server, its volume and the number of shares.
    fn restore(archived: &Archived, moment: &Moment, flags: &str) -> (Server, String, u64) {
        let restored = archived.json(&format!(
            "volume restore {} --time {} {flags}",
            archived.from, moment.time
        ));
        println!("{restored}");
        let volume = restored["volume"].as_str().expect("a UUID");
        let server = archived.attach(volume);
        assert_eq!(content(&server), moment.content);
        checks::check_amcheck(&server);
        (
            server,
            volume.to_owned(),
            restored["shares"].as_u64().expect("a number"),
        )
    }

    #[test]
    fn every_moment_around_a_split_is_restored() {
        let folder = folder();
        let plan = Plan {
            further_nodes_per_zone: 2,
            ..Plan::default()
        };
        let mut archived = Archived::start_with("archive-split", &folder.path().to_string_lossy(), "", plan);
        let original = archived.cluster.server.clone();
        create_tables(&original);
        let in_one = change(&original);
        change(&original);
        let [into_two, just_in_two] = split(&archived, 2);
        let in_two = change(&original);
        change(&original);
        let [into_four, just_in_four] = split(&archived, 4);
        let in_four = change(&original);
        change(&original);
        archived.wait_until_archived();
        assert_eq!(
            archived.json("archive verify")["problems"],
            Value::Array(Vec::new())
        );
        for (moment, flags, expected) in [
            (&in_one, "", 1..=1),
            (&in_one, "--shares 4", 4..=4),
            (&into_two, "", 1..=2),
            (&just_in_two, "", 1..=2),
            (&in_two, "", 2..=2),
            (&into_four, "", 2..=4),
            (&just_in_four, "", 2..=4),
            (&in_four, "--shares 2", 2..=2),
            (&in_four, "", 4..=4),
        ] {
            let (server, volume, shares) = restore(&archived, moment, flags);
            assert!(expected.contains(&shares), "{shares} shares");
            archived.delete(&server, &volume);
        }

        // Half of the shares are left with their parent's snapshot, and a zone is down.
        for share in ["1-4", "3-4"] {
            let snapshots = folder.path().join(&archived.volume).join("snapshots");
            std::fs::remove_dir_all(snapshots.join(share)).expect("remove");
        }
        let zone = archived.cluster.zone("az2");
        zone.iter().for_each(|node| archived.cluster.stop_node(*node));
        let (server, volume, shares) = restore(&archived, &in_four, "");
        assert_eq!(shares, 4);
        zone.iter().for_each(|node| archived.cluster.start_node(*node));
        members::wait_until_healed(&server, &[]);
        archived.volume = volume;
        wait_for_own_snapshots(&archived, 4);
        archived.run(&format!("--volume {} {}", archived.volume, archived.drill()));
    }

    /// No writer attaches, so only the restore can have narrowed the stores.
    #[test]
    fn a_restore_into_more_shares_narrows_the_stores_by_itself() {
        let folder = folder();
        let archived = Archived::start("archive-narrow", &folder.path().to_string_lossy(), "");
        archived.restore("--shares 2");
        wait_for("each node has deleted the other share", PATIENCE, || {
            archived.cluster.nodes.iter().all(|node| {
                let log = std::fs::read_to_string(node.log()).expect("read the node's log");
                log.contains("the pages outside the share are deleted")
            })
        });
    }

    #[test]
    fn a_share_whose_holders_do_not_archive_is_reported_as_overdue() {
        let (folder, flags) = (folder(), "--archive-snapshot-seconds 1");
        let mut archived =
            Archived::start_with_shares("archive-overdue", &folder.path().to_string_lossy(), flags, 4);
        let server = archived.cluster.server.clone();
        wait_for_own_snapshots(&archived, 4);
        let membership = members::membership(&server);
        let node_of = |name: &str| archived.cluster.nodes.iter().position(|node| node.name == name);
        let holders = membership.holders("2/4".parse().expect("a share"));
        let holders = Vec::from_iter(holders.filter_map(|holder| node_of(&holder.node.0)));
        let restart = |archived: &mut Archived, flags: &NodeFlags| {
            for node in &holders {
                archived.cluster.stop_node(*node);
                archived.cluster.start_node_with(*node, flags);
            }
        };
        restart(&mut archived, &NodeFlags::default());
        create_tables(&server);
        archived.wait_until("problem LIKE '%the snapshot of share 2/4 is overdue%'");
        assert!(!archived.succeeds("archive status"));
        archived.assert_refused("archive verify", "the snapshot of share 2/4 is overdue");

        let flags = archived.node_flags.clone();
        restart(&mut archived, &flags);
        archived.wait_until_well();
        assert_eq!(archived.json(&archived.drill())["shares"], 4);
    }
}
