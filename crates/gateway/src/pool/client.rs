//! A pooled client's connection: its login, and then its bytes to and from PgBouncer.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use proxy_header::{Obstacle, ProbeAnswer};
use tokio::time::timeout;

use super::pooler::{Identity, Pool, Pooler};
use super::probe::Denial;
use super::server;
use crate::protocol::authentication::{self, SASL, SASL_CONTINUE, SASL_FINAL};
use crate::protocol::{NamedStatementScanner, Refusal, Startup, sqlstate};
use crate::routes::Destination;
use crate::scram::{self, Challenge, Keys, MECHANISM, Verifier};
use crate::session::ending::Ending;
use crate::session::frontend::Origin;
use crate::session::relay::relay;
use crate::session::stream::{self, Stream};
use crate::session::{Gateway, close, departure, hold, refuse};

/// The default of PostgreSQL's `authentication_timeout`.
const AUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(60);
/// How much longer to wait for a probe than that waits for a server, so that its reason is reported.
const PROBE_MARGIN: Duration = Duration::from_secs(1);
/// `ReadyForQuery` without its last byte.
const READY: [u8; 5] = *b"Z\0\0\0\x05";

enum Failure {
    Denied(Denial),
    Io(io::Error),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure::Io(error)
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Failure {
        Failure::Denied(Denial::Own(refusal))
    }
}

pub async fn serve_client(
    gateway: &Arc<Gateway>,
    mut client: Stream,
    origin: Origin,
    startup: Startup,
    destination: Destination,
) -> io::Result<()> {
    let (pooler, _slot) = gateway.poolers.enter(&destination.route.name);
    match Box::pin(log_in(
        gateway,
        &pooler,
        &mut client,
        &origin,
        startup,
        destination,
    ))
    .await
    {
        Ok((pool, pgbouncer)) => converse(gateway, &pooler, &pool, client, pgbouncer).await,
        Err(Failure::Denied(Denial::Own(refusal))) => refuse(gateway, client, &origin, &refusal).await,
        Err(Failure::Denied(Denial::Server(error))) => close(client, &error).await,
        Err(Failure::Io(error)) => Err(error),
    }
}

/// Ends before `AuthenticationOk`, which comes from PgBouncer.
async fn log_in(
    gateway: &Arc<Gateway>,
    pooler: &Arc<Pooler>,
    client: &mut Stream,
    origin: &Origin,
    mut startup: Startup,
    destination: Destination,
) -> Result<(Arc<Pool>, Stream), Failure> {
    let name = &pooler.name;
    hold::check_share(
        gateway,
        name,
        pooler.clients.get() + gateway.databases.clients_of(&destination),
    )?;
    if startup.get("replication").is_some() {
        let refusal = Refusal::new(
            sqlstate::FEATURE_NOT_SUPPORTED,
            "replication does not work through a pool",
        );
        return Err(refusal.with_hint("Use the URI without ~pool.").into());
    }
    let user = startup.get("user").unwrap_or_default();
    let database = startup.get("database").filter(|it| !it.is_empty() && *it != user);
    let question = Startup::new(user, database.unwrap_or(&destination.role));
    let probe = timeout(
        gateway.limits.hold_timeout + PROBE_MARGIN,
        pooler.probes.ask(gateway, origin, &question),
    );
    let answer = tokio::select! {
        answer = probe => answer.map_err(|_| {
            Refusal::new(sqlstate::CANNOT_CONNECT_NOW, format!("database \"{name}\" has not answered in time"))
        })?,
        error = departure(client) => return Err(error.into()),
    };
    let answer = answer.map_err(Failure::Denied)?;
    stream::send(client, &startup.negotiate_down()).await?;
    let keys = timeout(
        AUTHENTICATION_TIMEOUT,
        authenticate(client, &answer, &destination),
    )
    .await;
    let keys = keys.map_err(io::Error::from)??;
    if let Some(obstacle) = answer.obstacle {
        let database = question.get("database").unwrap_or_default();
        return Err(explain(obstacle, &destination.role, database).into());
    }

    let unavailable = |error: anyhow::Error| {
        Refusal::new(
            sqlstate::CONNECTION_REJECTED,
            format!("the gateway cannot pool: {error:#}"),
        )
    };
    let pgbouncer = server::start(gateway, pooler, answer.max_connections).await;
    let pgbouncer = pgbouncer.map_err(unavailable)?;
    // Without one, PgBouncer would leave that of the connection's last client.
    let application = startup.get("application_name").filter(|name| !name.is_empty());
    let application = application.unwrap_or(b"[pool]").to_vec();
    startup.remove("application_name");
    let identity = Identity {
        startup,
        keys,
        is_reader: destination.is_reader,
        is_encrypted: origin.certificate.is_some(),
        server_version: answer.server_version,
    };
    let pool = pooler.join(identity, origin.clone());
    let mut startup = Startup::new(b"pool", pool.alias.as_bytes());
    startup.set("application_name", &application);
    let connected = pgbouncer.connect(startup).await;
    Ok((pool, connected.map_err(|error| unavailable(error.into()))?))
}

async fn authenticate(
    client: &mut Stream,
    answer: &ProbeAnswer,
    destination: &Destination,
) -> Result<Keys, Failure> {
    let Destination { route, role, .. } = destination;
    let verifier = Verifier::parse(&answer.verifier);
    let verifier = verifier.unwrap_or_else(|| Verifier::mock(route.key.derive("salt", role).as_ref()));
    let invalid = || {
        Refusal::new(
            sqlstate::PROTOCOL_VIOLATION,
            "invalid message: expected SCRAM-SHA-256 without channel binding",
        )
    };
    let mut ask = async |code, text: &[u8]| {
        stream::send(client, &authentication::message(code, text)).await?;
        match stream::receive(client).await? {
            (b'p', body) => Ok(body),
            _ => Err(Failure::from(invalid())),
        }
    };
    let first = ask(SASL, &[MECHANISM, &[0, 0]].concat()).await?;
    let Some([0, _, _, _, _, first @ ..]) = first.strip_prefix(MECHANISM) else {
        return Err(invalid().into());
    };
    let challenge =
        Challenge::new(verifier, &String::from_utf8_lossy(first), &scram::nonce()).ok_or_else(invalid)?;
    let last = ask(SASL_CONTINUE, challenge.message.as_bytes()).await?;
    let (keys, last) = challenge.verify(&String::from_utf8_lossy(&last)).ok_or_else(|| {
        let message = format!(
            "password authentication failed for user \"{}\"",
            String::from_utf8_lossy(role)
        );
        Refusal::new(sqlstate::INVALID_PASSWORD, message)
    })?;
    stream::send(client, &authentication::message(SASL_FINAL, last.as_bytes())).await?;
    Ok(keys)
}

/// Returns the error that the server has for this case.
fn explain(obstacle: Obstacle, role: &[u8], database: &[u8]) -> Refusal {
    let [role, database] = [role, database].map(String::from_utf8_lossy);
    match obstacle {
        Obstacle::NoLogin => Refusal::new(
            sqlstate::INVALID_AUTHORIZATION,
            format!("role \"{role}\" is not permitted to log in"),
        ),
        Obstacle::NoDatabase => Refusal::new(
            sqlstate::UNKNOWN_DATABASE,
            format!("database \"{database}\" does not exist"),
        ),
        Obstacle::ClosedDatabase => Refusal::new(
            sqlstate::WRONG_STATE,
            format!("database \"{database}\" is not currently accepting connections"),
        ),
        Obstacle::NoPrivilege => Refusal::new(
            sqlstate::INSUFFICIENT_PRIVILEGE,
            format!("permission denied for database \"{database}\""),
        ),
    }
}

/// An older PgBouncer would let a client run another's statement of the same name, so the first such name ends the session.
async fn converse(
    gateway: &Gateway,
    pooler: &Pooler,
    pool: &Pool,
    mut client: Stream,
    mut pgbouncer: Stream,
) -> io::Result<()> {
    let process = pooler.pgbouncer.get().expect("the client is connected to it");
    let mut note_key = gateway.cancel_keys.watch(process.address());
    let (mut scanner, mut has_named_statement) = (NamedStatementScanner::default(), false);
    let ending = Ending::new(gateway);
    let admit = |bytes: &[u8]| {
        has_named_statement = !process.has_prepared_statements && scanner.finds(bytes);
        !has_named_statement && ending.admit()
    };
    let mut is_between_messages = true;
    let observe = |bytes: &[u8]| {
        note_key(bytes);
        ending.observe(bytes);
        is_between_messages = bytes.split_last().is_some_and(|(_, rest)| rest.ends_with(&READY));
    };
    let mut end = pool.end.subscribe();
    let mut error = tokio::select! {
        biased;
        () = relay(&mut client, &mut pgbouncer, admit, observe) => ending.error(),
        error = end.wait_for(Option::is_some) => error.ok().and_then(|error| error.clone()),
    };
    drop(pgbouncer);
    if has_named_statement {
        let message = "a prepared statement with a name needs PgBouncer 1.21 or later, and the gateway has an earlier one";
        let refusal = Refusal::new(sqlstate::FEATURE_NOT_SUPPORTED, message)
            .with_hint("Turn them off in the driver, or use the URI without ~pool.");
        gateway.counters.count_refusal(&refusal);
        error = Some(refusal.encode());
    }
    close(client, &error.filter(|_| is_between_messages).unwrap_or_default()).await
}
