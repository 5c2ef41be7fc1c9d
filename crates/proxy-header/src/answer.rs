//! The server's answer to a header.

/// One byte, which the server sends before any byte of PostgreSQL's protocol. After a refusal it closes the connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Answer {
    Accepted = b'+',
    /// The server is starting, stopping, draining or changing its role, or it is a replica and the client needs the writer. Try
    /// another server, or try later.
    Unavailable = b'-',
    /// The header was refused. The server's log has the reason.
    Invalid = b'!',
}

impl Answer {
    pub fn to_byte(self) -> u8 {
        self as u8
    }

    /// Returns `None` for any other byte, such as the `E` of a postmaster that could not fork.
    pub fn from_byte(byte: u8) -> Option<Answer> {
        [Answer::Accepted, Answer::Unavailable, Answer::Invalid]
            .into_iter()
            .find(|answer| answer.to_byte() == byte)
    }
}
