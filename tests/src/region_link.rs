//! The network between two regions: TCP relays on loopback that delay, count and hold back all bytes.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{self, AddressFamily, SocketFlags, SocketType};

const READ_BYTES: usize = 64 << 10;
/// The most reads to have under way in one direction of a connection.
const QUEUED_READS: usize = 1024;
/// How often to check whether a cut link has been restored.
const CUT_POLL: Duration = Duration::from_millis(20);
/// See `c/region_link.c`.
const ENTERING: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
const LEAVING: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 3);

#[derive(Default)]
struct State {
    delay_us: AtomicU64,
    is_cut: AtomicBool,
    bytes: AtomicU64,
}

/// A link. Its threads last as long as the process.
#[derive(Clone, Default)]
pub struct Link(Arc<State>);

impl Link {
    /// Sets the delay in each direction.
    pub fn set_delay(&self, delay: Duration) {
        self.0.delay_us.store(delay.as_micros() as u64, Ordering::Relaxed);
    }

    /// Lets nothing through from now on. Neither side is told.
    pub fn cut(&self) {
        self.0.is_cut.store(true, Ordering::Relaxed);
    }

    pub fn restore(&self) {
        self.0.is_cut.store(false, Ordering::Relaxed);
    }

    /// Returns the bytes that have entered the link, in both directions.
    pub fn bytes(&self) -> u64 {
        self.0.bytes.load(Ordering::Relaxed)
    }

    /// Returns a port that leads to `port` through the link.
    ///
    /// # Panics
    /// If there is no free port.
    pub fn port_to(&self, port: u16) -> u16 {
        let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a free port");
        let (own, link) = (listener.local_addr().expect("its address").port(), self.clone());
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let link = link.clone();
                // A failure closes the client's connection.
                thread::spawn(move || link.connect(&client, port));
            }
        });
        own
    }

    fn delay(&self) -> Duration {
        Duration::from_micros(self.0.delay_us.load(Ordering::Relaxed))
    }

    fn wait_until(&self, due: Instant) {
        thread::sleep(due.saturating_duration_since(Instant::now()));
        while self.0.is_cut.load(Ordering::Relaxed) {
            thread::sleep(CUT_POLL);
        }
    }

    fn connect(&self, client: &TcpStream, port: u16) -> io::Result<()> {
        // Clients give up and try again for as long as the link is cut, so their threads must not pile up.
        while self.0.is_cut.load(Ordering::Relaxed) {
            let pause = Timespec::try_from(CUT_POLL).expect("a short time");
            if poll(&mut [PollFd::new(client, PollFlags::RDHUP)], Some(&pause))? > 0 {
                return Ok(());
            }
        }
        // TCP's handshake takes a round trip.
        self.wait_until(Instant::now() + 2 * self.delay());
        let server = connect_for(client.peer_addr()?, port)?;
        self.carry(client.try_clone()?, server.try_clone()?)?;
        self.carry(server, client.try_clone()?)
    }

    fn carry(&self, mut sender: TcpStream, mut receiver: TcpStream) -> io::Result<()> {
        receiver.set_nodelay(true)?;
        let (queue, queued) = mpsc::sync_channel(QUEUED_READS);
        let link = self.clone();
        thread::spawn(move || {
            let mut buffer = vec![0; READ_BYTES];
            while let Ok(bytes @ 1..) = sender.read(&mut buffer)
                && queue
                    .send((Instant::now() + link.delay(), buffer[..bytes].to_vec()))
                    .is_ok()
            {
                link.0.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
            }
        });
        let link = self.clone();
        thread::spawn(move || {
            for (due, bytes) in queued {
                link.wait_until(due);
                receiver.write_all(&bytes)?;
            }
            link.wait_until(Instant::now());
            receiver.shutdown(Shutdown::Write)
        });
        Ok(())
    }
}

fn connect_for(client: SocketAddr, port: u16) -> io::Result<TcpStream> {
    let socket = net::socket_with(
        AddressFamily::INET,
        SocketType::STREAM,
        SocketFlags::CLOEXEC,
        None,
    )?;
    if client.ip() == ENTERING {
        net::sockopt::set_socket_reuseaddr(&socket, true)?;
        net::bind(&socket, &SocketAddr::from((LEAVING, client.port())))?;
    }
    net::connect(&socket, &SocketAddr::from((Ipv4Addr::LOCALHOST, port)))?;
    Ok(socket.into())
}
