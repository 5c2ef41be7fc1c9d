//! A TCP relay that makes a round trip longer. Unlike `netem`, it needs neither privileges nor a kernel module.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

const READ_BYTES: usize = 64 << 10;
const QUEUED_READS: usize = 256;

/// The side whose bytes are delayed: the one that sends WAL.
#[derive(Clone, Copy)]
pub enum Sender {
    Client,
    Server,
}

/// Returns a port that leads to `port` with the delay, for the rest of this process's life. Without a delay, that is `port`.
pub fn delayed_port(port: u16, delay: Duration, sender: Sender) -> io::Result<u16> {
    if delay.is_zero() {
        return Ok(port);
    }
    let listener = TcpListener::bind(("127.0.0.1", 0))?;
    let own_port = listener.local_addr()?.port();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            // A failure closes the client's connection.
            let _ = TcpStream::connect(("127.0.0.1", port)).and_then(|server| match sender {
                Sender::Client => relay(client, server, delay),
                Sender::Server => relay(server, client, delay),
            });
        }
    });
    Ok(own_port)
}

fn relay(mut sender: TcpStream, mut receiver: TcpStream, delay: Duration) -> io::Result<()> {
    sender.set_nodelay(true)?;
    receiver.set_nodelay(true)?;
    let (mut to_sender, mut from_receiver) = (sender.try_clone()?, receiver.try_clone()?);
    thread::spawn(move || {
        let _ = io::copy(&mut from_receiver, &mut to_sender);
        to_sender.shutdown(Shutdown::Both)
    });
    let (queue, queued) = mpsc::sync_channel(QUEUED_READS);
    thread::spawn(move || {
        let mut buffer = vec![0; READ_BYTES];
        while let Ok(bytes @ 1..) = sender.read(&mut buffer)
            && queue
                .send((Instant::now() + delay, buffer[..bytes].to_vec()))
                .is_ok()
        {}
    });
    thread::spawn(move || {
        for (due, bytes) in queued {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            receiver.write_all(&bytes)?;
        }
        receiver.shutdown(Shutdown::Write)
    });
    Ok(())
}
