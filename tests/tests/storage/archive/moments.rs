//! Restores to random moments of a load. At full length: 30 minutes, and ten restores from each kind of store.

use std::time::Duration;

use pg_quorum_tests::ledger::Ledger;
use pg_quorum_tests::s3::{S3Server, SECRET};
use pg_quorum_tests::{checks, is_full, seed, sql, wait_for};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::archive::archived::{Archived, PATIENCE, folder, now};

fn start(name: &str, place: &str) -> Archived {
    Archived::start(
        name,
        place,
        if is_full() {
            "--archive-snapshot-seconds 300"
        } else {
            "--archive-snapshot-seconds 1"
        },
    )
}

/// Runs the load, and returns moments with what was acknowledged by then. Halfway, the server and the uploader crash.
fn load(archived: &mut Archived, seed: u64) -> Vec<(String, Ledger)> {
    let (length, count) = if is_full() {
        (Duration::from_mins(30), 10)
    } else {
        (Duration::from_secs(2), 2)
    };
    let (server, mut random) = (archived.cluster.server.clone(), StdRng::seed_from_u64(seed));
    let (mut ledger, mut moments) = (Ledger::prepare(&server, 1), Vec::new());
    let load = ledger.start(&server, 3);
    load.throttle(Duration::from_millis(if is_full() { 300 } else { 20 }));
    for number in 1..=count {
        let before = (length / count).mul_f64(random.random());
        load.wait_for_progress(5, PATIENCE);
        std::thread::sleep(before);
        // The ledger is still empty, so a clone's permits no transaction besides these.
        moments.push(
            load.between_transactions(|| (now(&server), ledger.of_clone(load.acknowledged_transactions()))),
        );
        std::thread::sleep(length / count - before);
        if number % 2 == 1 {
            let snapshot =
                || archived.json(&format!("archive status {}", archived.from))["snapshot_lsn"].as_u64();
            let last = snapshot();
            archived.force_round();
            wait_for("another snapshot", PATIENCE, || is_full() || snapshot() > last);
        }
        if number == count / 2 {
            let uploader = archived.turns()[0];
            archived.cluster.kill_node(uploader);
            load.between_transactions(|| server.kill_everything().and_then(|()| server.start()))
                .expect("restart");
            archived.wait_until_archived();
            archived.cluster.start_node(uploader);
        }
    }
    load.wait_for_progress(5, PATIENCE);
    ledger.finish(load);
    archived.wait_until_archived();
    moments
}

fn check_moments(kind: &str, archived: &mut Archived, seed: u64) {
    for (time, ledger) in load(archived, seed) {
        let restored = archived.json(&format!("volume restore {} --time {time}", archived.from));
        let volume = restored["volume"].as_str().expect("a UUID");
        let server = archived.attach(volume);
        ledger.check(&mut sql::connect(&server.uri()));
        checks::check_amcheck(&server);
        println!(
            "{kind}, {time}: exactly {} transactions, pg_amcheck is silent; {} bytes of WAL after the snapshot",
            ledger.acknowledged.len(),
            restored["wal_bytes"]
        );
        if is_full() {
            archived.delete(&server, volume);
        }
    }
    let verified = archived.json(&format!("archive verify {}", archived.from));
    println!("{kind}: {verified}");
    assert!(verified["snapshots"].as_u64() > Some(1));
}

fn with_folder(seed: u64) {
    let folder = folder();
    check_moments(
        "folder",
        &mut start("archive-folder", &folder.path().to_string_lossy()),
        seed,
    );
}

fn with_s3(s3: &S3Server, seed: u64) {
    let mut archived = start(
        "archive-s3",
        &format!(
            "{} --archive-key {}",
            s3.place("backups", SECRET),
            s3.key().display()
        ),
    );
    for (place, words) in [
        (s3.place("backups", "wrong"), "does not accept the credentials"),
        (s3.place("absent", SECRET), "does not exist"),
        (s3.place("backups", SECRET), "is encrypted with the key"),
    ] {
        archived.assert_refused(&format!("volume restore --from {place}"), words);
        archived.assert_refused(
            &format!("archive status --from {place} --volume {}", archived.volume),
            words,
        );
    }
    check_moments("S3", &mut archived, seed);
}

#[test]
fn a_restore_from_a_folder_has_exactly_the_transactions_that_were_acknowledged_by_its_time() {
    with_folder(seed());
}

mod needs_s3 {
    use super::*;

    #[test]
    fn a_restore_has_exactly_the_transactions_that_were_acknowledged_by_its_time() {
        let weed = deployment::seaweedfs().expect("SeaweedFS is installed");
        with_s3(&S3Server::start(&weed), seed());
    }
}
