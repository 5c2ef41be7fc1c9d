//! The server's part in a gateway's pools.

use std::net::SocketAddr;

use pgrx::{pg_guard, pg_sys};
use proxy_header::{ProbeAnswer, Purpose};
use rustix::net::getpeername;

use super::gateway;
use crate::pg::session::connection::{self, Connection};
use crate::pg::session::login_check;

/// Called after the access rules have been applied, whatever the result of the authentication. A probe ends here.
#[pg_guard]
pub unsafe extern "C-unwind" fn after_authentication(is_authenticated: bool) {
    let Some(connection) = Connection::current() else {
        return;
    };
    match gateway::purpose() {
        Purpose::Probe => {
            if let Ok(key) = gateway::load_key() {
                connection::send_message(ProbeAnswer::MESSAGE, &login_check::examine(connection).seal(&key));
            }
            // SAFETY: as `auth_failed` (auth.c 15.20) ends a backend whose client has left.
            unsafe { pg_sys::proc_exit(0) }
        }
        // Otherwise one client would be named for the statements of all.
        Purpose::Pool if is_authenticated => {
            let peer = getpeername(connection.socket()).ok().flatten();
            if let Some(gateway) = peer.and_then(|peer| SocketAddr::try_from(peer).ok()) {
                connection.set_client_address(gateway);
                connection.set_logged_host(c"[pool]");
            }
        }
        Purpose::Pool | Purpose::Session => {}
    }
}
