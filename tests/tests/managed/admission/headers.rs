//! What a server makes of a gateway's header.

use std::io::Write;
use std::net::{Shutdown, TcpStream};
use std::time::SystemTime;

use deployment::{Server, ShutdownMode, capture};
use pg_quorum_tests::cluster::Cluster;
use pg_quorum_tests::sql;
use proxy_header::{Answer, Header, Key, MAX_AGE};

use crate::admission::setup::*;

#[test]
fn a_server_believes_exactly_the_headers_that_were_signed_for_their_connection() {
    let cluster = prepare("admission-headers");
    set_key(&cluster, &cluster.server, "secret");
    let refusal = cluster.refused_start();
    assert!(
        refusal.contains("invalid gateway key") && !refusal.contains("secret"),
        "{refusal}"
    );
    set_key(&cluster, &cluster.server, KEY);
    cluster.start_server();

    access_rules_and_sql_see_the_client(&cluster.server);
    channel_binding_uses_the_certificate_in_the_header(&cluster);
    a_header_may_arrive_byte_by_byte(&cluster.server);
    wrong_cut_and_replayed_headers_are_refused(&cluster);
    silent_connections_end_and_are_not_counted(&cluster);
    a_server_without_a_key_closes_the_connection(&cluster);
}

fn access_rules_and_sql_see_the_client(server: &Server) {
    let query = "SELECT concat_ws(' ', inet_client_addr(), client_addr, client_port) FROM pg_stat_activity WHERE pid = pg_backend_pid()";
    for header in [TRUSTED, TRUSTED_V6].map(header) {
        let seen = sql::value(&mut sql::connect(&through_gateway(server, &header)), query);
        assert_eq!(
            seen,
            format!("{0} {0} {1}", header.client.ip(), header.client.port())
        );
    }
    assert!(sql::value(&mut sql::connect(&direct(server)), query).starts_with("127.0.0.1 "));
    let message = sql::message(&refusal(&through_gateway(server, &header(UNKNOWN))));
    assert!(
        message.contains("no pg_hba.conf entry for host \"192.0.2.3\""),
        "{message}"
    );
}

/// Writes `NAME.crt` and `NAME.key` into the data directory, and returns the certificate in DER.
fn make_certificate(server: &Server, name: &str) -> Vec<u8> {
    for arguments in [
        format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} -keyout {name}.key -out {name}.crt"
        ),
        format!("x509 -in {name}.crt -outform DER -out {name}.der"),
    ] {
        capture(
            server
                .account
                .command("openssl")
                .current_dir(&server.pgdata)
                .args(arguments.split(' ')),
        )
        .unwrap();
    }
    std::fs::read(server.pgdata.join(format!("{name}.der"))).unwrap()
}

/// The relay passes TLS through, so the client sees the server's own certificate.
fn channel_binding_uses_the_certificate_in_the_header(cluster: &Cluster) {
    let server = &cluster.server;
    let [seen, other] = ["server", "other"].map(|name| make_certificate(server, name));
    configure(server, "ssl", "on");
    reload(&mut cluster.connect());
    sql::execute(&mut cluster.connect(), "ALTER ROLE postgres PASSWORD 'word'");
    let log_in = |certificate| {
        let target = through_gateway(
            server,
            &Header {
                certificate,
                ..header(WITH_PASSWORD)
            },
        );
        psql(
            server,
            &format!("{target} password=word sslmode=require channel_binding=require"),
            "SELECT 1",
        )
    };
    log_in(Some(seen)).unwrap();
    log_in(None).unwrap();
    let message = log_in(Some(other)).unwrap_err();
    assert!(message.contains("channel binding check failed"), "{message}");
    let message = log_in(Some(b"not DER".to_vec())).unwrap_err();
    assert!(
        message.contains("could not get server certificate hash"),
        "{message}"
    );
}

fn a_header_may_arrive_byte_by_byte(server: &Server) {
    let mut stream = send(server, |_| Vec::new());
    for byte in sign(&header(TRUSTED), stream.local_addr().unwrap()) {
        stream.write_all(&[byte]).unwrap();
        std::thread::sleep(std::time::Duration::from_micros(200));
    }
    assert_eq!(answer(&stream), Some(Answer::Accepted));
}

fn assert_invalid(cluster: &Cluster, stream: &TcpStream, reason: &str) {
    let source = format!("header from {}: ", stream.local_addr().unwrap());
    assert_eq!(
        [answer(stream), answer(stream)],
        [Some(Answer::Invalid), None],
        "{reason}"
    );
    let log = cluster.server_log();
    assert!(
        log.lines()
            .any(|line| line.contains(&source) && line.contains(reason)),
        "{reason}: {log}"
    );
}

fn wrong_cut_and_replayed_headers_are_refused(cluster: &Cluster) {
    let (server, header) = (&cluster.server, header(TRUSTED));
    let first = offer(server, &header).unwrap();
    let copy = sign(&header, first.local_addr().unwrap());
    assert_invalid(
        cluster,
        &send(server, |_| copy.clone()),
        "signed for a connection from",
    );
    #[expect(clippy::disallowed_methods, reason = "a header expires by the wall clock")]
    let long_ago = SystemTime::now() - 2 * MAX_AGE;
    let old = send(server, |source| {
        header.encode(&Key::parse(KEY).unwrap(), source, long_ago)
    });
    assert_invalid(cluster, &old, "this server's clock");
    assert_invalid(
        cluster,
        &send(server, |_| [&copy[..14], &[0xff; 2]].concat()),
        "is longer than",
    );
    assert_invalid(cluster, &send(server, |_| vec![b'\r'; 16]), "malformed");
    for length in [1, 16, 60] {
        let cut = send(server, |source| sign(&header, source)[..length].to_vec());
        cut.shutdown(Shutdown::Write).unwrap();
        assert_invalid(cluster, &cut, "could not read it");
    }
    for (key, reason) in [
        ("ab".repeat(32), "not signed with this server's key"),
        (String::new(), "invalid gateway key"),
    ] {
        set_key(cluster, server, &key);
        assert_invalid(cluster, &send(server, |source| sign(&header, source)), reason);
    }
    set_key(cluster, server, KEY);
}

fn silent_connections_end_and_are_not_counted(cluster: &Cluster) {
    let server = &cluster.server;
    let mut agent = local(cluster, server);
    configure(server, "authentication_timeout", "1s");
    reload(&mut agent);
    let before_header = send(server, |_| Vec::new());
    let in_header = send(server, |_| vec![proxy_header::FIRST_BYTE]);
    // This backend ends without its exit callbacks.
    let after_header = offer(server, &header(TRUSTED)).unwrap();
    assert_invalid(cluster, &in_header, "timed out");
    assert_eq!([answer(&before_header), answer(&after_header)], [None, None]);
    wait_for_no_client(&mut agent);
}

fn a_server_without_a_key_closes_the_connection(cluster: &Cluster) {
    let server = &cluster.server;
    server.stop(ShutdownMode::Fast).unwrap();
    configure(server, "pg_quorum.gateway_key_file", "");
    cluster.start_server();
    assert_eq!(
        answer(&send(server, |source| sign(&header(TRUSTED), source))),
        None
    );
    assert!(cluster.server_log().contains("invalid length of startup packet"));
}
