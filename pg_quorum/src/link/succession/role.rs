//! Changes of the server's role. Each is the postmaster's crash restart, so the postmaster and its process ID stay, and the
//! attach that follows makes the directory ready for the new role.

use std::time::{Duration, Instant};

use super::region;
use crate::pg::server;
use crate::settings;
use crate::shared::{self, LinkState, SharedState};

/// How long to give sessions to end with the error for a shutdown, instead of the warning about a crash.
const SESSIONS_PATIENCE: Duration = Duration::from_millis(50);
const SESSIONS_POLL: Duration = Duration::from_millis(1);

/// Restarts this replica as the writer. If it does not get the volume, it is a replica again.
pub fn take_over(state: &SharedState, reason: &str) -> ! {
    pgrx::log!("pg_quorum: {reason}; this replica restarts its processes to become the writer");
    shared::order_takeover();
    restart(state)
}

/// Restarts the server in the role that it has.
pub fn attach_again(state: &SharedState, reason: &str) -> ! {
    pgrx::log!(
        "pg_quorum: {reason}; this server restarts its processes, and it attaches again at the end of the volume"
    );
    restart(state)
}

/// Ends this writer, because another compute holds the volume. Nothing is acknowledged from now on. The server goes on as
/// a replica if it can connect to other servers or the volume has been demoted, and stops otherwise.
pub fn step_down(state: &SharedState, reason: &str) -> ! {
    state.link_message.set(reason);
    state.set_link(LinkState::Fenced);
    let shared = &state.succession;
    if settings::can_follow()
        || shared.is_follower()
        || shared.has_had_follower() && region::wait_for_demotion()
    {
        pgrx::log!("pg_quorum: {reason}; this server restarts its processes to become a replica");
        // The attach would come to the same conclusion, but only after syncing the disk.
        if let Err(error) = pgdata::become_replica(&server::data_directory()) {
            pgrx::log!("pg_quorum: {error}");
        }
        restart(state);
    }
    pgrx::log!(
        "pg_quorum: {reason}. This server stops immediately and no longer acknowledges anything. To start it as a replica, set primary_conninfo."
    );
    server::stop_immediately();
    // If this process ended, the server would do a crash restart instead of the shutdown.
    loop {
        std::thread::sleep(Duration::from_secs(1));
    }
}

fn restart(state: &SharedState) -> ! {
    state.succession.set_changing_role();
    let (sessions, began) = (server::terminate_clients(), Instant::now());
    while server::is_any_client_left(&sessions) && began.elapsed() < SESSIONS_PATIENCE {
        std::thread::sleep(SESSIONS_POLL);
    }
    server::restart_processes()
}
