//! Several machines in one process, whose threads, clocks, network and disks depend on nothing but a seed.
//!
//! This program defines the C library's functions for all of these (`calls`), so the code under test is not changed. Its
//! threads are real, but only one runs at a time: until it blocks in one of these functions, or is preempted there.
//!
//! ```text
//!  a thread blocks ──▶ a runnable thread is drawn ──▶ if there is none, time jumps to the next timeout or packet
//! ```
//! * `threads`: the scheduler, and futexes
//! * `clock`: a machine's clock
//! * `descriptors`: epoll, eventfd, and the numbers of sockets
//! * `network`: TCP
//! * `disk`: what a power failure does to writes that were not synced
//! * `machines`: what the simulation can do to machines
//! * `sandbox`: the isolation of this process from the real machine

#![allow(unsafe_code, reason = "it replaces functions of the C library")]

mod calls;
mod clock;
mod descriptors;
mod disk;
mod machines;
mod network;
mod sandbox;
mod threads;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ffi::c_int;
use std::hash::Hasher;
use std::sync::Mutex;
use std::time::Duration;

use rustc_hash::FxHasher;
use testkit::Random;

pub use self::disk::{Fsync, TAG};
pub use self::machines::{
    MachineId, Region, disks_that_synced, exit_process, partition, set_link, spawn_on, wait_for_sync,
};
pub use self::network::Link;
pub use self::sandbox::{end, isolate, mount_empty, resize};
use self::threads::ThreadId;

/// The result of a call, or its `errno`.
type Errno<T> = Result<T, c_int>;
/// The time of an event, and a number that orders events of the same time.
type EventKey = (Duration, u64);

/// How the machines misbehave all the time. Probabilities are in percent.
#[derive(Clone, Copy, Default, Debug)]
pub struct Weather {
    /// The longest usual time of a packet.
    pub latency: Duration,
    /// A packet that is lost, and sent again later.
    pub loss: usize,
    /// A thread that loses its processor for some milliseconds after it has woken another one.
    pub stalls: usize,
}

#[derive(Clone, Copy)]
enum Event {
    Timeout(ThreadId),
    /// The oldest packet of this socket is due.
    Packet(network::SocketId),
}

struct Kernel {
    now: Duration,
    random: Random,
    weather: Weather,
    events: BTreeMap<EventKey, Event>,
    scheduled: u64,
    /// A hash of all switches and packets so far.
    digest: FxHasher,
    machines: Vec<machines::Machine>,
    threads: threads::Threads,
    descriptors: descriptors::Descriptors,
    network: network::Network,
}

/// Never contended, because only one thread runs.
static KERNEL: Mutex<Option<Kernel>> = Mutex::new(None);

thread_local! {
    /// `None` before the start and inside the kernel, where the C library's functions are the real ones.
    static CURRENT: Cell<Option<ThreadId>> = const { Cell::new(None) };
}

/// Makes the calling thread, which must be the only one, the first thread of a machine that never fails.
pub fn start(seed: u64) {
    let mut kernel = Kernel {
        now: Duration::ZERO,
        random: Random::new(!seed),
        weather: Weather::default(),
        events: BTreeMap::new(),
        scheduled: 0,
        digest: FxHasher::default(),
        machines: vec![machines::Machine::default()],
        threads: threads::Threads::new(),
        descriptors: descriptors::Descriptors::default(),
        network: network::Network::default(),
    };
    CURRENT.set(Some(kernel.threads.add(MachineId::FIRST)));
    *KERNEL.lock().expect("nobody has used it") = Some(kernel);
}

pub fn set_weather(weather: Weather) {
    enter(|kernel, _| kernel.weather = weather);
}

/// Returns the true time since the start.
pub fn now() -> Duration {
    enter(|kernel, _| kernel.now)
}

/// Returns a number that is the same for two runs only if the same threads have run at the same times, and sent the same bytes.
pub fn digest() -> u64 {
    enter(|kernel, _| kernel.digest.finish())
}

fn with_kernel<T>(call: impl FnOnce(&mut Kernel) -> T) -> T {
    let mut kernel = KERNEL.lock().expect("a panic ends the process");
    call(kernel.as_mut().expect("the kernel has started"))
}

/// Runs `call` for the current thread.
fn enter<T>(call: impl FnOnce(&mut Kernel, ThreadId) -> T) -> T {
    let thread = CURRENT.take().expect("the thread is simulated");
    let result = with_kernel(|kernel| call(kernel, thread));
    CURRENT.set(Some(thread));
    result
}

impl Kernel {
    fn schedule(&mut self, at: Duration, event: Event) -> EventKey {
        self.scheduled += 1;
        self.events.insert((at, self.scheduled), event);
        (at, self.scheduled)
    }
}
