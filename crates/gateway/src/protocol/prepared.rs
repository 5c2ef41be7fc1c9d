//! Finds a client's first `Parse` message for a statement with a name.
//!
//! ```text
//!  P │ length, with itself: u32 │ name \0 │ …
//! ```

const HEADER_BYTES: usize = 5;

/// Takes the bytes after the login, in pieces of any size.
#[derive(Default)]
pub struct NamedStatementScanner {
    header: [u8; HEADER_BYTES],
    /// The number of the current message's bytes that have passed.
    seen: usize,
}

impl NamedStatementScanner {
    /// Returns whether `input` has the first byte of such a name.
    pub fn finds(&mut self, mut input: &[u8]) -> bool {
        while let Some(first) = input.first() {
            let mut count = 1;
            if self.seen < HEADER_BYTES {
                self.header[self.seen] = *first;
            } else if self.seen == HEADER_BYTES && self.header[0] == b'P' && *first != 0 {
                return true;
            } else {
                count = input.len().min(self.size() - self.seen);
            }
            (input, self.seen) = (&input[count..], self.seen + count);
            if self.seen >= HEADER_BYTES && self.seen >= self.size() {
                self.seen = 0;
            }
        }
        false
    }

    fn size(&self) -> usize {
        let [_, length @ ..] = self.header;
        1 + u32::from_be_bytes(length) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::message;

    #[test]
    fn only_a_name_in_a_parse_message_is_found() {
        let named = message(b'P', b"s1\0SELECT 1\0\0\0");
        let harmless = [
            message(b'P', b"\0SELECT 1\0\0\0"),
            message(b'S', b""),
            message(b'd', &named),
        ]
        .concat();
        for piece in 1..50 {
            let mut scanner = NamedStatementScanner::default();
            assert!(!harmless.chunks(piece).any(|bytes| scanner.finds(bytes)));
            assert!(named.chunks(piece).any(|bytes| scanner.finds(bytes)));
        }
    }
}
