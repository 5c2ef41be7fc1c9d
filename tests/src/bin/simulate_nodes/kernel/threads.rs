//! The scheduler. Each thread waits at a gate of its own, which the thread that ran before opens.

use std::collections::BTreeMap;
use std::ffi::c_void;
use std::hash::Hasher;
use std::ptr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use super::{CURRENT, Errno, Event, EventKey, Kernel, MachineId, enter, with_kernel};

/// The time that a thread's turn takes.
const TURN: Duration = Duration::from_micros(1);
const LONGEST_STALL: Duration = Duration::from_millis(5);
/// The last round of destructors of a thread's keys (`PTHREAD_DESTRUCTOR_ITERATIONS`).
const LAST_ROUND: usize = 4;

pub type ThreadId = usize;
pub type Routine = extern "C" fn(*mut c_void) -> *mut c_void;

/// The end of a wait.
#[derive(Clone, Copy)]
pub enum Deadline {
    Never,
    /// A reading of the clock of the thread's machine.
    Clock(Duration),
    True(Duration),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Runnable,
    Blocked,
    /// It has returned, or its process was killed. A killed thread stays at its gate.
    Ended,
}

struct Thread {
    machine: MachineId,
    state: State,
    gate: &'static Gate,
    timeout: Option<EventKey>,
    joiner: Option<ThreadId>,
    /// The address of the futex that it waits for.
    futex: Option<usize>,
}

pub struct Threads {
    all: Vec<Thread>,
    /// Those that may run, except the one that does.
    runnable: Vec<ThreadId>,
    futexes: BTreeMap<usize, Vec<ThreadId>>,
    /// A thread that is about to end. It still frees memory, so the next one waits for it.
    leaving: Option<libc::pthread_t>,
    exit_key: libc::pthread_key_t,
}

#[derive(Default)]
struct Gate(AtomicU32);

impl Gate {
    fn open(&self) {
        self.0.store(1, Ordering::Release);
        self.futex(libc::FUTEX_WAKE, 1);
    }

    fn pass(&self) {
        while self.0.swap(0, Ordering::Acquire) == 0 {
            self.futex(libc::FUTEX_WAIT, 0);
        }
    }

    fn futex(&self, operation: i32, value: u32) {
        let operation = operation | libc::FUTEX_PRIVATE_FLAG;
        // SAFETY: the word outlives the call, and there is no timeout to read.
        unsafe { libc::syscall(libc::SYS_futex, self.0.as_ptr(), operation, value, 0_usize) };
    }
}

impl Threads {
    pub fn new() -> Threads {
        let mut exit_key = 0;
        // SAFETY: the key is written to a local variable.
        assert_eq!(unsafe { libc::pthread_key_create(&mut exit_key, Some(leave)) }, 0);
        Threads {
            all: Vec::new(),
            runnable: Vec::new(),
            futexes: BTreeMap::new(),
            leaving: None,
            exit_key,
        }
    }

    pub fn add(&mut self, machine: MachineId) -> ThreadId {
        self.all.push(Thread {
            machine,
            state: State::Runnable,
            gate: Box::leak(Box::default()),
            timeout: None,
            joiner: None,
            futex: None,
        });
        self.all.len() - 1
    }

    pub fn machine_of(&self, thread: ThreadId) -> MachineId {
        self.all[thread].machine
    }

    /// Moves the thread that was made last, which has not run yet.
    pub fn move_newest(&mut self, machine: MachineId) {
        self.all.last_mut().expect("there is a first thread").machine = machine;
    }

    /// Returns the threads of a machine that have not ended.
    pub fn of(&self, machine: MachineId) -> Vec<ThreadId> {
        let is_there = |thread: &Thread| thread.machine == machine && thread.state != State::Ended;
        (0..self.all.len())
            .filter(|&id| is_there(&self.all[id]))
            .collect()
    }

    fn leave_futex(&mut self, thread: ThreadId) {
        if let Some(address) = self.all[thread].futex.take()
            && let Some(waiters) = self.futexes.get_mut(&address)
        {
            waiters.retain(|&waiter| waiter != thread);
        }
    }
}

impl Kernel {
    /// Makes a thread look again at what it waits for.
    pub(super) fn wake(&mut self, id: ThreadId) {
        let thread = &mut self.threads.all[id];
        if let Some(timeout) = thread.timeout.take() {
            self.events.remove(&timeout);
        }
        if thread.state == State::Blocked {
            thread.state = State::Runnable;
            self.threads.runnable.push(id);
        }
    }

    pub(super) fn end_thread(&mut self, id: ThreadId) {
        self.threads.all[id].state = State::Ended;
        self.threads.runnable.retain(|&other| other != id);
        self.threads.leave_futex(id);
        if let Some(joiner) = self.threads.all[id].joiner.take() {
            self.wake(joiner);
        }
    }

    /// Blocks a thread, unless its deadline has passed.
    fn block(&mut self, id: ThreadId, deadline: Deadline) -> bool {
        let at = match deadline {
            Deadline::Never => None,
            Deadline::True(at) => Some(at),
            Deadline::Clock(reading) => self.clock_of(id).reaches(reading, self.now),
        };
        if at.is_some_and(|at| at <= self.now) {
            return false;
        }
        self.threads.all[id].timeout = at.map(|at| self.schedule(at, Event::Timeout(id)));
        self.threads.all[id].state = State::Blocked;
        true
    }

    fn draw_thread(&mut self) -> ThreadId {
        self.now += TURN;
        loop {
            let is_idle = self.threads.runnable.is_empty();
            if let Some(next) = self.events.first_entry()
                && (is_idle || next.key().0 <= self.now)
            {
                self.now = self.now.max(next.key().0);
                match next.remove() {
                    Event::Timeout(thread) => self.wake(thread),
                    Event::Packet(socket) => self.deliver(socket),
                }
                continue;
            }
            assert!(!is_idle, "all threads wait for ever");
            let drawn = self.random.below(self.threads.runnable.len());
            let id = self.threads.runnable.swap_remove(drawn);
            if self.machine_of(id).is_paused {
                self.threads.all[id].state = State::Blocked;
                continue;
            }
            self.digest.write_usize(id);
            self.digest.write_u128(self.now.as_nanos());
            return id;
        }
    }

    /// Wakes up to `count` threads that wait for the word at `address`, and returns their number.
    pub(super) fn wake_futex(&mut self, address: usize, count: usize) -> usize {
        let mut waiters = self.threads.futexes.remove(&address).unwrap_or_default();
        if waiters.len() > count {
            self.threads.futexes.insert(address, waiters.split_off(count));
        }
        for &waiter in &waiters {
            self.threads.all[waiter].futex = None;
            self.wake(waiter);
        }
        waiters.len()
    }
}

/// Lets a runnable thread run, and returns when it is the caller's turn again.
pub fn switch() {
    let me = CURRENT.take().expect("the thread is simulated");
    let (own, next) = with_kernel(|kernel| {
        let next = kernel.draw_thread();
        (kernel.threads.all[me].gate, kernel.threads.all[next].gate)
    });
    if !ptr::eq(own, next) {
        next.open();
        own.pass();
    }
    resume(me);
}

fn resume(me: ThreadId) {
    if let Some(leaving) = with_kernel(|kernel| kernel.threads.leaving.take()) {
        // SAFETY: the real thread is neither detached nor joined anywhere else, because its creator has another handle.
        unsafe { libc::pthread_join(leaving, ptr::null_mut()) };
    }
    CURRENT.set(Some(me));
}

/// Blocks until `poll` returns something, or returns `None` at the deadline. Whatever changes its result must wake the thread.
pub fn wait<T>(deadline: Deadline, mut poll: impl FnMut(&mut Kernel, ThreadId) -> Option<T>) -> Option<T> {
    loop {
        let outcome = enter(|kernel, me| match poll(kernel, me) {
            None if kernel.block(me, deadline) => None,
            outcome => Some(outcome),
        });
        match outcome {
            Some(outcome) => return outcome,
            None => switch(),
        }
    }
}

pub fn sleep(deadline: Deadline) {
    wait(deadline, |_, _| None::<()>);
}

pub fn yield_now() {
    enter(|kernel, me| kernel.threads.runnable.push(me));
    switch();
}

/// Sometimes lets other threads run first.
pub fn preempt() {
    let (stall, yields) = enter(|kernel, _| {
        let is_stalled = kernel.random.chance(kernel.weather.stalls);
        let stall = is_stalled.then(|| kernel.now + kernel.random.up_to(LONGEST_STALL));
        (stall, kernel.random.chance(20))
    });
    match stall {
        Some(until) => sleep(Deadline::True(until)),
        None if yields => yield_now(),
        None => {}
    }
}

/// `FUTEX_WAIT` of futex(2).
pub fn wait_futex(word: &AtomicU32, expected: u32, deadline: Deadline) -> Errno<usize> {
    if word.load(Ordering::SeqCst) != expected {
        return Err(libc::EAGAIN);
    }
    let address = word.as_ptr().addr();
    enter(|kernel, me| {
        kernel.threads.all[me].futex = Some(address);
        kernel.threads.futexes.entry(address).or_default().push(me);
    });
    let woken = wait(deadline, |kernel, me| {
        kernel.threads.all[me].futex.is_none().then_some(0)
    });
    enter(|kernel, me| kernel.threads.leave_futex(me));
    woken.ok_or(libc::ETIMEDOUT)
}

struct Start {
    id: ThreadId,
    gate: &'static Gate,
    routine: Routine,
    argument: *mut c_void,
}

/// Makes a thread on the caller's machine.
///
/// # Safety
/// As for pthread_create(3).
pub unsafe fn spawn(
    attributes: *const libc::pthread_attr_t,
    routine: Routine,
    argument: *mut c_void,
) -> ThreadId {
    enter(|kernel, me| {
        let id = kernel.threads.add(kernel.threads.machine_of(me));
        kernel.threads.runnable.push(id);
        let gate = kernel.threads.all[id].gate;
        let start = Box::into_raw(Box::new(Start {
            id,
            gate,
            routine,
            argument,
        }));
        // SAFETY: the caller vouches for the attributes, and `run` owns the box.
        let failure = unsafe { libc::pthread_create(&mut 0, attributes, run, start.cast()) };
        assert_eq!(failure, 0, "cannot make a thread");
        id
    })
}

pub fn join(thread: ThreadId) {
    wait(Deadline::Never, |kernel, me| {
        let thread = &mut kernel.threads.all[thread];
        thread.joiner = Some(me);
        (thread.state == State::Ended).then_some(())
    });
}

extern "C" fn run(start: *mut c_void) -> *mut c_void {
    // SAFETY: `spawn` has passed its box.
    let start = unsafe { Box::from_raw(start.cast::<Start>()) };
    start.gate.pass();
    resume(start.id);
    call_leave_in(1);
    (start.routine)(start.argument)
}

fn call_leave_in(round: usize) {
    // SAFETY: the key exists, and the value is only a number.
    enter(|kernel, _| unsafe {
        libc::pthread_setspecific(kernel.threads.exit_key, ptr::without_provenance(round))
    });
}

/// Ends a thread's last turn, after all other destructors: they may take locks.
extern "C" fn leave(round: *mut c_void) {
    if round.addr() < LAST_ROUND {
        return call_leave_in(round.addr() + 1);
    }
    let me = CURRENT.take().expect("the thread is simulated");
    let next = with_kernel(|kernel| {
        kernel.end_thread(me);
        // SAFETY: it has no preconditions.
        kernel.threads.leaving = Some(unsafe { libc::pthread_self() });
        let next = kernel.draw_thread();
        kernel.threads.all[next].gate
    });
    next.open();
}
