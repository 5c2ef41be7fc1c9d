//! The supervisor of another region.

use std::collections::BTreeSet;
use std::time::Duration;

use agent::protocol::ALTER_TIMEOUT;
use api::{ClientError, Method, Problem, ProblemKind};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::timeout;
use types::VolumeId;

use super::messages::{Call, PATH, State};

/// How long to wait for a state, which includes connecting, before the region counts as lost.
const STATE_TIMEOUT: Duration = Duration::from_millis(2500);
/// How long to wait for any other answer. The called supervisor has lower limits of its own.
const CALL_TIMEOUT: Duration = ALTER_TIMEOUT.saturating_mul(2);

pub struct Peer {
    pub region: String,
    pub client: api::Client,
    /// Its last answer, or the reason why there is none. Notifies only of a change between the two.
    contact: watch::Sender<Result<State, String>>,
    /// The volumes that may have computes there. Others need no round trip for their reports.
    pub running: Mutex<BTreeSet<VolumeId>>,
}

impl Peer {
    pub fn new(region: String, client: api::Client) -> Peer {
        Peer {
            region,
            client,
            contact: watch::Sender::new(Err("it has not been asked yet".to_owned())),
            running: Mutex::default(),
        }
    }

    /// Looks at its last state.
    pub fn with_state<T>(&self, look: impl FnOnce(&State) -> T) -> Result<T, Problem> {
        match &*self.contact.borrow() {
            Ok(state) => Ok(look(state)),
            Err(reason) => Err(self.silent(reason)),
        }
    }

    pub fn is_up(&self) -> bool {
        self.contact.borrow().is_ok()
    }

    /// Asks for its state. Returns whether it has come or gone, or has computes that were not known.
    pub async fn poll(&self) -> bool {
        let answer = timeout(
            STATE_TIMEOUT,
            self.client.send::<State>(Method::POST, PATH, &Call::State),
        )
        .await;
        let contact = match answer {
            Ok(Ok(state)) if state.region == self.region => Ok(state),
            Ok(Ok(state)) => Err(format!("its address leads to that of {}", state.region)),
            Ok(Err(ClientError::Refused(problem))) if problem.kind == ProblemKind::Unauthorized => {
                Err("it has other keys, which must be copied from the first region, or runs without --supervisors".to_owned())
            }
            Ok(Err(error)) if error.to_string().contains("UnknownIssuer") => {
                Err("its certificate is of an unknown authority: set --supervisors-ca".to_owned())
            }
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err("it does not answer".to_owned()),
        };
        let mut is_news = false;
        for volume in contact.iter().flat_map(|state| &state.running) {
            is_news |= self.running.lock().insert(*volume);
        }
        self.note(contact) || is_news
    }

    fn note(&self, contact: Result<State, String>) -> bool {
        self.contact.send_if_modified(|last| {
            let has_changed = last.is_ok() != contact.is_ok();
            match &contact {
                Ok(_) if has_changed => tracing::info!("the supervisor of {} answers", self.region),
                Err(reason) if last.as_ref().err() != Some(reason) => {
                    tracing::warn!("{}", self.silent(reason))
                }
                _ => {}
            }
            *last = contact;
            has_changed
        })
    }

    /// After a call without an answer, the region counts as lost until the next poll.
    pub async fn call<T: DeserializeOwned>(&self, call: Call) -> Result<T, Problem> {
        let answer = self.unless_lost(timeout(CALL_TIMEOUT, self.client.send(Method::POST, PATH, &call)));
        let reason = match answer.await? {
            Ok(Ok(reply)) => return Ok(reply),
            Ok(Err(ClientError::Refused(problem))) => return Err(problem),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "it does not answer".to_owned(),
        };
        let problem = self.silent(&reason);
        self.note(Err(reason));
        Err(problem)
    }

    /// A lost region closes no connection.
    pub async fn unless_lost<T>(&self, request: impl Future<Output = T>) -> Result<T, Problem> {
        let mut contact = self.contact.subscribe();
        let lost = async {
            let last = contact.wait_for(Result::is_err).await;
            last.ok().and_then(|last| last.as_ref().err().cloned())
        };
        tokio::select! {
            biased;
            reason = lost => Err(self.silent(&reason.unwrap_or_default())),
            answer = request => Ok(answer),
        }
    }

    fn silent(&self, reason: &str) -> Problem {
        Problem::unavailable(format!("cannot use the supervisor of {}: {reason}", self.region))
    }
}
