//! The descriptors that are not files, and edge-triggered epoll(7) for them, as tokio uses it.

use std::collections::BTreeMap;
use std::ffi::c_int;

use super::network::SocketId;
use super::threads::{self, Deadline, ThreadId};
use super::{Errno, Kernel, MachineId};

/// The lowest number of a simulated descriptor. No real one is as high.
const FIRST: c_int = 1 << 24;

type EpollId = usize;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Object {
    Epoll(EpollId),
    /// An eventfd(2) that is only written to.
    Counter,
    Socket(SocketId),
}

struct Descriptor {
    object: Object,
    machine: MachineId,
    /// The epoll that watches it, and the caller's token.
    watcher: Option<(EpollId, u64)>,
}

#[derive(Default)]
struct Epoll {
    changed: Vec<c_int>,
    waiter: Option<ThreadId>,
}

#[derive(Default)]
pub struct Descriptors {
    open: BTreeMap<c_int, Descriptor>,
    made: c_int,
    epolls: Vec<Epoll>,
}

pub fn is_simulated(descriptor: c_int) -> bool {
    descriptor >= FIRST
}

impl Kernel {
    pub(super) fn open(&mut self, object: Object, thread: ThreadId) -> c_int {
        let number = FIRST + self.descriptors.made;
        self.descriptors.made += 1;
        let descriptor = Descriptor {
            object,
            machine: self.threads.machine_of(thread),
            watcher: None,
        };
        self.descriptors.open.insert(number, descriptor);
        if let Object::Socket(socket) = object {
            self.add_descriptor(socket, number);
        }
        number
    }

    pub(super) fn open_epoll(&mut self, thread: ThreadId) -> c_int {
        self.descriptors.epolls.push(Epoll::default());
        self.open(Object::Epoll(self.descriptors.epolls.len() - 1), thread)
    }

    pub(super) fn object(&self, number: c_int) -> Object {
        self.descriptors.open[&number].object
    }

    pub(super) fn socket(&self, number: c_int) -> Errno<SocketId> {
        match self.object(number) {
            Object::Socket(socket) => Ok(socket),
            Object::Epoll(_) | Object::Counter => Err(libc::ENOTSOCK),
        }
    }

    fn epoll(&self, number: c_int) -> EpollId {
        match self.object(number) {
            Object::Epoll(epoll) => epoll,
            Object::Socket(_) | Object::Counter => panic!("descriptor {number} is not an epoll"),
        }
    }

    pub(super) fn close(&mut self, number: c_int) {
        let closed = self.descriptors.open.remove(&number).expect("it is open");
        if let Object::Socket(socket) = closed.object {
            self.remove_descriptor(socket, number);
        }
    }

    pub(super) fn close_all(&mut self, machine: MachineId) {
        let own = self
            .descriptors
            .open
            .iter()
            .filter(|(_, open)| open.machine == machine);
        for number in Vec::from_iter(own.map(|(&number, _)| number)) {
            self.close(number);
        }
    }

    /// Begins to watch a descriptor, or ends that without a token. Real descriptors never become ready.
    pub(super) fn watch(&mut self, epoll: c_int, number: c_int, token: Option<u64>) {
        let epoll = self.epoll(epoll);
        if let Some(descriptor) = self.descriptors.open.get_mut(&number) {
            descriptor.watcher = token.map(|token| (epoll, token));
            if descriptor.object != Object::Counter {
                self.notify(number);
            }
        }
    }

    /// Notes that a descriptor may have become ready.
    pub(super) fn notify(&mut self, number: c_int) {
        if let Some((epoll, _)) = self.descriptors.open[&number].watcher {
            let epoll = &mut self.descriptors.epolls[epoll];
            if !epoll.changed.contains(&number) {
                epoll.changed.push(number);
            }
            if let Some(waiter) = epoll.waiter.take() {
                self.wake(waiter);
            }
        }
    }

    fn event_of(&self, number: c_int) -> Option<libc::epoll_event> {
        let descriptor = self.descriptors.open.get(&number)?;
        let events = match descriptor.object {
            Object::Socket(socket) => self.readiness(socket),
            Object::Counter | Object::Epoll(_) => libc::EPOLLIN,
        };
        (events != 0).then_some(libc::epoll_event {
            events: events.cast_unsigned(),
            u64: descriptor.watcher?.1,
        })
    }
}

/// Waits for at most `limit` events.
pub fn wait_for_events(epoll: c_int, limit: usize, deadline: Deadline) -> Vec<libc::epoll_event> {
    let events = threads::wait(deadline, |kernel, me| {
        let epoll = kernel.epoll(epoll);
        let changed = &mut kernel.descriptors.epolls[epoll].changed;
        let taken: Vec<c_int> = changed.drain(..limit.min(changed.len())).collect();
        let events = Vec::from_iter(taken.into_iter().filter_map(|number| kernel.event_of(number)));
        kernel.descriptors.epolls[epoll].waiter = events.is_empty().then_some(me);
        Some(events).filter(|events| !events.is_empty())
    });
    events.unwrap_or_default()
}
