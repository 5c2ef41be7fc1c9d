//! Asks the supervisor for a writer, with one request at a time for all clients of a database.

use std::time::{Duration, Instant};

use api::{ClientError, ProblemKind, Woken};
use futures::FutureExt;
use tokio::time::{sleep, timeout};

use super::{Database, Server};
use crate::routes::Routes;

/// How long to wait for an answer, which the supervisor gives within ten seconds.
const WAKE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long to pause after a wake, and after a failed one.
const MIN_PAUSE: Duration = Duration::from_millis(50);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Runs forever.
pub async fn on_demand(database: &Database, supervisor: &api::Client, routes: &Routes) {
    loop {
        database.wake_demand.notified().await;
        if database.users.get() == 0 {
            continue;
        }
        let outcome = wake(database, supervisor, routes).await;
        let pause = if outcome.is_ok() { MIN_PAUSE } else { RETRY_PAUSE };
        // This also answers the demands that have come meanwhile.
        database.wake_demand.notified().now_or_never();
        database.view.send_modify(|view| {
            (view.woken, view.wake_problem) = match outcome {
                Ok(writer) => (Some((writer, Instant::now())), None),
                Err(problem) => (None, Some(problem)),
            };
        });
        sleep(pause).await;
    }
}

async fn wake(database: &Database, supervisor: &api::Client, routes: &Routes) -> Result<Server, String> {
    let client = database.waker.lock().map(|client| format!("?client={client}"));
    let path = format!(
        "/v1/gateway/wake/{}{}",
        database.volume,
        client.unwrap_or_default()
    );
    match timeout(WAKE_TIMEOUT, supervisor.call(api::Method::POST, &path)).await {
        Ok(Ok(Woken { host, port })) => Ok(Server::new(&host, port, None)),
        Ok(Err(ClientError::Refused(problem))) => {
            if matches!(problem.kind, ProblemKind::NotFound | ProblemKind::Conflict) {
                routes.refresh().await;
            }
            Err(problem.message)
        }
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("the supervisor does not answer".to_owned()),
    }
}
