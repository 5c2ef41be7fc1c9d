//! A network namespace in which packets can be dropped.

use std::process::Command;

/// Set in the process that runs inside the namespace.
const INSIDE: &str = "PG_QUORUM_TEST_OWN_NETWORK";

/// Runs the current test again in a new network namespace, where it calls `test`.
pub fn isolated(test: fn()) {
    if std::env::var_os(INSIDE).is_some() {
        ip("link set lo up");
        // Rules that drop packets must come before the one for local addresses.
        ip("rule add pref 100 lookup local");
        ip("rule del pref 0");
        test();
        // The outer process reports the result.
        std::process::exit(0);
    }
    let program = std::env::current_exe().expect("the path of this program");
    let mut command = Command::new("unshare");
    command
        .arg("--net")
        .arg(program)
        .args(["--nocapture", "--quiet", "--exact"])
        .arg(std::thread::current().name().expect("the test's name"))
        .env(INSIDE, "1");
    assert!(command.status().expect("run unshare").success());
}

/// Lasts until it is dropped. The node behind the port can still call its peers.
pub struct Partition(String);

impl Partition {
    /// Drops the packets to a port.
    pub fn of_requests(port: u16) -> Partition {
        Partition::new("dport", port)
    }

    /// Drops the packets from a port.
    pub fn of_replies(port: u16) -> Partition {
        Partition::new("sport", port)
    }

    fn new(end: &str, port: u16) -> Partition {
        let rule = format!("pref 1 ipproto tcp {end} {port} unreachable");
        ip(&format!("rule add {rule}"));
        Partition(rule)
    }
}

impl Drop for Partition {
    fn drop(&mut self) {
        ip(&format!("rule del {}", self.0));
    }
}

fn ip(arguments: &str) {
    deployment::capture(Command::new("ip").args(arguments.split(' '))).expect("configure the network");
}
