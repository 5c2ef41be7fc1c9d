//! The journal's entries, from the site's logical slot ("Streaming Replication Protocol" and "Logical Replication Message Formats" in
//! the manual of 15). A walsender reads only durable WAL.

use std::time::{Duration, Instant};

use sites::Position;

use super::connection::{self, TICK};
use super::journal::PREFIX;
use super::state::{Trouble, site};
use crate::pg::forward::libpq::Connection;
use crate::pg::sites::backend::{self, c_text};

/// How often to ask a silent walsender for a sign of life.
const STATUS_PERIOD: Duration = Duration::from_secs(1);
/// The bytes of `XLogData` before its content.
const DATA_HEADER: usize = 25;

pub struct Stream {
    connection: Connection,
    /// The walsender's position. It does not end at a shutdown until this is reported.
    received: u64,
    reported_at: Instant,
    /// Since when a reply is due.
    asked_at: Option<Instant>,
}

fn number_at(message: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_be_bytes(*message.get(at..)?.first_chunk()?))
}

/// Returns the position and the content of a non-transactional message with the journal's prefix.
fn entry_in(message: &[u8]) -> Option<(Position, &[u8])> {
    let rest = message.get(DATA_HEADER..)?.strip_prefix(b"M\0")?;
    let content = rest
        .get(8..)?
        .strip_prefix(PREFIX.to_bytes_with_nul())?
        .get(4..)?;
    Some((Position(number_at(rest, 0)?), content))
}

impl Stream {
    /// `check` is the statement by which the journal admits this site, and returns the name of its slot.
    pub fn open(check: &[u8], after: Position) -> Result<Stream, Trouble> {
        let connection = connection::connect(&c_text(site().conninfo.get().as_bytes()), true, &|| false)?;
        let deadline = Instant::now() + connection::silence_timeout();
        let is_over = || Instant::now() >= deadline;
        let slot = connection::command(&connection, &c_text(check), false, &is_over)?;
        let start = format!(
            "START_REPLICATION SLOT {} LOGICAL {after} (proto_version '1', publication_names 'pg_quorum_journal', messages 'true')",
            String::from_utf8_lossy(&slot)
        );
        connection::command(&connection, &c_text(start.as_bytes()), true, &is_over)?;
        Ok(Stream {
            connection,
            received: after.0,
            reported_at: Instant::now(),
            asked_at: None,
        })
    }

    /// Returns the next entry, if it has arrived.
    pub fn next(&mut self) -> Result<Option<(Position, Vec<u8>)>, Trouble> {
        loop {
            let message = match self.connection.copy_data()? {
                Some(message) => Some(message),
                None => self
                    .connection
                    .receive()
                    .and_then(|()| self.connection.copy_data())?,
            };
            let Some(message) = message else {
                return Ok(None);
            };
            self.asked_at = None;
            self.received = self.received.max(number_at(&message, 1).unwrap_or(0));
            match message[..] {
                [b'k', .., 1] => self.report(None, false)?,
                [b'w', ..] => {
                    if let Some((position, content)) = entry_in(&message) {
                        return Ok(Some((position, content.to_vec())));
                    }
                }
                _ => {}
            }
        }
    }

    /// Lets the journal forget the entries up to this position.
    pub fn confirm(&mut self, position: Position) -> Result<(), Trouble> {
        self.report(Some(position), false)
    }

    /// Shows that the site is alive, if that is due.
    pub fn keep_alive(&mut self) -> Result<(), Trouble> {
        if self.reported_at.elapsed() < STATUS_PERIOD {
            return Ok(());
        }
        self.asked_at.get_or_insert_with(Instant::now);
        self.report(None, true)
    }

    /// Sleeps until there may be an entry. Call this when [`Stream::next`] has had none.
    pub fn sleep(&mut self) -> Result<(), Trouble> {
        if self
            .asked_at
            .is_some_and(|at| at.elapsed() > connection::silence_timeout())
        {
            return Err(Trouble::Unavailable("the journal's stream is silent".to_owned()));
        }
        let wants_to_write = self.connection.flush()?;
        backend::sleep(Some((self.connection.socket(), wants_to_write)), TICK);
        // Part of a large entry is a sign of life, too.
        if self.connection.poll(false, Duration::ZERO) {
            self.asked_at = None;
        }
        Ok(())
    }

    /// Sends a status update. Without a flushed position, the slot stays, and a shutdown goes by the received one (`WalSndDone`,
    /// walsender.c 15.18).
    fn report(&mut self, flushed: Option<Position>, wants_reply: bool) -> Result<(), Trouble> {
        let numbers = [self.received, flushed.unwrap_or_default().0, 0, 0].map(u64::to_be_bytes);
        self.connection
            .send_copy_data(&[b"r", numbers.as_flattened(), &[wants_reply.into()]].concat())?;
        self.connection.flush()?;
        self.reported_at = Instant::now();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_journals_own_non_transactional_messages_are_entries() {
        let message = |flags: u8, prefix: &[u8]| {
            [
                &[b'w'; DATA_HEADER][..],
                &[b'M', flags],
                &7u64.to_be_bytes(),
                prefix,
                b"\0\0\0\0\x02ab",
            ]
            .concat()
        };
        assert_eq!(
            entry_in(&message(0, PREFIX.to_bytes())),
            Some((Position(7), &b"ab"[..]))
        );
        assert_eq!(entry_in(&message(1, PREFIX.to_bytes())), None);
        assert_eq!(entry_in(&message(0, b"pg_quorum journal 2")), None);
    }
}
