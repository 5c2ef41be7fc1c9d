//! Holds a client until a server of its database has accepted it.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use api::{DatabaseName, READER_SUFFIX};
use tokio::time::{sleep, timeout};

use super::backend::{Backend, Failure, Login};
use super::frontend::Origin;
use super::{Gateway, Purpose};
use crate::databases::{Database, Server, View, Visit};
use crate::limits::{Slot, is_fair_share};
use crate::protocol::{Refusal, Startup, sqlstate};
use crate::routes::{Destination, Request};

/// The bounds of the pause between two rounds of attempts. Any change of the view ends it.
const FIRST_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(500);
/// How long to delay a reader for a current list of replicas, and a follower's writer for its current role.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for a replica before trying the next server.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a server that is no longer listed.
const UNLISTED_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a [`Failure::Mismatch`] must last to be reported. An outdated address leaves the view sooner.
const MISMATCH_TIMEOUT: Duration = Duration::from_secs(3);

/// A server that has accepted a client.
pub struct Placement {
    pub backend: Backend,
    pub server: Server,
    /// Counts the connection for the choice among replicas. `None` for the writer.
    pub replica_slot: Option<Slot>,
}

fn request(origin: &Origin, startup: &Startup) -> Result<Request, Refusal> {
    let user = startup.get("user").filter(|user| !user.is_empty());
    let user = user.ok_or_else(|| {
        Refusal::new(
            sqlstate::INVALID_AUTHORIZATION,
            "the startup packet names no user",
        )
    })?;
    Ok(Request {
        address: origin.client.ip(),
        server_name: origin.server_name.clone(),
        user: user.to_vec(),
    })
}

/// Finds a new client's database.
pub async fn resolve(gateway: &Gateway, origin: &Origin, startup: &Startup) -> Result<Destination, Refusal> {
    let destination = gateway.routes.resolve(&request(origin, startup)?).await?;
    if startup.get("application_name") == Some(b"pg_isready") {
        // It takes any error but 57P03 for "accepting connections" (`internal_ping`, fe-connect.c 15.20).
        return Err(Refusal::new(
            sqlstate::SUCCESSFUL_COMPLETION,
            "the gateway answers pg_isready itself",
        ));
    }
    Ok(destination)
}

/// Fails if a database with this many clients leaves too few connections to the others.
pub fn check_share(gateway: &Gateway, name: &DatabaseName, clients: usize) -> Result<(), Refusal> {
    let free = gateway
        .limits
        .max_connections
        .saturating_sub(gateway.connections.get());
    if !is_fair_share(clients, free) && gateway.routes.table().is_some_and(|it| it.has_several()) {
        let message = format!("database \"{name}\" has its share of the gateway's connections");
        return Err(Refusal::new(sqlstate::TOO_MANY_CONNECTIONS, message)
            .with_hint("Close some, or raise the gateway's --max-connections."));
    }
    Ok(())
}

pub async fn place(
    gateway: &Gateway,
    origin: &Origin,
    startup: &Startup,
    purpose: &Purpose,
) -> Result<(Placement, Visit), Refusal> {
    let request = request(origin, startup)?;
    let destination = gateway.routes.resolve(&request).await?;
    let (visit, name) = (gateway.databases.visit(&destination), &destination.route.name);
    if let Purpose::Session = purpose {
        check_share(
            gateway,
            name,
            visit.database.clients() + gateway.poolers.clients_of(name),
        )?;
    }
    let mut hold = Hold {
        gateway,
        purpose,
        client: request.address,
        began: Instant::now(),
        visit,
        slot: None,
        last_failure: None,
        mismatch_since: None,
    };
    match timeout(
        gateway.limits.hold_timeout,
        hold.run(origin, startup, &request, destination),
    )
    .await
    {
        Ok(placement) => Ok((placement?, hold.visit)),
        Err(_) => Err(hold.unavailable("no writer has become ready in time")),
    }
}

struct Hold<'a> {
    gateway: &'a Gateway,
    purpose: &'a Purpose,
    client: IpAddr,
    began: Instant,
    visit: Visit,
    /// Among the database's held clients, after the first round.
    slot: Option<Slot>,
    /// Of the writer, in the current round.
    last_failure: Option<String>,
    mismatch_since: Option<Instant>,
}

impl Hold<'_> {
    async fn run(
        &mut self,
        origin: &Origin,
        startup: &Startup,
        request: &Request,
        mut destination: Destination,
    ) -> Result<Placement, Refusal> {
        self.prepare(&destination).await;
        let mut pause = FIRST_PAUSE;
        loop {
            let mut views = self.visit.database.view.subscribe();
            let mut view = views.borrow_and_update().clone();
            let region = self
                .gateway
                .routes
                .table()
                .and_then(|table| table.source.own_region);
            if let Some(region) = region.filter(|_| destination.route.is_managed) {
                view.keep_near(region);
            }
            let login = Login::new(self.gateway, origin, startup.clone(), &destination, self.purpose)?;
            self.refuse_writer_of_follower(&destination).await?;
            if let Some(placement) = self.try_servers(&login, view).await? {
                return Ok(placement);
            }
            // This region may be cut off. With this error, a driver that knows the other gateways tries the next.
            if region.is_some() && self.visit.database.view.borrow().lookup_problem.is_some() {
                self.visit.database.looked_up_since(self.began).await;
                if self.visit.database.view.borrow().lookup_problem.is_some() {
                    return Err(self.unavailable("too few storage nodes answer"));
                }
            }
            self.request_writer(&destination).await?;
            drop(timeout(pause, views.changed()).await);
            pause = (2 * pause).min(MAX_PAUSE);
            // The database may have been stopped, deleted or created again.
            destination = self.gateway.routes.resolve(request).await?;
            if destination.route.volume != self.visit.database.volume {
                (self.visit, self.slot) = (self.gateway.databases.visit(&destination), None);
            }
        }
    }

    /// Lets a reader learn of replicas before it settles for the writer. A wake runs meanwhile.
    async fn prepare(&self, destination: &Destination) {
        let database = &self.visit.database;
        if destination.is_reader && database.is_stale() {
            if destination.route.is_managed && !destination.is_ignored() {
                database.request_wake(self.client);
            }
            let _ = timeout(LOOKUP_TIMEOUT, database.looked_up_since(self.began)).await;
        }
    }

    /// A follower gets no writer by waiting. With this error, a driver that knows both regions' gateways tries the other one.
    async fn refuse_writer_of_follower(&self, destination: &Destination) -> Result<(), Refusal> {
        let database = &self.visit.database;
        if destination.is_reader || database.view.borrow().settled_source(Instant::now()).is_none() {
            return Ok(());
        }
        // It may just have been promoted.
        let _ = timeout(LOOKUP_TIMEOUT, database.looked_up_since(self.began)).await;
        let (view, name) = (database.view.borrow(), &database.name);
        let Some(source) = view.settled_source(Instant::now()) else {
            return Ok(());
        };
        let writer = view.source_writer.as_ref();
        let writer = writer.map_or_else(String::new, |address| format!("; the writer is at {address}"));
        let message = format!(
            "database \"{name}\" follows volume {source} in another region, and has only readers here{writer}"
        );
        Err(
            Refusal::new(sqlstate::CANNOT_CONNECT_NOW, message).with_hint(format!(
                "Connect to the gateway of the primary's region, or to \"{name}{READER_SUFFIX}\"."
            )),
        )
    }

    async fn try_servers(&mut self, login: &Login<'_>, mut view: View) -> Result<Option<Placement>, Refusal> {
        let database = &self.visit.database;
        let mut next_replica = || database.balance.lock().take(&mut view.replicas);
        while login.destination.is_reader
            && let Some((server, slot)) = next_replica()
        {
            if let Ok(Ok(backend)) = timeout(REPLICA_TIMEOUT, attempt(database, login, &server)).await {
                return Ok(Some(Placement {
                    backend,
                    server,
                    replica_slot: Some(slot),
                }));
            }
        }
        let mismatch_since = self.mismatch_since.take().unwrap_or_else(Instant::now);
        let previous_failure = self.last_failure.take();
        for server in view.writers() {
            let describe =
                |reason: &str| format!("could not connect to the writer at {}: {reason}", server.address);
            self.last_failure = previous_failure
                .clone()
                .or_else(|| Some(describe("it does not answer")));
            let reason = match attempt(database, login, &server).await {
                Ok(backend) => {
                    return Ok(Some(Placement {
                        backend,
                        server,
                        replica_slot: None,
                    }));
                }
                Err(Failure::Refused(refusal)) => return Err(refusal),
                Err(Failure::Unavailable(reason)) => reason,
                Err(Failure::Mismatch(reason)) if view.lookup_problem.is_some() || database.is_stale() => {
                    reason
                }
                Err(Failure::Mismatch(reason)) if mismatch_since.elapsed() < MISMATCH_TIMEOUT => {
                    self.mismatch_since = Some(mismatch_since);
                    reason
                }
                Err(Failure::Mismatch(reason)) => {
                    let hint = "See the server's log. \"quorumctl database adopt --gateway-key-file\" writes the key.";
                    return Err(
                        Refusal::new(sqlstate::CONNECTION_REJECTED, describe(&reason)).with_hint(hint)
                    );
                }
            };
            self.last_failure = Some(describe(&reason));
        }
        Ok(None)
    }

    /// Asks the nodes and the supervisor side by side. Fails if the client may not wait.
    async fn request_writer(&mut self, destination: &Destination) -> Result<(), Refusal> {
        let database = &self.visit.database;
        if self.slot.is_none() {
            self.slot = Some(
                database
                    .held
                    .add_within(self.gateway.limits.max_held)
                    .ok_or_else(|| {
                        let message =
                            format!("too many clients are waiting for database \"{}\"", database.name);
                        Refusal::new(sqlstate::TOO_MANY_CONNECTIONS, message)
                            .with_hint("Try again, or raise the gateway's --max-held.")
                    })?,
            );
            database.request_lookup();
        }
        if destination.is_ignored() {
            database.looked_up_since(self.began).await;
            if database.view.borrow().writers().is_empty() {
                self.last_failure = None;
                return Err(self.unavailable("it is not awake, and this role does not wake it"));
            }
        } else if destination.route.is_managed
            && (destination.is_reader || database.view.borrow().source.is_none())
        {
            database.request_wake(self.client);
        }
        Ok(())
    }

    /// Returns a refusal with all known reasons, or else with `otherwise`.
    fn unavailable(&self, otherwise: &str) -> Refusal {
        let Database { name, view, .. } = &*self.visit.database;
        let view = view.borrow();
        let reasons = [&view.wake_problem, &self.last_failure, &view.lookup_problem];
        let reasons = Vec::from_iter(reasons.into_iter().filter_map(Option::as_deref)).join("; ");
        let reasons = if reasons.is_empty() { otherwise } else { &reasons };
        Refusal::new(
            sqlstate::CANNOT_CONNECT_NOW,
            format!("database \"{name}\" is not available: {reasons}"),
        )
        .with_hint(format!("See \"quorumctl database show {name}\"."))
    }
}

/// The kernel of a frozen server still accepts connections. Only the nodes can tell it from a busy one.
async fn attempt(database: &Database, login: &Login<'_>, server: &Server) -> Result<Backend, Failure> {
    let unlisted = async {
        sleep(UNLISTED_TIMEOUT).await;
        database
            .wait_for(|view| !view.has(server) || view.supersedes(server))
            .await;
    };
    tokio::select! {
        outcome = login.attempt(&server.address) => outcome,
        () = unlisted => Err(Failure::Unavailable("it does not answer".to_owned())),
    }
}
