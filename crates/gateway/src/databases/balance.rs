//! Spreads readers over replicas, by this gateway's own connections.

use std::collections::HashMap;

use super::Server;
use crate::limits::{Count, Slot};

#[derive(Default)]
pub struct Balance {
    connections: HashMap<String, Count>,
    /// Rotates the choice among equals.
    turn: usize,
}

impl Balance {
    /// Removes the replica with the fewest connections from `untried`, and counts one more for it.
    pub fn take(&mut self, untried: &mut Vec<Server>) -> Option<(Server, Slot)> {
        self.connections.retain(|_, count| count.get() > 0);
        let first = self.turn.checked_rem(untried.len())?;
        self.turn += 1;
        let load = |index: &usize| self.connections.get(&untried[*index].address).map(Count::get);
        let server = untried.remove((first..untried.len()).chain(0..first).min_by_key(load)?);
        let slot = self.connections.entry(server.address.clone()).or_default().add();
        Some((server, slot))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_replica_catches_up_and_equals_take_turns() {
        let mut balance = Balance::default();
        let mut take = |count: u16| {
            balance
                .take(&mut (1..=count).map(|port| Server::new("a", port, None)).collect())
                .unwrap()
        };
        let open = [1, 1, 2, 2].map(&mut take);
        assert_eq!(open.each_ref().map(|(server, _)| server.port), [1, 1, 2, 2]);
        assert_eq!([2; 4].map(|count| take(count).0.port), [1, 2, 1, 2]);
    }
}
