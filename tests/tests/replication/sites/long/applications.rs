//! Programs that know nothing of sites.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::process::{Command, Stdio};

use deployment::{capture, workspace_root};
use pg_quorum_tests::{sql, wait_for};

use crate::sites::rig::{Database, Rig, TIMEOUT};

fn bank(action: &str, site: &Database) -> Command {
    // Debian's packages are for Debian's interpreter.
    let mut command = Command::new("/usr/bin/python3");
    command
        .arg(workspace_root().join("tests/django/bank.py"))
        .args([action, &site.server.uri()]);
    command
}

/// Its tellers compute balances themselves, so only their row locks keep updates from being lost.
#[test]
fn a_django_application_migrates_and_keeps_its_balances() {
    let rig = Rig::start("sites-django", 2, "");
    capture(&mut bank("migrate", &rig.sites[1])).expect("create the tables");
    let outputs = [0, 1, 2, 3].map(|number| rig.cluster.layout.root.join(format!("teller-{number}.txt")));
    // A teller leaves when its input is closed, so also if the test fails.
    let mut tellers = Vec::from_iter(
        outputs
            .iter()
            .zip(rig.sites.iter().cycle())
            .map(|(output, site)| {
                let output = File::create(output).expect("create a file");
                bank("transfer", site)
                    .stdin(Stdio::piped())
                    .stdout(output)
                    .spawn()
                    .expect("start a teller")
            }),
    );
    let noted = |teller: usize, outcome: &str| {
        let output = fs::read_to_string(&outputs[teller]).expect("read a teller's output");
        BTreeSet::from_iter(
            output
                .lines()
                .filter_map(|line| line.strip_prefix(outcome))
                .map(|id| id.trim().to_owned()),
        )
    };
    wait_for("each teller makes progress", TIMEOUT, || {
        (0..4).all(|teller| noted(teller, "acknowledged").len() >= 40)
    });
    tellers.iter_mut().for_each(|teller| drop(teller.stdin.take()));
    for mut teller in tellers {
        assert!(teller.wait().expect("wait for a teller").success());
    }
    let [acknowledged, unknown, failed] = ["acknowledged", "unknown", "failed"]
        .map(|outcome| BTreeSet::from_iter((0..4).flat_map(|teller| noted(teller, outcome))));
    println!(
        "{} acknowledged, {} unknown, {} failed",
        acknowledged.len(),
        unknown.len(),
        failed.len()
    );
    for site in &rig.sites {
        let audit = capture(&mut bank("audit", site)).expect("the balances are right");
        assert_eq!(
            &BTreeSet::from_iter(audit.lines().map(str::to_owned)) - &unknown,
            acknowledged
        );
    }
    rig.assert_equal();
}

#[test]
fn a_large_transaction_in_another_encoding_reaches_the_other_site() {
    let rig = Rig::start("sites-large", 2, "CREATE TABLE t (id int PRIMARY KEY, note text)");
    let mut client = rig.sites[0].connect();
    sql::execute(
        &mut client,
        "SET pg_quorum.site_timeout = '5min'; SET client_encoding = LATIN1",
    );
    sql::execute(
        &mut client,
        "INSERT INTO t SELECT n, repeat(chr(228), 60) FROM generate_series(1, 300000) n",
    );
    let mut client = rig.sites[1].connect();
    sql::execute(&mut client, "SET pg_quorum.site_timeout = '5min'");
    assert_eq!(
        sql::value(&mut client, "SELECT count(*) FROM t WHERE note = repeat('ä', 60)"),
        "300000"
    );
}
