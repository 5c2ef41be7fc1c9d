//! A server with a gateway key, and the least of a gateway that is needed to talk to it.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, SystemTime};

use deployment::{Server, Settings};
use pg_quorum_tests::cluster::{Cluster, Plan};
use pg_quorum_tests::{sql, wait_for};
use postgres::{Client, NoTls};
use proxy_header::{Answer, Header, Key};
use serde_json::Value;

pub const TIMEOUT: Duration = Duration::from_secs(60);
pub const KEY: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

/// These addresses only appear in headers. Nothing connects to them.
pub const TRUSTED: &str = "192.0.2.1:4001";
pub const TRUSTED_V6: &str = "[2001:db8::1]:4002";
pub const WITH_PASSWORD: &str = "192.0.2.2:4003";
pub const UNKNOWN: &str = "192.0.2.3:4004";

const RULES: &str = "local all all trust
host all,replication all 127.0.0.1/32 trust
host all,replication all 192.0.2.1/32 trust
host all all 2001:db8::1/128 trust
host all all 192.0.2.2/32 scram-sha-256
";

/// Returns a cluster whose server has not started.
pub fn prepare(name: &str) -> Cluster {
    let cluster = Cluster::nodes_only(name, Plan::default());
    cluster.make_cluster();
    std::fs::write(cluster.server.pgdata.join("pg_hba.conf"), RULES).unwrap();
    set_key(&cluster, &cluster.server, KEY);
    cluster
}

pub fn set_key(cluster: &Cluster, server: &Server, key: &str) {
    let path = cluster.layout.pki().join("gateway.key");
    std::fs::write(&path, key).unwrap();
    configure(server, "pg_quorum.gateway_key_file", path.to_str().unwrap());
}

pub fn configure(server: &Server, name: &'static str, value: &str) {
    server.configure(&Settings::default().with(name, value)).unwrap();
}

/// Connects through the Unix socket, as an agent does.
pub fn local(cluster: &Cluster, server: &Server) -> Client {
    let sockets = cluster.layout.sockets();
    sql::connect(&format!(
        "host={} port={} user=postgres",
        sockets.display(),
        server.port
    ))
}

/// Returns when the postmaster has read its files again, which it does before it signals the sessions.
pub fn reload(session: &mut Client) {
    let before = sql::value(session, "SELECT pg_conf_load_time(), pg_reload_conf()");
    wait_for("the reload", TIMEOUT, || {
        sql::value(session, "SELECT pg_conf_load_time()") != before
    });
}

pub fn activity(agent: &mut Client) -> Value {
    serde_json::from_str(&sql::value(agent, "SHOW pg_quorum.activity")).unwrap()
}

pub fn has_no_client(agent: &mut Client) -> bool {
    let now = activity(agent);
    now["connections"] == 0 && now["pending_logins"] == 0
}

pub fn wait_for_no_client(agent: &mut Client) {
    wait_for("all clients have left", TIMEOUT, || has_no_client(agent));
}

pub fn header(client: &str) -> Header {
    Header {
        client: client.parse().unwrap(),
        gateway: ([127, 0, 0, 1], 5432).into(),
        certificate: None,
        is_reader: false,
    }
}

pub fn reader() -> Header {
    Header {
        is_reader: true,
        ..header(TRUSTED)
    }
}

#[expect(clippy::disallowed_methods, reason = "a header expires by the wall clock")]
pub fn sign(header: &Header, source: SocketAddr) -> Vec<u8> {
    header.encode(&Key::parse(KEY).unwrap(), source, SystemTime::now())
}

/// Opens a connection, and sends the bytes for its source address.
pub fn send(server: &Server, bytes: impl FnOnce(SocketAddr) -> Vec<u8>) -> TcpStream {
    let mut stream = TcpStream::connect(("127.0.0.1", server.port)).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.set_nodelay(true).unwrap();
    stream.write_all(&bytes(stream.local_addr().unwrap())).unwrap();
    stream
}

/// Returns `None` if the server has closed the connection.
pub fn answer(mut stream: &TcpStream) -> Option<Answer> {
    let mut byte = [0];
    match stream.read_exact(&mut byte).map_err(|error| error.kind()) {
        Ok(()) => Some(Answer::from_byte(byte[0]).unwrap()),
        Err(ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset) => None,
        Err(error) => panic!("{error}"),
    }
}

pub fn offer(server: &Server, header: &Header) -> Result<TcpStream, Answer> {
    let stream = send(server, |source| sign(header, source));
    match answer(&stream).unwrap() {
        Answer::Accepted => Ok(stream),
        refusal => Err(refusal),
    }
}

pub fn assert_unavailable(server: &Server, header: &Header) {
    assert_eq!(offer(server, header).err(), Some(Answer::Unavailable));
}

/// Returns the connection string at which one client can use an accepted stream.
pub fn relay(server: TcpStream) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        let (client, _) = listener.accept().unwrap();
        client.set_nodelay(true).unwrap();
        let copy = |mut from: &TcpStream, mut to: &TcpStream| {
            let _ = std::io::copy(&mut from, &mut to);
            let _ = to.shutdown(Shutdown::Write);
        };
        std::thread::scope(|scope| {
            scope.spawn(|| copy(&client, &server));
            copy(&server, &client);
        });
    });
    format!("host=127.0.0.1 port={port} dbname=postgres user=postgres")
}

pub fn direct(server: &Server) -> String {
    format!(
        "host=127.0.0.1 port={} dbname=postgres user=postgres",
        server.port
    )
}

pub fn through_gateway(server: &Server, header: &Header) -> String {
    relay(offer(server, header).unwrap())
}

pub fn refusal(target: &str) -> postgres::Error {
    Client::connect(target, NoTls)
        .err()
        .expect("the connection is refused")
}

/// For TLS and replication connections. Returns the output, or the error message.
pub fn psql(server: &Server, target: &str, command: &str) -> Result<String, String> {
    let mut psql = server.account.command(server.binaries.postgres("psql"));
    deployment::capture(psql.args(["-XAtw", "-c", command, target])).map_err(|error| format!("{error:#}"))
}
