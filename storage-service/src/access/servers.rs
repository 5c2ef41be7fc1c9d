//! The credentials with which servers announce themselves. They are only reported, and permit nothing.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tls::Expiry;
use types::{ComputeId, VolumeId};

/// How long to report a server after its last announcement.
const LISTED_FOR: Duration = Duration::from_mins(1);
/// The most servers to keep.
const MAX_SERVERS: usize = 16_384;

/// One server's last announcement. Times are seconds since 1970.
#[derive(Clone, Debug)]
pub struct SeenServer {
    pub volume: VolumeId,
    pub name: String,
    pub token_expires_at: Option<i64>,
    pub certificate_expires_at: Option<i64>,
}

impl SeenServer {
    pub fn expiries(&self) -> impl Iterator<Item = Expiry> {
        let dates = [
            ("token", self.token_expires_at),
            ("certificate", self.certificate_expires_at),
        ];
        dates.into_iter().filter_map(|(kind, at)| {
            let credential = format!("the {kind} of server {:?} of volume {}", self.name, self.volume);
            Some(Expiry { credential, at: at? })
        })
    }
}

/// The servers of all volumes of a node.
#[derive(Debug, Default)]
pub struct SeenServers(Mutex<HashMap<(VolumeId, ComputeId), (SeenServer, Instant)>>);

impl SeenServers {
    pub(super) fn note(&self, compute: ComputeId, server: SeenServer) {
        let (mut servers, key) = (self.0.lock(), (server.volume, compute));
        if servers.len() < MAX_SERVERS || servers.contains_key(&key) {
            servers.insert(key, (server, Instant::now()));
        }
    }

    /// Returns the servers of the last minute, and forgets the others.
    pub fn recent(&self) -> Vec<SeenServer> {
        let mut servers = self.0.lock();
        servers.retain(|_, (_, at)| at.elapsed() < LISTED_FOR);
        servers.values().map(|(server, _)| server.clone()).collect()
    }
}
