//! The messages between a replica's session and its companion, apart from ordinary SQL.
//!
//! A call is a `SET` of a name that the writer's hook intercepts. It takes no snapshot, and needs no SQL objects in the database.
//! An answer is a `ParameterStatus` message, which can also be sent while a transaction ends. libpq keeps only the last value of
//! each name, so answers begin with a serial number. It takes no such message above 30,000 bytes, so a long answer comes in parts.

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
/// The [`Effects`] of a statement. It is not sent if there are none.
pub const EFFECTS: &CStr = c"pg_quorum.companion_effects";
/// A further answer to [`Call::Open`], from a writer that knows [`Call::Clock`].
pub const HAS_CLOCK: &CStr = c"pg_quorum.companion_clock";
/// The [`Outcome`] of each transaction.
pub const OUTCOME: &CStr = c"pg_quorum.companion_outcome";

/// The longest part of an answer.
const PART_BYTES: usize = 20_000;

/// Returns the messages for an answer in ASCII. Its parts come first, and then their number under its own name.
pub fn split_answer(name: &CStr, serial: u64, words: &str) -> Vec<(CString, String)> {
    if words.len() <= PART_BYTES {
        return vec![(name.to_owned(), format!("{serial}{words}"))];
    }
    let parts = words.as_bytes().chunks(PART_BYTES).enumerate();
    let mut messages = Vec::from_iter(
        parts.map(|(index, part)| (part_name(name, index), String::from_utf8_lossy(part).into_owned())),
    );
    messages.push((name.to_owned(), format!("{serial} +{}", messages.len())));
    messages
}

/// Returns the last answer of this name, given the last message of each name.
pub fn join_answer(name: &CStr, message: impl Fn(&CStr) -> String) -> String {
    let answer = message(name);
    let Some((serial, count)) = answer.split_once(" +") else {
        return answer;
    };
    let parts = (0..count.parse().unwrap_or(0)).map(|index| message(&part_name(name, index)));
    std::iter::once(serial.to_owned()).chain(parts).collect()
}

fn part_name(name: &CStr, index: usize) -> CString {
    CString::new(format!("{}_{index}", name.to_string_lossy())).expect("a name has no zero byte")
}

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
    /// Gives `now()` the value that it has on the replica.
    Clock(i64),
}

impl Call {
    pub fn to_sql(&self) -> CString {
        let value = match self {
            Call::Open { role, database } => format!("open {} {}", role.to_u32(), database.to_u32()),
            Call::Apply(settings) => format!("apply{}", encode(settings)),
            Call::Defaults(settings) => format!("defaults{}", encode(settings)),
            Call::Report => "report".to_owned(),
            Call::Clock(start) => format!("clock {start}"),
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
            "clock" => words.next()?.parse().ok().map(Call::Clock),
            _ => None,
        }
    }
}

pub(super) fn escape(text: &CStr, words: &mut String) {
    for byte in text.to_bytes() {
        if byte.is_ascii_alphanumeric() || b"._-".contains(byte) {
            words.push(char::from(*byte));
        } else {
            words.push_str(&format!("%{byte:02x}"));
        }
    }
}

pub(super) fn unescape(text: &str) -> Option<CString> {
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    CString::new(bytes).ok()
}

/// Returns a space and a word for each setting. The words are ASCII, without quotes and backslashes.
pub fn encode(settings: &[Setting]) -> String {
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

/// What the replica must know of the companion's state after a statement, apart from settings.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Effects {
    /// The transaction may have taken an advisory lock that outlasts it.
    pub has_locked: bool,
    /// The statement has set the seed of `random()`.
    pub has_seeded: bool,
    /// A function has caught the error for a cursor that does not exist.
    pub has_missed_cursor: bool,
    /// The open cursors.
    pub cursors: Vec<CString>,
}

impl Effects {
    pub fn encode(&self) -> String {
        let mut words = format!(
            " {} {} {}",
            self.has_locked, self.has_seeded, self.has_missed_cursor
        );
        for cursor in &self.cursors {
            words.push(' ');
            escape(cursor, &mut words);
        }
        words
    }

    /// Parses a value of [`EFFECTS`].
    pub fn parse(answer: &str) -> Option<Effects> {
        let mut words = answer.split(' ').skip(1);
        Some(Effects {
            has_locked: words.next()?.parse().ok()?,
            has_seeded: words.next()?.parse().ok()?,
            has_missed_cursor: words.next()?.parse().ok()?,
            cursors: words.map(unescape).collect::<Option<_>>()?,
        })
    }
}

/// The end of a transaction on the writer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Outcome {
    pub is_committed: bool,
    pub has_written: bool,
    /// Everything that the transaction has written or seen is below this. It is durable, or on its way to the nodes.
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
