//! Keeps a replica's walreceiver connected to the current writer, or to the nodes of a follower. `hooks::upstream` chooses the address.
//!
//! A dead machine closes no connection, and the walreceiver has no timeout for connecting (`libpqrcv_connect`,
//! libpqwalreceiver.c 15.18). So it is ended from here, and the startup process starts another one.

use std::time::{Duration, Instant};

use quorum::succession::ServerReport;

use crate::pg::xlog::standby::{self, Receiver};
use crate::settings;
use crate::shared::SharedState;

/// How long the walreceiver may take to connect.
const CONNECT_PATIENCE: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub struct Upstream {
    /// The number of the latest epoch whose writer is known.
    epoch: u64,
    /// The walreceiver's state, and since when it has been seen.
    receiver: (Receiver, Instant),
}

impl Upstream {
    pub fn new(epoch: u64) -> Upstream {
        Upstream {
            epoch,
            receiver: (Receiver::Absent, Instant::now()),
        }
    }

    /// Checks the walreceiver. `writer` must have been published in shared memory.
    pub fn look(&mut self, state: &SharedState, writer: Option<&ServerReport>) {
        let (receiver, source) = (standby::receiver(), &state.log_source);
        if receiver != self.receiver.0 {
            self.receiver = (receiver, Instant::now());
        }
        // The nodes of a promoted volume provide the rest of the log until there is a writer.
        let wants_nodes = state.succession.is_follower()
            || settings::follows_only_nodes()
            || source.wants_nodes() && writer.is_none();
        let has_changed = wants_nodes != source.wants_nodes();
        source.set_wants_nodes(wants_nodes);
        let has_new_writer = writer.is_some_and(|writer| writer.epoch > self.epoch);
        self.epoch = self.epoch.max(writer.map_or(0, |writer| writer.epoch));
        let is_wrong = match receiver {
            Receiver::Connected { pid } => source.is_node_receiver(pid) != wants_nodes,
            Receiver::Absent | Receiver::Connecting { .. } => has_changed,
        };
        if is_wrong || has_new_writer && !wants_nodes {
            state.succession.set_connection_attempts(0);
            standby::end_receiver();
        }
        if writer.is_none() && !wants_nodes {
            return;
        }
        let has_lasted = self.receiver.1.elapsed() >= CONNECT_PATIENCE;
        match receiver {
            // The first attempt does not wait for `wal_retrieve_retry_interval`.
            Receiver::Absent if state.succession.connection_attempts() == 0 => {
                standby::wake_startup_process()
            }
            Receiver::Connecting { .. } if has_lasted => standby::end_receiver(),
            Receiver::Connected { .. } if has_lasted => state.succession.set_connection_attempts(0),
            _ => {}
        }
    }
}
