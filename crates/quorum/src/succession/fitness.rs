//! Whether a replica is fit to become the writer. Each replica assesses itself, so all tools show the same reasons.

use std::net::IpAddr;

use serde::Serialize;

use super::{STANDBY_LIMITS, ServerDetails, ServerReport, ServerSetup};

/// Whether a host can be reached only from its own machine.
pub fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Reach {
    UnixSocket,
    Loopback,
    Network,
}

impl ServerReport {
    /// Whether this replica's takeover would succeed and strand nobody. `None` if that is not known.
    pub fn is_fit(&self) -> Option<bool> {
        let details = self.details.as_ref()?;
        match details.obstacles.is_empty() {
            true => details.is_compared.then_some(true),
            false => Some(false),
        }
    }

    /// Whether this is a fit replica that takes over without an order.
    pub fn is_fit_successor(&self) -> bool {
        self.is_replica() && self.priority > 0 && self.is_fit() == Some(true)
    }

    pub fn obstacles(&self) -> &[String] {
        self.details.as_ref().map_or(&[], |details| &details.obstacles)
    }

    pub fn warnings(&self) -> &[String] {
        self.details.as_ref().map_or(&[], |details| &details.warnings)
    }

    /// Whether some who reach the writer could not reach this replica.
    pub fn is_less_reachable_than(&self, writer: &ServerReport) -> bool {
        self.reach() < writer.reach()
    }

    /// Whether neither server has been prepared for a failover. A stop of the writer is then no reason for one, after which the
    /// writer could not start.
    pub fn would_lock_out(&self, writer: &ServerReport) -> bool {
        self.reach() < Reach::Network && writer.setup().is_some_and(|setup| !setup.can_follow)
    }

    /// The replica with the highest rank has the first turn. An unfit one comes last, because it may be better than no writer.
    pub fn rank(&self) -> impl Ord + use<> {
        (
            self.priority > 0,
            self.obstacles().is_empty(),
            self.priority,
            self.read_point,
            self.compute,
        )
    }

    fn setup(&self) -> Option<ServerSetup> {
        self.details.as_ref().map(|details| details.setup)
    }

    fn reach(&self) -> Reach {
        match &self.host {
            None => Reach::UnixSocket,
            Some(host) if is_loopback(host) => Reach::Loopback,
            Some(_) => Reach::Network,
        }
    }
}

impl ServerDetails {
    /// Adds what follows for `replica` from the last writer, which may have died, and from the running servers.
    pub fn compare(
        &mut self,
        replica: &ServerReport,
        writer: Option<&ServerReport>,
        running: &[ServerReport],
    ) {
        let others = || running.iter().filter(|server| server.compute != replica.compute);
        if writer.is_some_and(|writer| replica.is_less_reachable_than(writer)) {
            self.obstacles.push(
                "it cannot be reached from everywhere that the writer can: set listen_addresses".to_owned(),
            );
        }
        if let Some(setup) = writer.and_then(ServerReport::setup) {
            self.is_compared = others().all(|server| server.details.is_some());
            self.compare_with_writer(setup);
        }
        for (index, (name, own)) in STANDBY_LIMITS.iter().zip(self.setup.limits).enumerate() {
            let is_stranded = |server: &&ServerReport| {
                server
                    .setup()
                    .is_some_and(|setup| setup.can_follow && setup.limits[index] < own)
            };
            let stranded: Vec<&str> = others().filter(is_stranded).map(|server| &*server.name).collect();
            if !stranded.is_empty() {
                self.obstacles.push(format!(
                    "{name} is {own}, and servers with less could not follow it: raise the setting on {}",
                    stranded.join(", ")
                ));
            }
        }
    }

    fn compare_with_writer(&mut self, writer: ServerSetup) {
        let own = self.setup;
        if writer.has_logical_wal && !own.has_logical_wal {
            match writer.logical_slots {
                0 => self
                    .warnings
                    .push("wal_level is lower than the writer's: set it to logical".to_owned()),
                _ => self
                    .obstacles
                    .push("the volume has logical replication slots: set wal_level to logical".to_owned()),
            }
        }
        if own.max_replication_slots < writer.slots {
            self.obstacles.push(format!(
                "the volume's replication slots do not fit: set max_replication_slots to {} or more",
                writer.slots
            ));
        }
        for ((name, own), needed) in STANDBY_LIMITS.iter().zip(own.limits).zip(writer.limits) {
            if own < needed {
                self.obstacles
                    .push(format!("{name} is lower than the writer's: set it to {needed}"));
            }
        }
        if own.is_read_only && !writer.is_read_only {
            self.obstacles
                .push("clients could not write: turn default_transaction_read_only off".to_owned());
        }
        if writer.has_ssl && !own.has_ssl {
            self.obstacles
                .push("clients that use TLS could not connect: set ssl and its files".to_owned());
        }
        if !writer.can_follow {
            self.warnings.push(
                "the writer would stop instead of becoming a replica: set primary_conninfo on it".to_owned(),
            );
        }
    }
}

/// The answer to whether a volume would get a new writer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Readiness {
    /// Whether there is a fit successor. `None` if that is not known.
    pub fit: Option<bool>,
    /// The names of the fit successors, in the order of their turns.
    pub successors: Vec<String>,
    /// The reasons why the other replicas are not among them, with remedies.
    pub reasons: Vec<String>,
    pub warnings: Vec<String>,
}

impl Readiness {
    /// Assesses the loss of the writer, given all running servers.
    pub fn of(servers: &[ServerReport]) -> Readiness {
        let mut replicas: Vec<_> = servers.iter().filter(|server| server.is_replica()).collect();
        replicas.sort_by_key(|replica| std::cmp::Reverse(replica.rank()));
        Readiness::assess(&replicas, |replica| replica.priority > 0)
    }

    /// Assesses an order for this replica, for which its priority does not matter.
    pub fn of_order(replica: &ServerReport) -> Readiness {
        Readiness::assess(&[replica], |_| true)
    }

    fn assess(replicas: &[&ServerReport], would_try: impl Fn(&ServerReport) -> bool) -> Readiness {
        let (mut successors, mut reasons, mut warnings) = (Vec::new(), Vec::new(), Vec::new());
        let mut is_known = true;
        for replica in replicas {
            let about = |text: &str| format!("{}: {text}", replica.name);
            warnings.extend(replica.warnings().iter().map(|text| about(text)));
            match replica.is_fit() {
                Some(false) => reasons.extend(replica.obstacles().iter().map(|text| about(text))),
                _ if !would_try(replica) => reasons.push(about(
                    "its priority is 0, so it takes over only by an order: see pg_quorum.failover_priority",
                )),
                Some(true) => successors.push(replica.name.clone()),
                None => {
                    is_known = false;
                    reasons.push(about("it cannot be checked until it has seen a writer, and all servers and nodes have pg_quorum 0.2.0 or later"));
                }
            }
        }
        if replicas.is_empty() {
            reasons.push("no replica is running: add one with quorumctl replica create".to_owned());
        }
        let is_fit = !successors.is_empty();
        Readiness {
            fit: (is_fit || is_known).then_some(is_fit),
            successors,
            reasons,
            warnings,
        }
    }
}

#[cfg(test)]
mod tests {
    use types::ComputeId;

    use super::*;
    use crate::Monotonic;
    use crate::succession::{Registry, ServerState};

    fn server(state: ServerState, host: &str) -> ServerReport {
        ServerReport {
            host: Some(host.to_owned()),
            priority: 1,
            details: Some(ServerDetails::default()),
            ..ServerReport::new(ComputeId::random(), state)
        }
    }

    fn replica_of(writer: &ServerReport, host: &str) -> ServerReport {
        let (mut replica, mut details) = (server(ServerState::Streaming, host), ServerDetails::default());
        details.compare(&replica, Some(writer), &[]);
        replica.details = Some(details);
        replica
    }

    #[test]
    fn loopback_is_enough_only_if_it_is_for_the_writer() {
        let fit = |writer, host| Readiness::of(&[replica_of(&server(ServerState::Writer, writer), host)]).fit;
        assert_eq!(fit("db1", "localhost"), Some(false));
        assert_eq!(fit("::1", "localhost"), Some(true));
        assert_eq!(fit("db1", "db2"), Some(true));
    }

    #[test]
    fn a_writer_with_tls_needs_a_successor_with_tls() {
        let mut writer = server(ServerState::Writer, "db1");
        writer.details.as_mut().unwrap().setup.has_ssl = true;
        assert!(replica_of(&writer, "db2").obstacles()[0].contains("ssl"));
    }

    #[test]
    fn beside_an_earlier_release_fitness_is_unknown() {
        let writer = ServerReport {
            details: None,
            ..server(ServerState::Writer, "db1")
        };
        assert_eq!(Readiness::of(&[replica_of(&writer, "db2")]).fit, None);
        assert_eq!(Readiness::of(&[writer]).fit, Some(false));
    }

    #[test]
    fn a_replica_that_may_only_read_is_listed_as_unfit() {
        let (mut registry, now) = (Registry::default(), Monotonic::default());
        registry.list(replica_of(&server(ServerState::Writer, "db1"), "db2"), false, now);
        let readiness = Readiness::of_order(&registry.listings(now)[0].report);
        assert_eq!(readiness.fit, Some(false));
        assert!(readiness.reasons[0].contains("token"));
    }
}
