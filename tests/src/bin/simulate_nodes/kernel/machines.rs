//! Machines, each with one process at most, and the faults that strike them.

use std::net::Ipv4Addr;
use std::time::Duration;

use super::clock::Clock;
use super::disk::{Disk, Fsync};
use super::threads::{self, Deadline, ThreadId};
use super::{Kernel, enter};

const NETWORK: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 0);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct MachineId(pub(super) usize);

#[derive(Default)]
pub(super) struct Machine {
    pub clock: Clock,
    pub disk: Disk,
    pub is_paused: bool,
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

    pub fn add() -> MachineId {
        enter(|kernel, _| {
            kernel.machines.push(Machine::default());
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
