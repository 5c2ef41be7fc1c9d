//! The login of a companion without a certificate, and that of a gateway's reader.
//!
//! A replica does not know its users' passwords. With `pg_quorum.companion_login`, it authenticates as [`COMPANION_ROLE`] and names
//! the user in the startup packet. The writer then goes on with that user's login, including its limits and settings.

use std::ffi::{CStr, CString};

use pgdata::configuration::COMPANION_ROLE;
use pgrx::PgSqlErrorCode;

use super::protocol;
use crate::pg::report;
use crate::pg::session::connection::Connection;
use crate::settings::forwarding;

/// A writer that does not act on this option refuses it, because the prefix is reserved.
const OPTION: &str = "-c pg_quorum.companion_user=";

/// Returns libpq's `user` and `options` for a companion of `user`. An empty value leaves the option as it is.
pub(super) fn identity(user: &CStr) -> (CString, CString) {
    if !forwarding::has_companion_login() {
        return (user.to_owned(), CString::default());
    }
    let mut options = OPTION.to_owned();
    protocol::escape(user, &mut options);
    let text = |text: String| CString::new(text).expect("zero bytes are escaped");
    (text(COMPANION_ROLE.to_owned()), text(options))
}

/// Called on any server after a client's authentication. `is_reader` is `None` unless it has come through a gateway.
pub fn complete(connection: Connection, is_reader: Option<bool>) {
    if forwarding::has_companion_login() && connection.role().to_bytes() == COMPANION_ROLE.as_bytes() {
        let options = connection.take_options();
        let user = options.strip_prefix(OPTION).and_then(protocol::unescape);
        if is_reader.is_some() || !user.is_some_and(|user| connection.replace_role(&user)) {
            report::fatal(
                PgSqlErrorCode::ERRCODE_INVALID_AUTHORIZATION_SPECIFICATION,
                "this role is reserved for write forwarding",
                |report| report,
            );
        }
    }
    // The gateway turns the first one on for readers.
    if is_reader == Some(true) && forwarding::are_readers_writable() {
        connection.rename_parameter(c"default_transaction_read_only", c"pg_quorum.forward_writes");
    }
}
