//! What a replica knows about the source of its log. `crate::link::log_check` has the rules.

use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering};

use types::Lsn;

use super::SharedText;

/// The part of the walreceiver's stream that the nodes need not confirm.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Trust {
    None,
    /// The stream is the volume's log from this position on.
    From(Lsn),
    /// The sender has written the stream itself from this position on. It is the volume's writer if the volume has one of these
    /// commits.
    AfterCommitFrom(Lsn),
}

impl Trust {
    /// No record starts at an odd position, so the lowest bit is free for the kind.
    fn to_word(self) -> u64 {
        match self {
            Trust::None => 0,
            Trust::From(lsn) => lsn.0.next_multiple_of(2),
            Trust::AfterCommitFrom(lsn) => lsn.0.next_multiple_of(2) | 1,
        }
    }
}

/// All zeros is its initial state.
#[derive(Debug)]
pub struct LogSource {
    trust: AtomicU64,
    /// The process ID of the walreceiver that the trust is about.
    receiver: AtomicI32,
    /// Whether walreceivers are to use the nodes, and the process ID of the last one that has done so.
    wants_nodes: AtomicBool,
    node_receiver: AtomicI32,
    is_rejected: AtomicBool,
    /// The error with which the last walreceiver ended. Empty once one streams.
    pub receiver_error: SharedText<512>,
    /// The reason why the startup process does not replay its next record. Empty while it does.
    pub redo_problem: SharedText<512>,
}

impl LogSource {
    pub fn trust(&self) -> Trust {
        match self.trust.load(Ordering::SeqCst) {
            0 => Trust::None,
            word if word & 1 == 0 => Trust::From(Lsn(word)),
            word => Trust::AfterCommitFrom(Lsn(word & !1)),
        }
    }

    /// Returns the trust in the stream of this walreceiver, and never that in an earlier one's.
    pub fn trust_in(&self, receiver: i32) -> Trust {
        match self.receiver.load(Ordering::SeqCst) == receiver {
            true => self.trust(),
            false => Trust::None,
        }
    }

    /// Called by a walreceiver before it writes any log.
    pub fn begin_stream(&self, receiver: i32, trust: Trust) {
        self.trust.store(trust.to_word(), Ordering::SeqCst);
        self.receiver.store(receiver, Ordering::SeqCst);
    }

    /// Changes the trust, unless another stream has begun since `old` was read.
    pub fn replace_trust(&self, old: Trust, new: Trust) {
        let _ = self
            .trust
            .compare_exchange(old.to_word(), new.to_word(), Ordering::SeqCst, Ordering::SeqCst);
    }

    pub fn wants_nodes(&self) -> bool {
        self.wants_nodes.load(Ordering::SeqCst)
    }

    pub fn set_wants_nodes(&self, wants_nodes: bool) {
        self.wants_nodes.store(wants_nodes, Ordering::SeqCst);
    }

    pub fn is_node_receiver(&self, receiver: i32) -> bool {
        self.node_receiver.load(Ordering::SeqCst) == receiver
    }

    pub fn set_node_receiver(&self, receiver: i32) {
        self.node_receiver.store(receiver, Ordering::SeqCst);
    }

    /// Asks the link worker for a new attach, which discards the local log.
    pub fn reject(&self, reason: &str) {
        self.redo_problem.set(reason);
        self.is_rejected.store(true, Ordering::Release);
    }

    pub fn rejection(&self) -> Option<String> {
        self.is_rejected
            .load(Ordering::Acquire)
            .then(|| self.redo_problem.get())
    }
}
