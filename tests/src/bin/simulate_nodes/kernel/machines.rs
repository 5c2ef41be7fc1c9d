//! Machines, each with one process at most, and the faults that strike them.

use std::net::Ipv4Addr;
use std::time::Duration;

use super::clock::Clock;
use super::disk::{Disk, Fsync};
use super::network::Link;
use super::threads::{self, Deadline, ThreadId};
use super::{Kernel, enter};

const NETWORK: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 0);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct MachineId(pub(super) usize);

/// A run with one volume has only the first.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Region {
    #[default]
    East,
    West,
}

impl Region {
    pub const BOTH: [Region; 2] = [Region::East, Region::West];

    pub fn current() -> Region {
        MachineId::current().region()
    }

    pub fn other(self) -> Region {
        match self {
            Region::East => Region::West,
            Region::West => Region::East,
        }
    }
}

#[derive(Default)]
pub(super) struct Machine {
    pub region: Region,
    pub clock: Clock,
    pub disk: Disk,
    pub is_paused: bool,
    /// The number of messages to send or receive until it is paused.
    pub messages_left: Option<usize>,
    pub is_off: bool,
    /// A thread that waits for this machine's next sync.
    pub sync_watcher: Option<ThreadId>,
}

impl Kernel {
    pub(super) fn machine_of(&mut self, thread: ThreadId) -> &mut Machine {
        &mut self.machines[self.threads.machine_of(thread).0]
    }

    pub(super) fn clock_of(&mut self, thread: ThreadId) -> Clock {
        self.machine_of(thread).clock
    }

    fn wake_all(&mut self, machine: MachineId) {
        self.threads
            .of(machine)
            .into_iter()
            .for_each(|thread| self.wake(thread));
    }

    fn kill(&mut self, machine: MachineId) {
        self.threads
            .of(machine)
            .into_iter()
            .for_each(|thread| self.end_thread(thread));
        self.close_all(machine);
        self.machines[machine.0].disk.unlock_all();
        self.machines[machine.0].is_paused = false;
    }
}

impl MachineId {
    pub(super) const FIRST: MachineId = MachineId(0);

    pub fn add(region: Region) -> MachineId {
        enter(|kernel, _| {
            kernel.machines.push(Machine {
                region,
                ..Machine::default()
            });
            MachineId(kernel.machines.len() - 1)
        })
    }

    pub fn current() -> MachineId {
        enter(|kernel, me| kernel.threads.machine_of(me))
    }

    pub(super) fn at(address: Ipv4Addr) -> MachineId {
        MachineId((address.to_bits() - NETWORK.to_bits()) as usize)
    }

    pub fn address(self) -> Ipv4Addr {
        Ipv4Addr::from_bits(NETWORK.to_bits() + self.0 as u32)
    }

    pub fn region(self) -> Region {
        enter(|kernel, _| kernel.machines[self.0].region)
    }

    pub fn has_process(self) -> bool {
        enter(|kernel, _| !kernel.threads.of(self).is_empty())
    }

    /// Ends the process, wherever its threads are. What it has written stays, and its peers are told.
    pub fn kill(self) {
        enter(|kernel, _| kernel.kill(self));
    }

    /// Silences the machine until its next process. Returns the number of files that have lost writes.
    pub fn lose_power(self) -> usize {
        enter(|kernel, _| {
            kernel.kill(self);
            kernel.break_connections(self);
            let machine = &mut kernel.machines[self.0];
            machine.is_off = true;
            machine.disk.lose_power(&mut kernel.random)
        })
    }

    pub fn set_paused(self, is_paused: bool) {
        enter(|kernel, _| {
            kernel.machines[self.0].is_paused = is_paused;
            kernel.wake_all(self);
        });
    }

    /// Pauses the process when it has sent or received on its sockets this many times more.
    pub fn pause_after(self, messages: usize) {
        enter(|kernel, _| kernel.machines[self.0].messages_left = Some(messages));
    }

    pub fn is_paused(self) -> bool {
        enter(|kernel, _| kernel.machines[self.0].is_paused)
    }

    pub fn break_connections(self) {
        enter(|kernel, _| kernel.break_connections(self));
    }

    pub fn set_clock(self, jump: Duration, speed_percent: u32) {
        enter(|kernel, _| {
            kernel.machines[self.0]
                .clock
                .adjust(kernel.now, jump, speed_percent);
            kernel.wake_all(self);
        });
    }

    pub fn set_fsync(self, fsync: Fsync) {
        enter(|kernel, _| kernel.machines[self.0].disk.fsync = fsync);
    }
}

/// Starts a process, which ends when `main` returns.
pub fn spawn_on(machine: MachineId, main: impl FnOnce() + Send + 'static) {
    std::thread::spawn(move || {
        main();
        exit_process()
    });
    enter(|kernel, _| {
        kernel.threads.move_newest(machine);
        kernel.machines[machine.0].is_off = false;
    });
}

/// Ends the process of the caller's machine.
pub fn exit_process() -> ! {
    MachineId::current().kill();
    threads::switch();
    unreachable!("a thread that was killed has run");
}

/// Separates these machines from all others, in place of an earlier partition.
pub fn partition(cut_off: Vec<MachineId>, is_one_way: bool) {
    enter(|kernel, _| (kernel.network.cut_off, kernel.network.is_one_way) = (cut_off, is_one_way));
}

pub fn set_link(link: Link) {
    enter(|kernel, _| kernel.network.link = link);
}

/// Counts a message that the caller has sent or received: see [`MachineId::pause_after`].
pub(super) fn count_message() {
    let is_paused = enter(|kernel, me| {
        let machine = kernel.machine_of(me);
        machine.is_paused |= machine.messages_left.take_if(|left| *left <= 1).is_some();
        machine.messages_left = machine.messages_left.map(|left| left - 1);
        machine.is_paused
    });
    if is_paused {
        threads::yield_now();
    }
}

/// Waits until a machine begins a sync, but no longer than `patience`.
pub fn wait_for_sync(machine: MachineId, patience: Duration) {
    let deadline = enter(|kernel, me| {
        kernel.machines[machine.0].sync_watcher = Some(me);
        Deadline::True(kernel.now + patience)
    });
    threads::wait(deadline, |kernel, _| {
        kernel.machines[machine.0].sync_watcher.is_none().then_some(())
    });
}

/// Returns the machines that have ever synced a write with [`TAG`](super::TAG) and this number.
pub fn disks_that_synced(number: u32) -> Vec<MachineId> {
    enter(|kernel, _| {
        let machines = kernel.machines.iter().enumerate();
        let synced = machines.filter(|(_, machine)| machine.disk.synced_tags.contains(&number));
        synced.map(|(index, _)| MachineId(index)).collect()
    })
}
