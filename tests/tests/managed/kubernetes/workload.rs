//! A slow client that keeps a ledger of acknowledged commits, through the gateways' Service.

use std::time::Duration;

use deployment::Binaries;
use pg_quorum_tests::ledger::{Ledger, Load};
use pg_quorum_tests::service::{connect, without_tls};

use crate::kubernetes::installation::TIMEOUT;

const PAUSE: Duration = Duration::from_millis(100);
/// Nobody tells a client that its gateway's machine has died.
const TIMEOUTS: &str = "connect_timeout=5&keepalives_idle=5&keepalives_interval=2&tcp_user_timeout=15";

pub struct Workload {
    ledger: Ledger,
    load: Load,
    uri: String,
}

impl Workload {
    pub fn start(uri: &str) -> Workload {
        let uri = without_tls(uri);
        let mut ledger = Ledger::prepare_at(&Binaries::locate(), &uri, 1);
        let load = ledger.start_at(&format!("{uri}&{TIMEOUTS}"), 1);
        load.throttle(PAUSE);
        let workload = Workload { ledger, load, uri };
        workload.wait_for_commits();
        workload
    }

    pub fn wait_for_commits(&self) {
        self.load.wait_for_progress(5, TIMEOUT);
    }

    /// Waits for more commits, ends the client, and checks that no commit is lost.
    pub fn finish(mut self) -> Ledger {
        self.wait_for_commits();
        self.ledger.finish(self.load);
        self.ledger.check(&mut connect(&self.uri));
        println!(
            "        all {} acknowledged commits are there",
            self.ledger.acknowledged.len()
        );
        self.ledger
    }
}
