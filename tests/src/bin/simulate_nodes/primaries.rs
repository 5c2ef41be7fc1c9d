//! The invariant between two volumes: their servers take turns. A server's *turn* is the number of promotions in its lineage.

use std::collections::BTreeMap;

use client::Attachment;
use types::{HistoryEntry, Lsn};

use crate::ledger::fail;

const CHECKER: &str = "one primary";

#[derive(Default)]
pub struct Primaries {
    /// The longest lineage under which a server was admitted.
    lineage: Vec<HistoryEntry>,
    /// How much of the log the servers of each turn have taken for durable.
    durable: BTreeMap<usize, Lsn>,
    /// Whether a server was admitted after a promotion with loss. Both volumes may then be primaries.
    pub has_forked: bool,
}

fn lineage_of(server: &Attachment) -> Vec<HistoryEntry> {
    let lineage = server.membership.lineage(server.volume);
    lineage.history().entries().to_vec()
}

impl Primaries {
    /// Returns the latest turn in which a server was admitted.
    pub fn promotions(&self) -> usize {
        self.lineage.len().saturating_sub(1)
    }

    /// Checks that a volume may admit a server that has asked for it after `promotions`.
    pub fn admit(&mut self, server: &Attachment, promotions: usize) {
        let (epoch, lineage) = (server.epoch, lineage_of(server));
        let is_own = lineage
            .last()
            .is_some_and(|last| last.epoch.writer == server.volume.0);
        if server.membership.source().is_some() || !is_own {
            fail(
                CHECKER,
                format!("a follower has admitted the server of epoch {epoch}"),
            );
        }
        let replication = server.membership.replication.as_ref();
        self.has_forked |= replication.is_some_and(|replication| replication.forced_at.is_some());
        if self.has_forked {
            return;
        }
        let differs = lineage.iter().zip(&self.lineage).any(|(own, other)| own != other);
        if differs || lineage.len() <= promotions {
            let longest = &self.lineage;
            fail(
                CHECKER,
                format!(
                    "the server of epoch {epoch} is admitted under {lineage:?}, after one under {longest:?}"
                ),
            );
        }
        if lineage.len() > self.lineage.len() {
            self.lineage = lineage;
        }
        self.note_durable(server, server.start_lsn());
    }

    /// Checks that no server acknowledges anything after the start of the next turn, whichever has acted first.
    pub fn note_durable(&mut self, server: &Attachment, end: Lsn) {
        if self.has_forked {
            return;
        }
        let durable = self.durable.entry(lineage_of(server).len() - 1).or_default();
        *durable = end.max(*durable);
        for (turn, durable) in &self.durable {
            if let Some(next) = self
                .lineage
                .get(turn + 1)
                .filter(|next| next.start_lsn < *durable)
            {
                fail(
                    CHECKER,
                    format!(
                        "{durable} is durable in turn {turn}, but the next primary starts at {}",
                        next.start_lsn
                    ),
                );
            }
        }
    }
}
