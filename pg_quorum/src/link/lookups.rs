//! Name lookups in the server's processes.

use tls::LookupSettings;

use crate::os::thread::spawn_quiet_thread;
use crate::pg::server;

/// Keeps the nodes' addresses in the data directory, so that the attach of a failover needs no name server. Called in the
/// postmaster, which looks nothing up itself.
pub fn configure() {
    let settings = LookupSettings {
        directory: server::data_directory()
            .join(pgdata::OWN_DIRECTORY)
            .join("addresses"),
        spawn: |work| spawn_quiet_thread("lookup", work).map(drop),
    };
    settings.install();
}
