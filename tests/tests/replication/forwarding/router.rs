//! One address for `isolationtester`, which opens all its connections with the same parameters.
//!
//! The first connection runs the setup's DDL and looks for lock waits, so it goes to the writer. The others go to the
//! replicas in turn. The router changes two things:
//!
//! - A session is announced with the process ID of its companion, because that is the process that waits for locks.
//! - A request is held until its replica has replayed what is durable. The specifications expect a step to see the
//!   setup and all earlier commits, whereas a READ COMMITTED read on another replica may lag.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use bytes::BytesMut;
use deployment::Server;
use pg_quorum_tests::sql::{connect, value};
use postgres::Client;
use postgres_protocol::message::frontend;

use super::wire::Message;
use crate::forwarding::rig::Rig;

/// Any transaction on the writer would do. This one leaves no trace there.
const COMPANION_PID: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT pg_backend_pid(); COMMIT";

/// Routes the connections to the port that `client` receives, until it returns and they are closed.
pub fn with_router<T>(rig: &Rig, client: impl FnOnce(u16) -> T) -> T {
    let listener = TcpListener::bind("127.0.0.1:0").expect("listen");
    let address = listener.local_addr().expect("an address");
    let is_done = AtomicBool::new(false);
    let writer = &Mutex::new(rig.writer());
    let (writer_server, replicas) = (&rig.group.cluster.server, &rig.group.replicas);
    thread::scope(|scope| {
        scope.spawn(|| {
            let streams = listener
                .incoming()
                .take_while(|_| !is_done.load(Ordering::Relaxed));
            let servers = std::iter::once(writer_server).chain(replicas.iter().cycle());
            for (stream, server) in streams.zip(servers) {
                let writer = (server.port != writer_server.port).then_some(writer);
                // A connection that breaks shows in the client's output.
                scope.spawn(move || stream.and_then(|stream| route(stream, server, writer)));
            }
        });
        let result = client(address.port());
        is_done.store(true, Ordering::Relaxed);
        TcpStream::connect(address).expect("wake the listener");
        result
    })
}

/// `writer` is `None` if the server is the writer.
fn route(mut client: TcpStream, server: &Server, writer: Option<&Mutex<Client>>) -> io::Result<()> {
    let mut upstream = TcpStream::connect(("127.0.0.1", server.port))?;
    client.set_nodelay(true)?;
    upstream.set_nodelay(true)?;
    let mut replica = writer.map(|writer| (writer, connect(&server.uri())));
    if replica.is_some() {
        start_session(&mut client, &mut upstream)?;
    }
    let (mut answers, mut to_client) = (upstream.try_clone()?, client.try_clone()?);
    thread::spawn(move || {
        let _ = io::copy(&mut answers, &mut to_client);
        to_client.shutdown(Shutdown::Both)
    });
    let mut request = [0; 8192];
    while let Ok(length @ 1..) = client.read(&mut request) {
        if let Some((writer, replica)) = &mut replica {
            let end = value(
                &mut writer.lock().expect("no panic"),
                "SELECT quorum.durable_lsn()",
            );
            // A recovery conflict may cancel the wait.
            let wait = format!("SELECT quorum.wait_for_lsn('{end}', '60s')");
            while replica.batch_execute(&wait).is_err() {
                *replica = connect(&server.uri());
            }
        }
        upstream.write_all(&request[..length])?;
    }
    upstream.shutdown(Shutdown::Both)
}

/// Passes on the first message and its answers, with the companion's process ID in `BackendKeyData`.
fn start_session(client: &mut TcpStream, replica: &mut TcpStream) -> io::Result<()> {
    let mut length = [0; 4];
    client.read_exact(&mut length)?;
    let mut startup = vec![0; u32::from_be_bytes(length) as usize - 4];
    client.read_exact(&mut startup)?;
    replica.write_all(&[&length[..], &startup].concat())?;
    let mut greeting = Message::read_until_ready(replica);

    let mut query = BytesMut::new();
    frontend::query(COMPANION_PID, &mut query)?;
    replica.write_all(&query)?;
    let answers = Message::read_until_ready(replica);
    let row = answers.iter().find(|message| message.tag == b'D').expect("a row");
    // The value follows the number of columns and its own length.
    let pid: u32 = String::from_utf8_lossy(&row.body[6..])
        .parse()
        .expect("a process ID");
    for key in greeting.iter_mut().filter(|message| message.tag == b'K') {
        key.body[..4].copy_from_slice(&pid.to_be_bytes());
    }
    client.write_all(&Vec::from_iter(greeting.iter().flat_map(Message::encode)))
}
