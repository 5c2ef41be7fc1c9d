//! Asks a server whether it would admit a client, and for the verifier of its role. Clients that arrive together share one probe.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Instant;

use parking_lot::Mutex;
use proxy_header::ProbeAnswer;
use tokio::sync::Semaphore;

use crate::protocol::{Packet, Refusal, Startup};
use crate::session::frontend::Origin;
use crate::session::{Gateway, Purpose, hold};

/// Each probe takes one of the server's connections.
const MAX_RUNNING: usize = 8;

#[derive(Clone)]
pub enum Denial {
    Own(Refusal),
    /// The server's message.
    Server(Vec<u8>),
}

type Outcome = Result<ProbeAnswer, Denial>;
/// The last outcome, and the time before which a client must have arrived to use it.
type Last = tokio::sync::Mutex<Option<(Instant, Outcome)>>;

/// All that the access rules and the routes depend on.
#[derive(PartialEq, Eq, Hash)]
struct Question {
    address: IpAddr,
    is_encrypted: bool,
    server_name: Option<String>,
    packet: Vec<u8>,
}

pub struct Probes {
    asked: Mutex<HashMap<Question, Weak<Last>>>,
    running: Semaphore,
}

impl Default for Probes {
    fn default() -> Probes {
        Probes {
            asked: Mutex::default(),
            running: Semaphore::new(MAX_RUNNING),
        }
    }
}

impl Probes {
    /// `startup` has only the user and the database.
    pub async fn ask(&self, gateway: &Gateway, origin: &Origin, startup: &Startup) -> Outcome {
        let arrived_at = Instant::now();
        let last = self.last(Question {
            address: origin.client.ip(),
            is_encrypted: origin.certificate.is_some(),
            server_name: origin.server_name.clone(),
            packet: Packet::Startup(startup.clone()).encode(),
        });
        let mut last = last.lock().await;
        if let Some((_, outcome)) = last.as_ref().filter(|(at, _)| *at >= arrived_at) {
            return outcome.clone();
        }
        let (_permit, began) = (self.running.acquire().await, Instant::now());
        let outcome = probe(gateway, origin, startup).await;
        // A refusal may take long, and then also holds for those who have come meanwhile.
        let is_own_refusal = matches!(outcome, Err(Denial::Own(_)));
        *last = Some((
            if is_own_refusal { Instant::now() } else { began },
            outcome.clone(),
        ));
        outcome
    }

    fn last(&self, question: Question) -> Arc<Last> {
        let mut asked = self.asked.lock();
        asked.get(&question).and_then(Weak::upgrade).unwrap_or_else(|| {
            let last = Arc::default();
            asked.retain(|_, other| other.strong_count() > 0);
            asked.insert(question, Arc::downgrade(&last));
            last
        })
    }
}

async fn probe(gateway: &Gateway, origin: &Origin, startup: &Startup) -> Outcome {
    let placed = hold::place(gateway, origin, startup, &Purpose::Probe).await;
    let backend = placed.map_err(Denial::Own)?.0.backend;
    backend.answer.ok_or(Denial::Server(backend.greeting))
}
