//! Watches a server's messages until the end of the login.
//!
//! ```text
//!  type: u8 │ length, with itself: u32 │ body
//! ```

use super::CancelKey;

const HEADER_BYTES: usize = 5;
/// How much of each message to look at.
const KEPT_BYTES: usize = 1024;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LoginEvent {
    /// The server waits for the client's credentials.
    Challenge {
        is_md5: bool,
    },
    Key(CancelKey),
    Error {
        sqlstate: String,
        message: String,
    },
    Ready,
}

/// Takes the bytes in pieces of any size, and ignores all after the first `ReadyForQuery`.
#[derive(Default)]
pub struct LoginScanner {
    /// The beginning of the current message.
    kept: Vec<u8>,
    /// The number of its bytes that have passed.
    seen: usize,
    is_done: bool,
}

impl LoginScanner {
    /// Consumes `input` up to the next event, or all of it.
    pub fn next_event(&mut self, input: &mut &[u8]) -> Option<LoginEvent> {
        while !self.is_done && !input.is_empty() {
            let (piece, rest) = input.split_at(input.len().min(self.expected() - self.seen));
            *input = rest;
            self.seen += piece.len();
            self.kept.extend(piece.iter().take(KEPT_BYTES - self.kept.len()));
            if self.seen == self.expected() {
                self.seen = 0;
                let message = std::mem::take(&mut self.kept);
                if let Some(event) = interpret(message[0], &message[HEADER_BYTES..]) {
                    self.is_done = event == LoginEvent::Ready;
                    return Some(event);
                }
            }
        }
        None
    }

    /// Returns the current message's size, as far as it is known. An impossible length is left to the client to refuse.
    fn expected(&self) -> usize {
        match self.kept.first_chunk::<HEADER_BYTES>() {
            Some([_, length @ ..]) => (1 + u32::from_be_bytes(*length) as usize).max(HEADER_BYTES),
            None => HEADER_BYTES,
        }
    }
}

/// Returns a message with its header.
pub fn message(kind: u8, body: &[u8]) -> Vec<u8> {
    [&[kind], &(body.len() as u32 + 4).to_be_bytes()[..], body].concat()
}

/// The messages of the type `R`, whose body begins with one of these codes.
pub mod authentication {
    pub const OK: u32 = 0;
    pub const MD5: u32 = 5;
    pub const SASL: u32 = 10;
    pub const SASL_CONTINUE: u32 = 11;
    pub const SASL_FINAL: u32 = 12;

    pub fn message(code: u32, rest: &[u8]) -> Vec<u8> {
        super::message(b'R', &[&code.to_be_bytes(), rest].concat())
    }
}

fn interpret(kind: u8, body: &[u8]) -> Option<LoginEvent> {
    let field = |kind: u8| {
        let found = body
            .split(|byte| *byte == 0)
            .find_map(|field| field.strip_prefix(&[kind]));
        String::from_utf8_lossy(found.unwrap_or_default()).into_owned()
    };
    match kind {
        b'R' => match u32::from_be_bytes(*body.first_chunk()?) {
            authentication::OK => None,
            method => Some(LoginEvent::Challenge {
                is_md5: method == authentication::MD5,
            }),
        },
        b'K' => CancelKey::parse(body).map(LoginEvent::Key),
        b'E' => Some(LoginEvent::Error {
            sqlstate: field(b'C'),
            message: field(b'M'),
        }),
        b'Z' => Some(LoginEvent::Ready),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;
    use crate::protocol::{Refusal, sqlstate};

    fn scan(bytes: &[u8], piece_bytes: usize) -> Vec<LoginEvent> {
        let (mut scanner, mut events) = (LoginScanner::default(), Vec::new());
        for mut piece in bytes.chunks(piece_bytes) {
            events.extend(std::iter::from_fn(|| scanner.next_event(&mut piece)));
            assert!(scanner.kept.len() <= KEPT_BYTES);
        }
        events
    }

    proptest! {
        #[test]
        fn only_the_key_of_the_login_is_found(key in vec(any::<u8>(), 8..=260), notice in 0..3000usize, piece in 1..500usize) {
            let bytes = [
                message(b'R', &[0; 4]),
                message(b'N', &vec![b'K'; notice]),
                message(b'K', &key),
                message(b'Z', b"I"),
                message(b'K', &[1; 8]),
            ];
            let key = LoginEvent::Key(CancelKey::parse(&key).unwrap());
            prop_assert_eq!(scan(&bytes.concat(), piece), [key, LoginEvent::Ready]);
        }

        #[test]
        fn events_do_not_depend_on_the_pieces(bytes in vec(select(&b"\0\0\0\0\0\0\x04\x0cREKZ"[..]), 0..60), piece in 1..9usize) {
            prop_assert_eq!(scan(&bytes, piece), scan(&bytes, usize::MAX));
        }

        #[test]
        fn any_text_stays_within_the_message_of_a_refusal(text in "[\\x00CMé]{0,20}") {
            let refusal = Refusal::new(sqlstate::CANNOT_CONNECT_NOW, &text).with_hint(&text);
            let expected = LoginEvent::Error { sqlstate: "57P03".into(), message: text.replace('\0', " ") };
            prop_assert_eq!(scan(&refusal.encode(), 7), [expected]);
        }
    }
}
