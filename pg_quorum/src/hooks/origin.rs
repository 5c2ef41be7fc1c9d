//! Refuses clients by where they come from: past the gateway, or from the account of a database on this machine.

use std::ffi::CString;
use std::net::SocketAddr;

use ipnet::IpNet;
use pgdata::configuration::{COMPANION_ROLE, REPLICATION_ROLE};
use pgrx::{GucContext, GucFlags, GucRegistry, GucSetting, PgSqlErrorCode, pg_guard};
use rustix::net::sockopt::socket_peercred;
use rustix::net::{getpeername, getsockname};

use super::gateway;
use crate::os::socket_owner;
use crate::pg::report;
use crate::pg::session::connection::Connection;

static DIRECT_CLIENTS: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(Some(c"all"));
static MAX_CLIENT_UID: GucSetting<i32> = GucSetting::<i32>::new(-1);

/// Called in `_PG_init`.
pub fn define_settings() {
    GucRegistry::define_string_guc(
        c"pg_quorum.direct_clients",
        c"The TCP clients that need no gateway: all, none, or networks such as 10.0.0.0/8, separated by commas.",
        c"The roles of a managed database's replicas never need one. The supervisor sets it for its computes.",
        &DIRECT_CLIENTS,
        GucContext::Sighup,
        GucFlags::default(),
    );
    GucRegistry::define_int_guc(
        c"pg_quorum.max_client_uid",
        c"Refuses clients on this machine whose account has a higher ID.",
        c"With 2000999999, managed databases cannot reach a server that asks for no password. -1 means no limit.",
        &MAX_CLIENT_UID,
        -1,
        i32::MAX,
        GucContext::Sighup,
        GucFlags::default(),
    );
}

/// Raises a FATAL error unless this backend's client may connect.
#[pg_guard]
pub unsafe extern "C-unwind" fn admit(is_local: bool) {
    let Some(connection) = Connection::current() else {
        return;
    };
    let code = PgSqlErrorCode::ERRCODE_INVALID_AUTHORIZATION_SPECIFICATION;
    if !is_local && gateway::header().is_none() && !is_allowed_directly(connection) {
        report::fatal(
            code,
            "this server admits this client only through a gateway",
            |report| {
                report.set_hint("Use the database's URI, or run \"quorumctl database set\" with --direct, and with the client's network in --allow.")
            },
        );
    }
    if let Ok(max_uid) = u32::try_from(MAX_CLIENT_UID.get())
        && !is_account_within(connection, is_local, max_uid)
    {
        report::fatal(
            code,
            "this server does not admit the client's account on this machine",
            |report| report.set_hint("To let managed databases connect, set pg_quorum.max_client_uid to -1."),
        );
    }
}

/// Returns the addresses of the client's socket: its own, and that of its peer.
fn addresses(connection: Connection) -> Option<(SocketAddr, SocketAddr)> {
    if let Some(header) = gateway::header() {
        return Some((header.client, header.gateway));
    }
    let socket = connection.socket();
    let (client, server) = (getpeername(socket).ok()??, getsockname(socket).ok()?);
    Some((client.try_into().ok()?, server.try_into().ok()?))
}

/// An entry that is no network admits nobody.
fn is_allowed_directly(connection: Connection) -> bool {
    let allowed = DIRECT_CLIENTS.get().unwrap_or_default();
    let (allowed, role) = (allowed.to_string_lossy(), connection.role().to_string_lossy());
    if allowed == "all" || [REPLICATION_ROLE, COMPANION_ROLE].contains(&&*role) {
        return true;
    }
    let mut networks = allowed.split(',').flat_map(|text| text.trim().parse::<IpNet>());
    addresses(connection)
        .is_some_and(|(client, _)| networks.any(|it| it.contains(&client.ip().to_canonical())))
}

/// A client at a loopback address must have an owner. One that has sent its query and closed its socket has none.
fn is_account_within(connection: Connection, is_local: bool, max_uid: u32) -> bool {
    if is_local {
        return socket_peercred(connection.socket()).is_ok_and(|peer| peer.uid.as_raw() <= max_uid);
    }
    addresses(connection).is_some_and(|(client, server)| match socket_owner::find(client, server) {
        Some(uid) => uid <= max_uid,
        None => !client.ip().to_canonical().is_loopback(),
    })
}
