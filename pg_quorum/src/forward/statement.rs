//! The text of one statement, cut out of the client's message.

use std::cell::{Cell, RefCell};
use std::ffi::{CStr, CString, c_int};

use crate::pg::forward::libpq::Parameter;
use crate::pg::forward::{backend, settings};

/// The settings that decide which value a literal has.
const LITERAL_SETTINGS: [&CStr; 6] = [
    c"DateStyle",
    c"IntervalStyle",
    c"TimeZone",
    c"timezone_abbreviations",
    c"lc_monetary",
    c"array_nulls",
];

thread_local! {
    /// Whether statements have run with `standard_conforming_strings` off, and with it on.
    static STRING_SYNTAXES: Cell<[bool; 2]> = const { Cell::new([false; 2]) };
    /// The values of [`LITERAL_SETTINGS`] at the first statement, and whether a later one had others.
    static FIRST_VALUES: RefCell<Option<[Option<CString>; 6]>> = const { RefCell::new(None) };
    static HAVE_VALUES_CHANGED: Cell<bool> = const { Cell::new(false) };
}

/// Notes how strings and literals are read. Called before each of the client's statements.
pub(super) fn note_syntax() {
    if !HAVE_VALUES_CHANGED.get() {
        let values = LITERAL_SETTINGS.map(settings::get);
        let differs =
            FIRST_VALUES.with_borrow_mut(|first| *first.get_or_insert_with(|| values.clone()) != values);
        HAVE_VALUES_CHANGED.set(differs);
    }
    let mut seen = STRING_SYNTAXES.get();
    seen[usize::from(backend::has_standard_strings())] = true;
    STRING_SYNTAXES.set(seen);
}

pub struct Statement {
    pub text: CString,
    pub parameters: Vec<Parameter>,
    /// The number of characters before the text in the client's message. `None` if it is from an earlier PREPARE.
    offset: Option<c_int>,
}

impl Statement {
    /// `location` and `length` are those of a `PlannedStmt`: bytes, with a length of zero for the rest of the text.
    pub fn new(source: &CStr, location: c_int, length: c_int, parameters: Vec<Parameter>) -> Statement {
        let (before, rest) = source.to_bytes().split_at(usize::try_from(location).unwrap_or(0));
        let text = if length > 0 {
            &rest[..length as usize]
        } else {
            rest
        };
        let prepared = body_of_prepare(text);
        Statement {
            text: CString::new(prepared.unwrap_or(text)).expect("a part of a C string has no zero byte"),
            parameters,
            offset: prepared.is_none().then(|| backend::character_count(before)),
        }
    }

    /// Whether the writer may read a string otherwise than this server has. It reads the text now, but this server has read it
    /// when it was prepared, or before the earlier statements of the same message ran.
    pub fn may_be_misread(&self) -> bool {
        STRING_SYNTAXES.get() == [true; 2]
            && (self.offset != Some(0) || backend::runs_named_statement())
            && self.text.to_bytes().contains(&b'\\')
    }

    /// Whether the text has a literal, and the session has changed a setting on which its value may depend.
    pub fn has_doubtful_literal(&self) -> bool {
        let opens_literal = |pair: &[u8]| pair[0] == b'\'' || (pair[0] == b'$' && !pair[1].is_ascii_digit());
        HAVE_VALUES_CHANGED.get() && self.text.to_bytes().windows(2).any(opens_literal)
    }

    /// Converts a position in this statement to one in the client's message. Zero means none.
    pub fn position_in_message(&self, position: c_int) -> c_int {
        self.offset
            .filter(|_| position > 0)
            .map_or(0, |offset| offset + position)
    }
}

/// Returns the statement in `PREPARE name [(types)] AS statement`, or `None` for any other valid statement.
fn body_of_prepare(text: &[u8]) -> Option<&[u8]> {
    let (first, mut rest) = next_token(text)?;
    if !first.eq_ignore_ascii_case(b"prepare") {
        return None;
    }
    let mut depth = 0;
    loop {
        let token;
        (token, rest) = next_token(rest)?;
        match token {
            b"(" => depth += 1,
            b")" => depth -= 1,
            _ if depth == 0 && token.eq_ignore_ascii_case(b"as") => return Some(rest),
            _ => {}
        }
    }
}

/// Skips blanks and comments, and splits off a word, a quoted text or one other byte. A doubled quote gives two tokens.
fn next_token(mut text: &[u8]) -> Option<(&[u8], &[u8])> {
    let is_in_word = |byte: &u8| byte.is_ascii_alphanumeric() || !byte.is_ascii() || b"_$".contains(byte);
    loop {
        text = text.trim_ascii_start();
        let length = match text {
            [] => return None,
            [b'-', b'-', ..] => {
                text = &text[text.iter().position(|byte| b"\r\n".contains(byte))?..];
                continue;
            }
            [b'/', b'*', rest @ ..] => {
                text = after_comment(rest)?;
                continue;
            }
            [quote @ (b'"' | b'\''), rest @ ..] => rest.iter().position(|byte| byte == quote)? + 2,
            _ => text.iter().take_while(|byte| is_in_word(byte)).count().max(1),
        };
        return Some(text.split_at(length));
    }
}

/// Skips the rest of a comment, which may contain others.
fn after_comment(mut text: &[u8]) -> Option<&[u8]> {
    let mut depth = 1;
    while depth > 0 {
        (depth, text) = match text {
            [b'/', b'*', rest @ ..] => (depth + 1, rest),
            [b'*', b'/', rest @ ..] => (depth - 1, rest),
            [_, rest @ ..] => (depth, rest),
            [] => return None,
        };
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_body_of_a_prepare_begins_after_its_own_as() {
        for head in [
            "PREPARE p AS",
            "/* as /* as */ as */ prepare \"a\"\" as\" (int, numeric(3, 1)) -- as\n As",
            "\nprepare basic$as(\"as\")as",
        ] {
            let text = format!("{head} SELECT 1 AS one");
            assert_eq!(
                body_of_prepare(text.as_bytes()),
                Some(&b" SELECT 1 AS one"[..]),
                "{head}"
            );
        }
        assert_eq!(body_of_prepare(b"SELECT prepare AS p FROM t"), None);
    }
}
