//! Secrets that are replaced under load.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::SystemTime;

use api::{Access, AccessDetails, Operation};
use pg_quorum_tests::ledger::Ledger;
use pg_quorum_tests::service::{Service, TIMEOUT, connect, without_tls};
use pg_quorum_tests::wait_for;
use proxy_header::{Answer, Header, Key};

use super::{assert_refused, direct, with_computes_token};
use crate::http_api::http::{Http, token_in};

/// The secrets that a superuser has copied from a compute.
struct Copied<F> {
    password: String,
    gateway_key: Key,
    quorumctl: F,
}

fn copy(service: &Service, uri: &str) -> Copied<impl Fn(&str) -> Result<String, String> + use<>> {
    let read = |name: &str| service.psql(uri, &format!("SELECT pg_read_file('../{name}')"));
    Copied {
        password: read("pgpass").rsplit(':').next().unwrap().to_owned(),
        gateway_key: Key::parse(&read("gateway.key")).unwrap(),
        quorumctl: with_computes_token(service, uri),
    }
}

impl<F: Fn(&str) -> Result<String, String>> Copied<F> {
    /// Returns whether the password, the key and the token work.
    #[expect(clippy::disallowed_methods, reason = "a header expires by the wall clock")]
    fn work(&self, service: &Service) -> [bool; 3] {
        let replication = direct(service, "shop", "quorum_replica", &self.password) + " replication=true";
        let mut stream = TcpStream::connect(("127.0.0.1", service.writer("shop").port)).unwrap();
        let address = stream.local_addr().unwrap();
        let header = Header {
            client: address,
            gateway: address,
            certificate: None,
            is_reader: false,
        };
        stream
            .write_all(&header.encode(&self.gateway_key, address, SystemTime::now()))
            .unwrap();
        let mut answer = [0];
        stream.read_exact(&mut answer).unwrap();
        [
            service.try_psql(&replication, "IDENTIFY_SYSTEM").is_ok(),
            Answer::from_byte(answer[0]) == Some(Answer::Accepted),
            self.token_works(&service.show("shop").volume.to_string()),
        ]
    }

    fn token_works(&self, volume: &str) -> bool {
        let outcome = (self.quorumctl)(&format!("--volume {volume} volume show"));
        !outcome.is_err_and(|refusal| refusal.contains("has been replaced"))
    }
}

/// Replaces the two passwords and the two tokens of the API, and returns the new URI.
fn replace_the_other_secrets(service: &Service, uri: &str) -> String {
    let of_owner = service
        .database::<AccessDetails>(&["uri", "shop"])
        .owner_uri
        .unwrap();
    let files = [
        service.supervisor.admin_token_file(),
        service.supervisor.gateway_token_file(),
    ];
    let tokens = files.each_ref().map(|file| token_in(file));
    files.iter().for_each(|file| std::fs::remove_file(file).unwrap());
    service.kill_supervisor();
    service.start_supervisor();
    for (token, path) in tokens.iter().zip(["/v1/databases", "/v1/gateway/routes"]) {
        assert_eq!(Http::anonymous(service).bearer(token).get(path).status, 401);
    }
    service.run(&["reset-password", "shop", "--owner"]);
    let new: AccessDetails = service.database(&["reset-password", "shop"]);
    for (old, new) in [(uri, &new.access.uri), (&of_owner, &new.owner_uri.unwrap())] {
        assert_refused(service, old, "SELECT", "password authentication failed");
        service.psql(new, "SELECT");
    }
    new.access.uri
}

#[test]
fn a_rotation_ends_no_session_and_the_old_secrets_stay_refused() {
    let mut service = Service::start("isolation-rotation");
    let Access {
        uri,
        reader_uri,
        volume,
        ..
    } = service.create("shop", &["--replicas=1"]);
    service.run(&["set", "shop", "pg_quorum.writable_readers=on"]);
    let mut ledger = Ledger::prepare_at(&service.supervisor.binaries, &without_tls(&uri), 1);
    service.psql(&uri, "CREATE TABLE forwarded (n int)");
    let forward = "INSERT INTO forwarded VALUES (1)";
    wait_for("a replica forwards", TIMEOUT, || {
        service
            .try_psql(&reader_uri, "SELECT pg_is_in_recovery()")
            .as_deref()
            == Ok("t")
            && service.try_psql(&reader_uri, forward).is_ok()
    });
    let old = copy(&service, &uri);
    assert_eq!(old.work(&service), [true; 3]);
    let through_gateway = uri
        .replace(super::password(&uri), &old.password)
        .replace("//app.", "//quorum_replica.");
    assert_refused(
        &service,
        &through_gateway,
        "SELECT",
        "reserved for the database's replicas",
    );

    let load = ledger.start_at(&without_tls(&uri), 2);
    load.throttle(std::time::Duration::from_millis(5));
    std::thread::scope(|scope| {
        let rotation = scope.spawn(|| service.run(&["rotate", "shop"]));
        while !rotation.is_finished() {
            service.psql(&uri, "SELECT");
            service.psql(&reader_uri, forward);
        }
    });
    let uri = replace_the_other_secrets(&service, &uri);
    load.wait_for_progress(50, TIMEOUT);
    ledger.finish(load);
    assert!(ledger.unknown.is_empty());
    assert_eq!(old.work(&service), [false; 3]);
    let new = copy(&service, &uri);
    assert_eq!(new.work(&service), [true; 3]);

    // The next supervisor finishes a rotation, and the nodes remember it.
    let mut interrupted = service
        .quorumctl()
        .args(["database", "rotate", "shop"])
        .spawn()
        .unwrap();
    wait_for("the compute has the next key", TIMEOUT, || !new.work(&service)[1]);
    service.kill_supervisor();
    interrupted.wait().unwrap();
    service.start_supervisor();
    wait_for("the nodes refuse the token", TIMEOUT, || {
        !new.token_works(&volume.to_string())
    });
    for index in 0..6 {
        service.cluster.stop_node(index);
        service.cluster.start_node(index);
    }
    assert!(!new.token_works(&volume.to_string()));

    // Earlier data brings no earlier secret back, and the former state opens to none.
    service.run(&["branch", "shop", "copy"]);
    service.database::<Operation>(&["restore", "shop", "--from=copy", "--yes"]);
    wait_for("the roles have their password", TIMEOUT, || {
        copy(&service, &uri).work(&service) == [true; 3]
    });
    assert_eq!(new.work(&service)[..2], [false; 2]);
    assert!(!new.token_works(&volume.to_string()));
    ledger.check(&mut connect(&uri));
}
