//! Applications whose sessions are all on replicas, across failovers. Their balances stay equal, every acknowledged
//! transaction is there, and none that was reported as failed.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::process::{Child, Command, Stdio};

use deployment::{Server, capture, uri_of_all, workspace_root};
use pg_quorum_tests::ledger::Ledger;
use pg_quorum_tests::sql::{connect, value};
use pg_quorum_tests::{is_full, wait_for};

use crate::failovers::group::{PATIENCE, start};
use crate::forwarding::rig::{FORWARDING, Rig};

#[derive(Clone, Copy, Debug)]
enum Failover {
    Killed,
    Planned,
}

fn failovers() -> Vec<Failover> {
    [Failover::Killed, Failover::Planned, Failover::Killed].repeat(if is_full() { 7 } else { 1 })
}

/// Afterwards, the former writer is a replica.
fn fail_over(rig: &mut Rig, failover: Failover) {
    let group = &mut rig.group;
    match failover {
        Failover::Killed => {
            group.cluster.server.kill_everything().expect("kill the writer");
            start(&group.wait_for_successor());
        }
        Failover::Planned => {
            group
                .order(&group.replicas[0].name())
                .expect("quorumctl failover");
            group.wait_for_successor();
        }
    }
    group.wait_until_all_follow();
}

/// Returns two URIs that lead to different replicas, whichever server is the writer.
fn replica_uris(rig: &Rig) -> [String; 2] {
    let servers = Vec::from_iter(rig.group.servers());
    [
        uri_of_all(servers.iter().copied(), "read-only"),
        uri_of_all(servers.into_iter().rev(), "read-only"),
    ]
    .map(|uri| format!("{uri}&{FORWARDING}"))
}

#[test]
fn a_ledger_through_two_replicas_is_exact_across_failovers() {
    let mut rig = Rig::start("forwarding-ledger", &[1, 1]);
    let mut ledger = Ledger::prepare(&rig.group.cluster.server, 1);
    rig.group.wait_until_all_follow();
    let loads = replica_uris(&rig).map(|uri| ledger.start_at(&uri, 3));
    for failover in failovers() {
        loads.iter().for_each(|load| load.wait_for_progress(30, PATIENCE));
        fail_over(&mut rig, failover);
    }
    for load in loads {
        load.wait_for_progress(30, PATIENCE);
        ledger.finish(load);
    }
    rig.group.wait_until_all_follow();
    rig.group
        .servers()
        .for_each(|server| ledger.check(&mut connect(&server.uri())));
    let (acknowledged, unknown, failed) = (
        ledger.acknowledged.len(),
        ledger.unknown.len(),
        ledger.failed.len(),
    );
    println!("{acknowledged} acknowledged, {unknown} unknown, {failed} failed");
}

#[test]
fn pgbench_through_two_replicas_keeps_its_balances_equal_across_failovers() {
    const CLIENTS: u64 = 2;
    const BALANCES: &str = "
        SELECT count(DISTINCT sum) FROM (
          SELECT sum(abalance) FROM pgbench_accounts UNION ALL SELECT sum(tbalance) FROM pgbench_tellers
          UNION ALL SELECT sum(bbalance) FROM pgbench_branches UNION ALL SELECT sum(delta) FROM pgbench_history) sums";
    let mut rig = Rig::start("forwarding-pgbench", &[1, 1]);
    let program = rig.group.cluster.server.binaries.postgres("pgbench");
    capture(Command::new(&program).args(["--initialize", "--quiet", &rig.group.cluster.server.uri()]))
        .expect("pgbench -i");
    rig.group.wait_until_all_follow();
    let history = |server: &Server| -> u64 {
        let count = value(
            &mut connect(&server.uri()),
            "SELECT count(*) FROM pgbench_history",
        );
        count.parse().expect("a number")
    };
    let protocols = ["simple", "extended", "prepared"].into_iter().cycle();
    for (failover, protocol) in failovers().into_iter().map(Some).chain([None]).zip(protocols) {
        let before = history(&rig.group.cluster.server);
        // A failover ends the sessions, and with them pgbench.
        let length = if failover.is_some() {
            "--time=600"
        } else {
            "--transactions=50"
        };
        let runs = [0, 1].map(|replica| {
            Command::new(&program)
                .args([
                    "--no-vacuum",
                    length,
                    "--protocol",
                    protocol,
                    "--client",
                    &CLIENTS.to_string(),
                ])
                .arg(rig.uri("postgres", replica))
                .stdout(Stdio::piped())
                .stderr(Stdio::piped())
                .spawn()
                .expect("start pgbench")
        });
        if let Some(failover) = failover {
            wait_for("pgbench makes progress", PATIENCE, || {
                history(&rig.group.cluster.server) > before + 100
            });
            fail_over(&mut rig, failover);
        }
        let acknowledged: u64 = runs.map(|run| processed(run, failover.is_none())).iter().sum();
        let unknown = if failover.is_some() { 2 * CLIENTS } else { 0 };
        rig.group.wait_until_all_follow();
        for server in rig.group.servers() {
            let committed = history(server) - before;
            assert!(
                (acknowledged..=acknowledged + unknown).contains(&committed),
                "{committed} of {acknowledged}"
            );
            assert_eq!(value(&mut connect(&server.uri()), BALANCES), "1");
        }
        println!("{protocol}, {failover:?}: {acknowledged} transactions");
    }
}

/// Waits for pgbench, and returns the number of its transactions, which is not zero.
fn processed(pgbench: Child, must_succeed: bool) -> u64 {
    let output = pgbench.wait_with_output().expect("wait for pgbench");
    let [report, errors] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert_eq!(output.status.success(), must_succeed, "{errors}");
    let line = report
        .lines()
        .find_map(|line| line.strip_prefix("number of transactions actually processed: "));
    let count = line.and_then(|line| line.split('/').next()?.parse().ok());
    count
        .filter(|count| *count > 0)
        .unwrap_or_else(|| panic!("{report}\n{errors}"))
}

#[test]
fn a_django_application_through_two_replicas_keeps_its_balances_across_failovers() {
    let mut rig = Rig::start("forwarding-django", &[1, 1]);
    capture(&mut bank("migrate", &rig.group.cluster.server.uri())).expect("create the tables");
    rig.group.wait_until_all_follow();
    let root = rig.group.cluster.layout.root.clone();
    let journals = Vec::from_iter((0..4).map(|number| root.join(format!("teller-{number}.txt"))));
    let uris = replica_uris(&rig);
    // A teller leaves when its input is closed, so also if the test fails.
    let tellers = Vec::from_iter(journals.iter().zip(uris.iter().cycle()).map(|(journal, uri)| {
        let journal = File::create(journal).expect("create a journal");
        bank("transfer", uri)
            .stdin(Stdio::piped())
            .stdout(journal)
            .spawn()
            .expect("start a teller")
    }));
    let noted = |teller: usize, outcome: &str| -> BTreeSet<String> {
        let journal = fs::read_to_string(&journals[teller]).expect("read a journal");
        let transfers = journal.lines().filter_map(|line| line.strip_prefix(outcome));
        transfers.map(|transfer| transfer.trim().to_owned()).collect()
    };
    for failover in failovers().into_iter().map(Some).chain([None]) {
        for teller in 0..tellers.len() {
            let wanted = noted(teller, "acknowledged").len() + 10;
            wait_for("each teller makes progress", PATIENCE, || {
                noted(teller, "acknowledged").len() >= wanted
            });
        }
        failover
            .into_iter()
            .for_each(|failover| fail_over(&mut rig, failover));
    }
    for mut teller in tellers {
        assert!(teller.wait().expect("wait for a teller").success());
    }

    let [acknowledged, unknown, declined, failed] = ["acknowledged", "unknown", "declined", "failed"]
        .map(|outcome| BTreeSet::from_iter((0..journals.len()).flat_map(|teller| noted(teller, outcome))));
    let counts = [&acknowledged, &unknown, &declined, &failed].map(BTreeSet::len);
    println!("acknowledged, unknown, declined, failed: {counts:?}");
    assert!(!declined.is_empty(), "no savepoint was rolled back");
    rig.group.wait_until_all_follow();
    for server in rig.group.servers() {
        let audit = capture(&mut bank("audit", &server.uri())).expect("the balances are right");
        let booked = BTreeSet::from_iter(audit.lines().map(str::to_owned));
        assert_eq!(&booked - &unknown, acknowledged);
    }
}

fn bank(action: &str, uri: &str) -> Command {
    // Debian's packages are for Debian's interpreter.
    let mut command = Command::new("/usr/bin/python3");
    command
        .arg(workspace_root().join("tests/django/bank.py"))
        .args([action, uri]);
    command
}
