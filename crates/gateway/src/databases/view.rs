//! The gateway's knowledge of one database's servers. No I/O.

use std::net::Ipv6Addr;
use std::time::{Duration, Instant};

use client::RunningServers;
use quorum::succession::{ServerReport, ServerState};
use types::VolumeId;

/// How long the nodes may take to list a new writer in place of its predecessor.
pub const ANNOUNCEMENT_DELAY: Duration = Duration::from_secs(2);
/// How long to hold a follower's clients after the writer of either region has ended, because a switchover may make it the primary.
const SWITCHOVER_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Server {
    /// `host:port`.
    pub address: String,
    pub port: u16,
    /// `None` if only the supervisor has named the server. It may spell the host in another way than the server does.
    pub epoch: Option<u64>,
    /// The number of its region, as the name of a managed compute has it.
    pub region: Option<u32>,
}

impl Server {
    pub fn new(host: &str, port: u16, epoch: Option<u64>) -> Server {
        let address = match host.parse::<Ipv6Addr>() {
            Ok(host) => format!("[{host}]:{port}"),
            Err(_) => format!("{host}:{port}"),
        };
        Server {
            address,
            port,
            epoch,
            region: None,
        }
    }

    fn of(report: &ServerReport) -> Option<Server> {
        Some(Server {
            region: api::slot_of(&report.name).map(|slot| slot / api::REGION_SLOTS),
            ..Server::new(report.host.as_ref()?, report.port, Some(report.epoch))
        })
    }

    /// Compares addresses, not identities: a new compute may have accepted a client at the address of a listed one.
    pub fn is_same(&self, other: &Server) -> bool {
        match self.epoch.and(other.epoch) {
            Some(_) => self.address == other.address,
            None => self.port == other.port,
        }
    }
}

#[derive(Clone, PartialEq, Default, Debug)]
pub struct View {
    /// From the nodes' last answer.
    pub writer: Option<Server>,
    /// The streaming ones, or else the waiting ones of a follower.
    pub replicas: Vec<Server>,
    /// The supervisor's last answer and its time, until the nodes know as much.
    pub woken: Option<(Server, Instant)>,
    pub lookup_problem: Option<String>,
    pub wake_problem: Option<String>,
    /// The volume that the database follows, and the address of the writer there.
    pub source: Option<VolumeId>,
    pub source_writer: Option<String>,
    /// The first lookup that has found no writer in either region, if an earlier one has found one.
    pub writer_lost_at: Option<Instant>,
}

impl View {
    pub fn record(&mut self, running: &RunningServers, asked_at: Instant) {
        let has_writer = |view: &View| view.writer.is_some() || view.source_writer.is_some();
        let had_writer = has_writer(self);
        self.record_lookup(&running.servers, asked_at);
        self.source = running.source;
        if self.source.is_some() && self.replicas.is_empty() {
            // All replicas of a follower wait while the link is cut, and there is no writer to fall back on.
            let waiting = running
                .servers
                .iter()
                .filter(|report| report.state == ServerState::Waiting);
            self.replicas = waiting.filter_map(Server::of).collect();
        }
        let writer = running.source_writer.as_ref();
        self.source_writer = writer.map(|writer| Server::new(&writer.host, writer.port, None).address);
        if has_writer(self) {
            self.writer_lost_at = None;
        } else if had_writer {
            self.writer_lost_at = Some(asked_at);
        }
    }

    /// Returns the source of a follower, unless a switchover may be in progress.
    pub fn settled_source(&self, now: Instant) -> Option<VolumeId> {
        let is_settled = self
            .writer_lost_at
            .is_none_or(|at| now >= at + SWITCHOVER_TIMEOUT);
        self.source.filter(|_| is_settled)
    }

    pub fn record_lookup(&mut self, reports: &[ServerReport], asked_at: Instant) {
        let streams =
            |report: &&ServerReport| report.state == ServerState::Streaming && report.claim.is_none();
        self.replicas = reports.iter().filter(streams).filter_map(Server::of).collect();
        self.writer = reports
            .iter()
            .find(|report| !report.is_replica())
            .and_then(Server::of);
        self.woken.take_if(|(woken, at)| {
            asked_at >= *at + ANNOUNCEMENT_DELAY
                || self
                    .writer
                    .as_ref()
                    .is_some_and(|writer| writer.address == woken.address)
        });
        self.lookup_problem = None;
        if self.writer.is_some() {
            self.wake_problem = None;
        }
    }

    /// Drops the replicas of other regions, if this one has a replica or the writer.
    pub fn keep_near(&mut self, region: u32) {
        let is_near = |server: &Server| server.region == Some(region);
        if self.replicas.iter().chain(&self.writer).any(is_near) {
            self.replicas.retain(is_near);
        }
    }

    /// Returns the servers that may be the writer, in the order in which to try them.
    pub fn writers(&self) -> Vec<Server> {
        let woken = self.woken.iter().map(|(server, _)| server);
        let mut writers = Vec::from_iter(self.writer.iter().chain(woken).cloned());
        writers.dedup_by(|one, other| one.address == other.address);
        writers
    }

    pub fn has(&self, server: &Server) -> bool {
        self.writers()
            .iter()
            .chain(&self.replicas)
            .any(|other| other.is_same(server))
    }

    /// Whether another server writes under a later epoch. If the former writer is a replica by now, it has ended its old sessions
    /// itself, and the present ones are readers.
    pub fn supersedes(&self, server: &Server) -> bool {
        self.writer
            .as_ref()
            .is_some_and(|writer| writer.epoch > server.epoch && !writer.is_same(server))
            && !self
                .replicas
                .iter()
                .any(|replica| replica.address == server.address)
    }
}

#[cfg(test)]
mod tests {
    use types::ComputeId;

    use super::*;

    fn report(state: ServerState, port: u16, epoch: u64) -> ServerReport {
        ServerReport {
            host: Some("::1".into()),
            port,
            epoch,
            ..ServerReport::new(ComputeId::random(), state)
        }
    }

    #[test]
    fn only_a_later_epoch_at_another_address_supersedes_a_writer() {
        let supersedes = |reports: &[ServerReport]| {
            let mut view = View::default();
            view.record_lookup(reports, Instant::now());
            view.supersedes(&Server::new("::1", 1, Some(5)))
        };
        let writer = |port, epoch| report(ServerState::Writer, port, epoch);
        assert!(supersedes(&[writer(2, 6)]));
        assert!(!supersedes(&[]));
        assert!(!supersedes(&[writer(1, 6)]));
        assert!(!supersedes(&[writer(2, 4)]));
        assert!(!supersedes(&[writer(2, 6), report(ServerState::Streaming, 1, 6)]));
    }

    #[test]
    fn a_follower_is_unsettled_only_for_a_while_after_the_end_of_a_writer() {
        let (now, source) = (Instant::now(), Some(VolumeId::random()));
        let follower = RunningServers {
            source,
            ..RunningServers::default()
        };
        let primary = RunningServers {
            servers: vec![report(ServerState::Writer, 1, 1)],
            ..RunningServers::default()
        };
        let mut view = View::default();
        view.record(&follower, now);
        assert_eq!(view.settled_source(now), source);
        view.record(&primary, now);
        assert_eq!(view.settled_source(now), None);
        view.record(&follower, now);
        assert_eq!(view.settled_source(now), None);
        assert_eq!(view.settled_source(now + SWITCHOVER_TIMEOUT), source);
    }

    #[test]
    fn a_woken_writer_outlasts_lookups_that_cannot_know_it() {
        let now = Instant::now();
        let mut view = View {
            woken: Some((Server::new("::1", 1, None), now)),
            ..View::default()
        };
        view.record_lookup(&[], now);
        assert_eq!(view.writers()[0].address, "[::1]:1");
        view.record_lookup(&[], now + ANNOUNCEMENT_DELAY);
        assert_eq!(view.writers(), []);
    }
}
