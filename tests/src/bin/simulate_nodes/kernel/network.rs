//! TCP as programs see it. The bytes of a connection arrive in order, so a lost packet delays all that follow it. A packet that
//! cannot pass is tried again at growing intervals. Only a refusal to connect, and new room in the window, need no packet.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::c_int;
use std::hash::Hasher;
use std::net::SocketAddrV4;
use std::time::Duration;

use super::{Errno, Event, Kernel, MachineId};

/// The most bytes that can be sent before the peer reads them.
const WINDOW_BYTES: usize = 64 << 10;
const FIRST_RETRY: Duration = Duration::from_millis(200);
const LONGEST_RETRY: Duration = Duration::from_millis(1600);
/// How often a closed socket tries to send a packet.
const ORPHAN_RETRIES: u32 = 6;

pub type SocketId = usize;

enum Packet {
    Connect,
    Accept,
    Data(Vec<u8>),
    End,
    Reset,
}

#[derive(Default)]
struct Socket {
    machine: MachineId,
    port: u16,
    remote: (MachineId, u16),
    /// Empty once it is closed, and before it is accepted.
    descriptors: Vec<c_int>,
    peer: Option<SocketId>,
    is_connected: bool,
    is_closed: bool,
    has_sent_end: bool,
    has_received_end: bool,
    is_waiting_for_room: bool,
    error: Option<c_int>,
    backlog: VecDeque<SocketId>,
    received: VecDeque<u8>,
    /// Packets on their way, with the earliest time of their arrival.
    sent: VecDeque<(Duration, Packet)>,
    /// Bytes that were sent and that the peer has not read.
    unread_bytes: usize,
    retries: u32,
}

/// The way between the regions.
#[derive(Clone, Copy, Default, Debug)]
pub struct Link {
    /// The time that it adds to each packet.
    pub delay: Duration,
    pub is_cut: bool,
}

#[derive(Default)]
pub struct Network {
    pub link: Link,
    sockets: Vec<Socket>,
    listeners: BTreeMap<(MachineId, u16), SocketId>,
    /// No packet passes from one of these machines to one that is not among them.
    pub cut_off: Vec<MachineId>,
    /// Whether packets still pass in the other direction.
    pub is_one_way: bool,
}

impl Kernel {
    pub(super) fn new_socket(&mut self, machine: MachineId) -> SocketId {
        let id = self.network.sockets.len();
        self.network.sockets.push(Socket {
            machine,
            port: 0x8000 | id as u16,
            ..Socket::default()
        });
        id
    }

    pub(super) fn add_descriptor(&mut self, id: SocketId, descriptor: c_int) {
        self.network.sockets[id].descriptors.push(descriptor);
    }

    pub(super) fn remove_descriptor(&mut self, id: SocketId, descriptor: c_int) {
        let descriptors = &mut self.network.sockets[id].descriptors;
        descriptors.retain(|&other| other != descriptor);
        if descriptors.is_empty() {
            self.close_socket(id);
        }
    }

    fn close_socket(&mut self, id: SocketId) {
        self.network.listeners.retain(|_, listener| *listener != id);
        while let Some(waiting) = self.network.sockets[id].backlog.pop_front() {
            self.close_socket(waiting);
        }
        let socket = &mut self.network.sockets[id];
        socket.is_closed = true;
        match std::mem::take(&mut socket.received).is_empty() {
            true => self.end_sending(id),
            false => self.send_packet(id, Packet::Reset),
        }
    }

    pub(super) fn bind(&mut self, id: SocketId, address: SocketAddrV4) {
        self.network.sockets[id].port = address.port();
    }

    pub(super) fn listen(&mut self, id: SocketId) -> Errno<usize> {
        let socket = &self.network.sockets[id];
        let listener = *self
            .network
            .listeners
            .entry((socket.machine, socket.port))
            .or_insert(id);
        if listener == id {
            Ok(0)
        } else {
            Err(libc::EADDRINUSE)
        }
    }

    pub(super) fn connect(&mut self, id: SocketId, address: SocketAddrV4) {
        self.network.sockets[id].remote = (MachineId::at(*address.ip()), address.port());
        self.send_packet(id, Packet::Connect);
    }

    pub(super) fn accept(&mut self, id: SocketId) -> Errno<SocketId> {
        self.network.sockets[id].backlog.pop_front().ok_or(libc::EAGAIN)
    }

    pub(super) fn local_address(&self, id: SocketId) -> SocketAddrV4 {
        let socket = &self.network.sockets[id];
        SocketAddrV4::new(socket.machine.address(), socket.port)
    }

    pub(super) fn peer_address(&self, id: SocketId) -> SocketAddrV4 {
        let (machine, port) = self.network.sockets[id].remote;
        SocketAddrV4::new(machine.address(), port)
    }

    pub(super) fn socket_error(&self, id: SocketId) -> c_int {
        self.network.sockets[id].error.unwrap_or(0)
    }

    pub(super) fn send(&mut self, id: SocketId, bytes: &[u8]) -> Errno<usize> {
        let socket = &mut self.network.sockets[id];
        if let Some(error) = socket.error.or(socket.has_sent_end.then_some(libc::EPIPE)) {
            return Err(error);
        }
        let taken = &bytes[..bytes.len().min(WINDOW_BYTES - socket.unread_bytes)];
        socket.is_waiting_for_room = taken.len() < bytes.len();
        if taken.is_empty() && socket.is_waiting_for_room {
            return Err(libc::EAGAIN);
        }
        socket.unread_bytes += taken.len();
        self.digest.write(taken);
        let is_split = self.random.chance(3);
        let (first, second) = taken.split_at(if is_split {
            self.random.below(taken.len())
        } else {
            0
        });
        for part in [first, second].into_iter().filter(|part| !part.is_empty()) {
            self.send_packet(id, Packet::Data(part.to_vec()));
        }
        Ok(taken.len())
    }

    /// Returns up to `limit` bytes, or none at the end of the stream. With `is_peek`, they are returned again.
    pub(super) fn receive(&mut self, id: SocketId, limit: usize, is_peek: bool) -> Errno<Vec<u8>> {
        let socket = &mut self.network.sockets[id];
        if let Some(error) = socket.error {
            return Err(error);
        }
        if socket.received.is_empty() && !socket.has_received_end {
            return Err(libc::EAGAIN);
        }
        let count = limit.min(socket.received.len());
        let bytes = socket.received.make_contiguous()[..count].to_vec();
        if !is_peek && let Some(peer) = socket.peer {
            socket.received.drain(..count);
            let sender = &mut self.network.sockets[peer];
            sender.unread_bytes -= count;
            if std::mem::take(&mut sender.is_waiting_for_room) {
                self.notify_socket(peer);
            }
        }
        Ok(bytes)
    }

    pub(super) fn end_sending(&mut self, id: SocketId) {
        let socket = &mut self.network.sockets[id];
        if socket.remote != Default::default() && !std::mem::replace(&mut socket.has_sent_end, true) {
            self.send_packet(id, Packet::End);
        }
    }

    /// Returns the events of epoll(7) that hold now.
    pub(super) fn readiness(&self, id: SocketId) -> c_int {
        let socket = &self.network.sockets[id];
        let events = [
            (
                !socket.received.is_empty() || !socket.backlog.is_empty(),
                libc::EPOLLIN,
            ),
            (
                socket.is_connected && socket.unread_bytes < WINDOW_BYTES,
                libc::EPOLLOUT,
            ),
            (socket.has_received_end, libc::EPOLLIN | libc::EPOLLRDHUP),
            (
                socket.error.is_some(),
                libc::EPOLLIN | libc::EPOLLOUT | libc::EPOLLERR | libc::EPOLLHUP,
            ),
        ];
        events
            .into_iter()
            .filter(|(holds, _)| *holds)
            .fold(0, |all, (_, event)| all | event)
    }

    /// Makes each connection of a machine fail on its side. The peer finds out when it sends something.
    pub(super) fn break_connections(&mut self, machine: MachineId) {
        for id in 0..self.network.sockets.len() {
            let socket = &mut self.network.sockets[id];
            if socket.machine == machine && socket.remote != Default::default() {
                socket.sent.clear();
                socket.has_sent_end = true;
                self.fail(id, libc::ECONNRESET);
            }
        }
    }

    fn fail(&mut self, id: SocketId, error: c_int) {
        let socket = &mut self.network.sockets[id];
        socket.error.get_or_insert(error);
        socket.received.clear();
        self.notify_socket(id);
    }

    fn notify_socket(&mut self, id: SocketId) {
        for index in 0..self.network.sockets[id].descriptors.len() {
            self.notify(self.network.sockets[id].descriptors[index]);
        }
    }

    fn send_packet(&mut self, id: SocketId, packet: Packet) {
        let mut arrival = self.now + self.random.up_to(self.weather.latency);
        let socket = &self.network.sockets[id];
        if self.is_far(socket.machine, socket.remote.0) {
            arrival += self.network.link.delay;
        }
        while self.random.chance(self.weather.loss) {
            arrival += FIRST_RETRY;
        }
        let sent = &mut self.network.sockets[id].sent;
        sent.push_back((arrival, packet));
        if sent.len() == 1 {
            self.schedule(arrival, Event::Packet(id));
        }
    }

    fn is_far(&self, from: MachineId, to: MachineId) -> bool {
        self.machines[from.0].region != self.machines[to.0].region
    }

    fn can_pass(&self, from: MachineId, to: MachineId) -> bool {
        let [is_from_cut_off, is_to_cut_off] = [from, to].map(|end| self.network.cut_off.contains(&end));
        let is_parted = is_from_cut_off != is_to_cut_off && (is_from_cut_off || !self.network.is_one_way);
        !(is_parted || self.machines[to.0].is_off || (self.network.link.is_cut && self.is_far(from, to)))
    }

    /// Delivers a socket's oldest packet, if it can pass.
    pub(super) fn deliver(&mut self, id: SocketId) {
        let socket = &self.network.sockets[id];
        let can_pass = self.can_pass(socket.machine, socket.remote.0);
        let socket = &mut self.network.sockets[id];
        if socket.is_closed && socket.retries >= ORPHAN_RETRIES {
            socket.sent.clear();
        }
        let Some((_, packet)) = socket.sent.pop_front_if(|_| can_pass) else {
            if !socket.sent.is_empty() {
                let pause = LONGEST_RETRY.min(FIRST_RETRY * (1 << socket.retries.min(8)));
                socket.retries += 1;
                self.schedule(self.now + pause, Event::Packet(id));
            }
            return;
        };
        socket.retries = 0;
        let peer = socket.peer;
        if let Some(&(arrival, _)) = socket.sent.front() {
            self.schedule(arrival, Event::Packet(id));
        }
        match (packet, peer) {
            (Packet::Connect, _) => self.answer_connect(id),
            (packet, Some(peer)) => self.take_packet(peer, packet),
            (_, None) => {}
        }
    }

    fn answer_connect(&mut self, client: SocketId) {
        let Socket {
            machine,
            port,
            remote,
            ..
        } = self.network.sockets[client];
        let Some(&listener) = self.network.listeners.get(&remote) else {
            return self.fail(client, libc::ECONNREFUSED);
        };
        let server = self.new_socket(remote.0);
        let socket = &mut self.network.sockets[server];
        (socket.port, socket.remote) = (remote.1, (machine, port));
        (socket.peer, socket.is_connected) = (Some(client), true);
        self.network.sockets[client].peer = Some(server);
        self.network.sockets[listener].backlog.push_back(server);
        self.send_packet(server, Packet::Accept);
        self.notify_socket(listener);
    }

    fn take_packet(&mut self, id: SocketId, packet: Packet) {
        let socket = &mut self.network.sockets[id];
        match packet {
            Packet::Reset => return self.fail(id, libc::ECONNRESET),
            Packet::End => socket.has_received_end = true,
            _ if socket.is_closed || socket.error.is_some() => return self.send_packet(id, Packet::Reset),
            Packet::Connect | Packet::Accept => socket.is_connected = true,
            Packet::Data(bytes) => socket.received.extend(bytes),
        }
        self.notify_socket(id);
    }
}
