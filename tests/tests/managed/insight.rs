//! `top`, `events` and `parameters`, the supervisor's metrics, and the defaults of a new database.

use std::io::{Read, Write};
use std::net::TcpStream;

use api::{Event, EventKind, Insight, NewToken, Parameter, ParameterSource, State};
use deployment::{Signal, capture, kill};
use pg_quorum_tests::ports::free_ports;
use pg_quorum_tests::service::{Options, Service, TIMEOUT, connect};
use pg_quorum_tests::sql::{self, backend_pid, value};
use pg_quorum_tests::wait_for;

use crate::gateway::assert_contains;
use crate::http_api::http::Http;

fn top_until(service: &Service, what: &str, condition: impl Fn(&Insight) -> bool) -> Insight {
    let mut insight = Insight::default();
    wait_for(what, TIMEOUT, || {
        insight = service.database(&["top", "shop"]);
        condition(&insight)
    });
    insight
}

fn await_event(service: &Service, kind: EventKind, part: &str) {
    wait_for(&format!("{kind:?}: {part}"), TIMEOUT, || {
        let all: Vec<Event> = service.database(&["events", "shop"]);
        all.iter()
            .any(|event| event.kind == kind && event.message.contains(part))
    });
}

#[test]
fn top_shows_a_scan_and_a_blocker_and_wakes_nothing() {
    let address = format!("127.0.0.1:{}", free_ports(1));
    let options = Options {
        supervisor_flags: vec![format!("--metrics={address}")],
        ..Options::default()
    };
    let service = Service::start_with("insight-top", options);
    let uri = service.create("shop", &[]).uri;
    service.psql(
        &uri,
        "CREATE TABLE t AS SELECT n, md5(n::text) AS code FROM generate_series(1, 50000) n",
    );
    service.psql(
        &uri,
        "CREATE DATABASE latin TEMPLATE template0 ENCODING LATIN1 LOCALE 'C'",
    );
    service.psql(
        &uri,
        &"SELECT n AS \"secret\x1b[2J\" FROM t WHERE code = md5('7');".repeat(50),
    );
    let is_scan = |it: &&api::Statement| it.query.as_ref().is_some_and(|text| text.contains("secret"));
    let insight = top_until(&service, "the scans", |it| {
        it.statements
            .iter()
            .find(is_scan)
            .is_some_and(|it| it.calls == 50)
    });
    let scan = insight.statements.iter().find(is_scan).unwrap();
    assert_eq!((scan.rows, scan.dbname.as_str()), (50, "app"));
    assert_contains(scan.hint.as_ref().unwrap(), "an index may be missing");

    let [mut blocker, mut victim] = [(); 2].map(|()| connect(&uri));
    let mut foreign = connect(&uri.replace("/app?", "/latin?"));
    sql::execute(&mut foreign, "BEGIN; SELECT 'Grüße'");
    let pid = backend_pid(&mut blocker);
    sql::execute(&mut blocker, "BEGIN; UPDATE t SET code = 'secret' WHERE n = 1");
    let waiting = std::thread::spawn(move || {
        value(
            &mut victim,
            "UPDATE t SET code = 'free' WHERE n = 1 RETURNING code",
        )
    });
    let insight = top_until(&service, "the lock", |it| {
        it.load
            .iter()
            .any(|sample| sample.waits.contains_key("Lock:transactionid"))
    });
    assert_eq!(
        (insight.sessions[0].pid, insight.sessions[0].state.as_str()),
        (pid, "idle in transaction")
    );
    assert!(
        insight.sessions.iter().any(|it| it.blocked_by == [pid])
            && insight.sessions.iter().any(|it| it.dbname == "latin")
    );
    let text = capture(service.quorumctl().args(["database", "top", "shop"])).unwrap();
    assert!(
        text.contains("secret\\u{1b}[2J") && text.contains("Lock:transactionid"),
        "{text}"
    );

    let token: NewToken = service.database(&["token", "create", "look", "--role=view", "--databases=shop"]);
    let seen = Http::anonymous(&service)
        .bearer(&token.secret)
        .get("/v1/databases/shop/insight")
        .body;
    assert!(
        seen.contains("an index may be missing") && !seen.contains("secret"),
        "{seen}"
    );
    let outdated = format!(r#"{{"pid": {pid}, "since": "1"}}"#);
    assert_contains(
        &Http::admin(&service)
            .send("POST /v1/databases/shop/interruptions", &outdated)
            .problem(409),
        "moved on",
    );
    assert_contains(&service.refused(&["terminate", "shop", "1"]), "no session");
    assert_contains(
        &service.refused(&["terminate", "shop", &pid.to_string(), "--statement"]),
        "runs no statement",
    );
    service.run(&["terminate", "shop", &pid.to_string()]);
    assert_eq!(waiting.join().unwrap(), "free");

    drop((blocker, foreign));
    service.run(&["reset-password", "shop", "--owner"]);
    let kept = "CREATE EXTENSION pg_stat_statements; SELECT count(*) FROM pg_stat_statements WHERE query ~* '^(alter|create) role'";
    assert!(
        service.psql(&uri, kept).ends_with('0'),
        "it has the supervisor's own statements"
    );
    service.run(&["set", "shop", "--sleep-after=300ms"]);
    wait_for("it sleeps although it is watched", TIMEOUT, || {
        service.run(&["top", "shop"]);
        service.show("shop").state == State::Sleeping
    });
    assert!(
        service
            .database::<Insight>(&["top", "shop"])
            .statements
            .iter()
            .any(|it| is_scan(&it))
    );
    service.run(&["events", "shop"]);
    service.run(&["parameters", "shop"]);
    let (mut scrape, mut metrics) = (TcpStream::connect(address).unwrap(), String::new());
    scrape.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
    scrape.read_to_string(&mut metrics).unwrap();
    for sample in [
        r#"state{database="shop",state="sleeping"} 1"#,
        r#"wakes_total{database="shop"} 1"#,
        r#"wait_seconds_total{database="shop",type="Lock"}"#,
    ] {
        assert_contains(&metrics, &format!("pg_quorum_supervisor_database_{sample}"));
    }
}

#[test]
fn each_event_has_its_cause_and_outlasts_the_supervisor() {
    let service = Service::start("insight-events");
    let uri = service
        .create("shop", &["--sleep-after=300ms", "--memory=128MB:256MB"])
        .uri;
    service.wait_for_state("shop", State::Sleeping);
    let mut client = connect(&uri);
    await_event(&service, EventKind::Wake, "a client at 127.0.0.1");
    service.run(&["set", "shop", "--sleep-after=never", "work_mem=5MB"]);
    kill(backend_pid(&mut client), Signal::KILL);
    await_event(&service, EventKind::Crash, "terminated by signal 9");

    if !service
        .show("shop")
        .warnings
        .concat()
        .contains("memory limits are not enforced")
    {
        // Each stays below the limit of a session.
        let greedy = "SELECT pg_sleep(60 + 0 * cardinality(array_agg(repeat('x', 1000000) || g))) FROM generate_series(1, 30) g";
        std::thread::scope(|scope| {
            (0..12).for_each(|_| drop(scope.spawn(|| service.try_psql(&uri, greedy))))
        });
        await_event(&service, EventKind::OutOfMemory, "for lack of memory");
        assert_contains(&service.show("shop").warnings.concat(), "for lack of memory");
    }
    service.kill_writer("shop");
    await_event(&service, EventKind::Failover, "the former one has failed");
    service.run(&["failover", "shop"]);
    service.run(&["restore", "shop", "--time=now", "--yes"]);
    service.kill_supervisor();
    service.start_supervisor();
    for (kind, part) in [
        (EventKind::Sleep, "idle"),
        (EventKind::Change, "work_mem, the policy"),
        (EventKind::Failover, "a failover was requested"),
        (EventKind::Operation, "the restore has succeeded"),
    ] {
        await_event(&service, kind, part);
    }
}

#[test]
fn the_defaults_follow_the_policy_and_a_replicas_report_survives_writes() {
    let service = Service::start("insight-defaults");
    let access = service.create("shop", &["--memory=512MB:8GB", "--replicas=1"]);
    let show = "SELECT string_agg(current_setting(name), ' ') FROM unnest('{shared_buffers,effective_cache_size,work_mem}'::text[]) name";
    assert_eq!(service.psql(&access.uri, show), "512MB 6GB 16MB");
    // The report would have 30 seconds.
    service.run(&[
        "set",
        "shop",
        "--memory=512MB:4GB",
        "max_standby_streaming_delay=100ms",
        "work_mem=5MB",
    ]);
    wait_for("the new sizes", TIMEOUT, || {
        service.psql(&access.uri, show) == "512MB 3GB 5MB"
    });
    let parameters: Vec<Parameter> = service.database(&["parameters", "shop"]);
    let source = |name: &str| parameters.iter().find(|it| it.name == name).unwrap().source;
    assert_eq!(
        ["work_mem", "effective_cache_size", "timezone"].map(source),
        [
            ParameterSource::Set,
            ParameterSource::Policy,
            ParameterSource::Initial
        ]
    );

    service.psql(&access.uri, "CREATE TABLE t AS SELECT generate_series(1, 1000) n");
    let on_replica = |query: &str| {
        service
            .try_psql(
                &access.reader_uri,
                &format!("SELECT pg_is_in_recovery() AND ({query})"),
            )
            .as_deref()
            == Ok("t")
    };
    wait_for("the replica has the table", TIMEOUT, || {
        on_replica("SELECT count(*) = 1000 FROM t")
    });
    let mut report = connect(&access.reader_uri);
    assert_eq!(
        value(
            &mut report,
            "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT pg_is_in_recovery() FROM t"
        ),
        "t"
    );
    wait_for("the writer knows of the replica's snapshots", TIMEOUT, || {
        service.psql(&access.uri, "SELECT count(backend_xmin) FROM pg_stat_replication") == "1"
    });
    for statement in ["UPDATE t SET n = 0", "VACUUM t", "INSERT INTO t VALUES (-1)"] {
        service.psql(&access.uri, statement);
    }
    wait_for("the replica has replayed that", TIMEOUT, || {
        on_replica("SELECT min(n) = -1 FROM t")
    });
    assert_eq!(value(&mut report, "SELECT sum(n) FROM t"), "500500");
}
