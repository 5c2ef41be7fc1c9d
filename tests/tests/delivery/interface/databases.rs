//! The JSON of `quorumctl database`, which is also that of the HTTP API, and the flags of supervisor and gateway.

use deployment::Settings;
use pg_quorum_tests::service::Service;

use super::listing::Listing;
use super::{command_lines, json};

/// Commands and their arguments.
pub const RUNS: [(&str, &str); 14] = [
    ("database use", ""),
    ("database create", "shop"),
    ("database branch", "shop copy --time now"),
    ("database set", "shop --sleep-after never"),
    ("database show", "copy"),
    ("database list", ""),
    ("database uri", "shop"),
    ("database logs", "shop"),
    ("database reset-password", "shop"),
    ("database stop", "shop"),
    ("database start", "shop"),
    ("database failover", "shop"),
    ("database delete", "copy --yes"),
    ("database adopt", "old"),
];

/// Lists this checkout's build.
pub fn list(listing: &mut Listing) {
    let service = Service::start("interface-databases");
    service.start_server_by_hand("old", &Settings::default());
    for program in ["quorum-supervisor", "quorum-gateway"] {
        command_lines::list_command(&service.supervisor.binaries.ours.join(program), program, listing);
    }
    for (command, arguments) in RUNS {
        let words = Vec::from_iter(command.split(' ').skip(1).chain(arguments.split_whitespace()));
        json::list_value(&format!("json {command} $"), &service.database(&words), listing);
    }
}
