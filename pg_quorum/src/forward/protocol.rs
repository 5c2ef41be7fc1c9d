//! The messages between a replica's session and its companion, apart from ordinary SQL.
//!
//! A call is a `SET` of a name that the writer's hook intercepts. It takes no snapshot, and needs no SQL objects in the database.
//! An answer is a `ParameterStatus` message, which can also be sent while a transaction ends. libpq keeps only the last value of
//! each name, so answers begin with a serial number.

use std::ffi::{CStr, CString};

use pgrx::pg_sys::Oid;
use types::Lsn;

use crate::pg::forward::settings::{Author, Scope, Setting};

/// The name in a call.
pub const CALL: &CStr = c"pg_quorum.companion";
/// The answer to [`Call::Open`]: the UUID of the writer's volume.
pub const VOLUME: &CStr = c"pg_quorum.companion_volume";
/// The settings that a statement or a commit has changed. It is not sent if there are none. After [`Call::Open`], it
/// has those of the companion's login.
pub const CHANGES: &CStr = c"pg_quorum.companion_changes";
/// The [`Outcome`] of each transaction.
pub const OUTCOME: &CStr = c"pg_quorum.companion_outcome";

#[derive(PartialEq, Eq, Debug)]
pub enum Call {
    /// Makes the session a companion, if it has this role and database.
    Open { role: Oid, database: Oid },
    /// Sets the values to which RESET returns.
    Defaults(Vec<Setting>),
    /// Sets these values until the end of the transaction.
    Apply(Vec<Setting>),
    /// Asks for the settings that have changed since the last call.
    Report,
}

impl Call {
    pub fn to_sql(&self) -> CString {
        let value = match self {
            Call::Open { role, database } => format!("open {} {}", role.to_u32(), database.to_u32()),
            Call::Apply(settings) => format!("apply{}", encode(settings)),
            Call::Defaults(settings) => format!("defaults{}", encode(settings)),
            Call::Report => "report".to_owned(),
        };
        CString::new(format!("SET {} = '{value}'", CALL.to_string_lossy())).expect("zero bytes are escaped")
    }

    pub fn parse(value: &str) -> Option<Call> {
        let mut words = value.split(' ');
        match words.next()? {
            "open" => {
                let mut id = || words.next()?.parse::<u32>().ok().map(Oid::from);
                Some(Call::Open {
                    role: id()?,
                    database: id()?,
                })
            }
            "apply" => words.map(decode).collect::<Option<_>>().map(Call::Apply),
            "defaults" => words.map(decode).collect::<Option<_>>().map(Call::Defaults),
            "report" => Some(Call::Report),
            _ => None,
        }
    }
}

/// Returns a space and a word for each setting. The words are ASCII, without quotes and backslashes.
pub fn encode(settings: &[Setting]) -> String {
    fn escape(text: &CStr, words: &mut String) {
        for byte in text.to_bytes() {
            if byte.is_ascii_alphanumeric() || b"._-".contains(byte) {
                words.push(char::from(*byte));
            } else {
                words.push_str(&format!("%{byte:02x}"));
            }
        }
    }
    let mut words = String::new();
    for setting in settings {
        words.push(' ');
        escape(&setting.name, &mut words);
        words.push(':');
        escape(&setting.value, &mut words);
        words.push_str(if setting.author.is_superuser { ":s" } else { ":u" });
        words.push_str(match setting.scope {
            Scope::Default => ":d:",
            Scope::Session => ":s:",
            Scope::Transaction => ":t:",
        });
        words.push_str(&setting.author.role.to_u32().to_string());
    }
    words
}

fn decode(word: &str) -> Option<Setting> {
    fn unescape(text: &str) -> Option<CString> {
        let mut parts = text.split('%');
        let mut bytes = parts.next()?.as_bytes().to_vec();
        for part in parts {
            let (digits, rest) = part.split_at_checked(2)?;
            bytes.push(u8::from_str_radix(digits, 16).ok()?);
            bytes.extend(rest.bytes());
        }
        CString::new(bytes).ok()
    }
    let mut fields = word.split(':');
    let (name, value) = (unescape(fields.next()?)?, unescape(fields.next()?)?);
    let is_superuser = fields.next()? == "s";
    let scope = match fields.next()? {
        "d" => Scope::Default,
        "s" => Scope::Session,
        _ => Scope::Transaction,
    };
    let role = fields.next()?.parse::<u32>().ok()?.into();
    Some(Setting {
        name,
        value,
        author: Author { is_superuser, role },
        scope,
    })
}

/// Parses a value of [`CHANGES`].
pub fn parse_changes(answer: &str) -> Option<Vec<Setting>> {
    answer.split(' ').skip(1).map(decode).collect()
}

/// The end of a transaction on the writer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Outcome {
    pub is_committed: bool,
    pub has_written: bool,
    /// Everything that the transaction has written or seen is below this.
    pub durable_end: Lsn,
}

impl Outcome {
    pub fn encode(self) -> String {
        format!(
            " {} {} {}",
            self.is_committed, self.has_written, self.durable_end.0
        )
    }

    /// Parses a value of [`OUTCOME`].
    pub fn parse(answer: &str) -> Option<Outcome> {
        let mut words = answer.split(' ').skip(1);
        Some(Outcome {
            is_committed: words.next()?.parse().ok()?,
            has_written: words.next()?.parse().ok()?,
            durable_end: Lsn(words.next()?.parse().ok()?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_value_of_a_setting_stays_text_in_a_call() {
        let call = Call::Apply(vec![Setting {
            name: c"app.tenant".to_owned(),
            value: c"o'; \\ %41:\xff".to_owned(),
            author: Author {
                is_superuser: false,
                role: 16_400.into(),
            },
            scope: Scope::Transaction,
        }]);
        let sql = call.to_sql().into_string().unwrap();
        let parts: Vec<_> = sql.split(['\'', '\\']).collect();
        assert_eq!(parts.len(), 3);
        assert_eq!(Call::parse(parts[1]), Some(call));
    }

    #[test]
    fn a_malformed_call_is_not_parsed() {
        for value in ["", "open 1", "apply a:%4:u:t:1", "apply a:%00:u:t:1", "apply a:b"] {
            assert_eq!(Call::parse(value), None, "{value}");
        }
    }
}
