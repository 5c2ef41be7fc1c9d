//! Chooses the settings that travel between a session and its companion.
//!
//! The replica's session owns them. It sends all of them in each transaction, and the companion sets those that differ with the
//! scope of that transaction. So the replica need not know what a rollback has undone on the writer, and a value with the scope
//! of the session there must be from the user's own code. The defaults travel once, so that RESET in a function has the same result.

use std::ffi::{CStr, CString};

use pgrx::pg_sys::Oid;

use crate::pg::forward::settings::{self, Author, Setting};

/// These travel even if they are from the server's configuration, because they change the meaning of statements. The order
/// matters: setting the session's user resets the role, and both decide which other settings may be changed.
const ALWAYS: [&CStr; 19] = [
    c"session_authorization",
    c"role",
    c"search_path",
    c"row_security",
    c"TimeZone",
    c"timezone_abbreviations",
    c"DateStyle",
    c"IntervalStyle",
    c"extra_float_digits",
    c"bytea_output",
    c"lc_monetary",
    c"lc_numeric",
    c"lc_time",
    c"standard_conforming_strings",
    c"array_nulls",
    c"transform_null_equals",
    c"default_text_search_config",
    c"xmlbinary",
    c"xmloption",
];

/// These belong to one connection, or are the transaction's modes. Setting `seed` is an action, not a state.
const NEVER: [&[u8]; 7] = [
    b"client_encoding",
    b"client_connection_check_interval",
    b"idle_session_timeout",
    b"seed",
    b"transaction_deferrable",
    b"transaction_isolation",
    b"transaction_read_only",
];

/// The author of a value from the server's configuration.
pub const SERVER: Author = Author {
    is_superuser: true,
    role: Oid::INVALID,
};

fn travels(name: &[u8]) -> bool {
    let is_of_server = name.starts_with(b"pg_quorum.") && !name.starts_with(b"pg_quorum.forward_");
    !(is_of_server || name.starts_with(b"tcp_") || NEVER.contains(&name))
}

/// The names of the settings that travel. A name stays once it has been seen, so that a RESET travels too.
pub struct Mirror {
    names: Vec<CString>,
}

impl Mirror {
    pub fn new() -> Mirror {
        Mirror {
            names: ALWAYS.map(CStr::to_owned).into(),
        }
    }

    /// Returns the current values.
    pub fn read(&mut self) -> Vec<Setting> {
        self.update();
        self.names
            .iter()
            .filter_map(|name| settings::current(name))
            .collect()
    }

    /// Returns the values to which RESET returns.
    pub fn read_defaults(&mut self) -> Vec<Setting> {
        self.update();
        self.names
            .iter()
            .filter_map(|name| settings::default(name))
            .collect()
    }

    fn update(&mut self) {
        for name in settings::names_of_session() {
            if travels(name.to_bytes()) {
                self.include(&name);
            }
        }
    }

    pub fn include(&mut self, name: &CStr) {
        if !self.names.iter().any(|known| known.as_c_str() == name) {
            self.names.push(name.to_owned());
        }
    }
}
