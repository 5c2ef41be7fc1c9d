//! The gateway's own errors for clients.

use std::fmt;

use super::message;

pub mod sqlstate {
    pub const SUCCESSFUL_COMPLETION: &str = "00000";
    pub const CONNECTION_REJECTED: &str = "08004";
    pub const PROTOCOL_VIOLATION: &str = "08P01";
    pub const FEATURE_NOT_SUPPORTED: &str = "0A000";
    pub const INVALID_AUTHORIZATION: &str = "28000";
    pub const INVALID_PASSWORD: &str = "28P01";
    pub const UNKNOWN_DATABASE: &str = "3D000";
    pub const INSUFFICIENT_PRIVILEGE: &str = "42501";
    pub const TOO_MANY_CONNECTIONS: &str = "53300";
    pub const WRONG_STATE: &str = "55000";
    pub const ADMIN_SHUTDOWN: &str = "57P01";
    pub const CANNOT_CONNECT_NOW: &str = "57P03";
}

/// libpq takes a much longer error during a login for one of protocol 2.
const MAX_FIELD_BYTES: usize = 2000;

/// An `ErrorResponse` of severity FATAL. Reasons are part of the message, because many drivers show nothing else.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refusal {
    pub sqlstate: &'static str,
    message: String,
    hint: Option<String>,
}

impl Refusal {
    pub fn new(sqlstate: &'static str, message: impl Into<String>) -> Refusal {
        Refusal {
            sqlstate,
            message: message.into(),
            hint: None,
        }
    }

    pub fn with_hint(mut self, hint: impl Into<String>) -> Refusal {
        self.hint = Some(hint.into());
        self
    }

    pub fn encode(&self) -> Vec<u8> {
        let fields = [
            (b'S', "FATAL"),
            (b'V', "FATAL"),
            (b'C', self.sqlstate),
            (b'M', &self.message),
        ];
        let mut body = Vec::new();
        for (kind, text) in fields
            .into_iter()
            .chain(self.hint.as_deref().map(|hint| (b'H', hint)))
        {
            body.push(kind);
            body.extend(one_line(text).bytes());
            body.push(0);
        }
        body.push(0);
        message(b'E', &body)
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&one_line(&self.message))
    }
}

fn one_line(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_FIELD_BYTES)].replace(char::is_control, " ")
}
