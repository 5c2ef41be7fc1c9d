//! Requests to the journal, its answers, and its entries. Each begins with the format's version and a tag.

use crate::bytes::{FormatError, Reader, put_bytes, put_count};
use crate::key::Key;

/// Also covers how keys are named and how the extension encodes values, because all sites must agree on both.
const VERSION: u8 = 1;

/// The end of an entry in the journal's WAL. Zero is before all entries.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct Position(pub u64);

impl std::fmt::Display for Position {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{:X}/{:X}", self.0 >> 32, self.0 as u32)
    }
}

/// The random name of one transaction. It is never zero.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct Token(pub u64);

/// A session that competes for keys.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Contender {
    /// Random, and the same for all transactions of the session.
    pub session: u64,
    /// How many of its transactions in a row have lost a conflict.
    pub losses: u32,
}

/// A transaction that asks to commit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Proposal<'a> {
    pub token: Token,
    /// What the site had applied when the transaction ended, or when it first changed the schema. The site's own locks have
    /// judged all entries up to here.
    pub base: Position,
    /// Such a transaction conflicts with all others.
    pub changes_schema: bool,
    pub contender: Contender,
    pub keys: Vec<Key>,
    /// The journal does not read them. See [`crate::Changes`].
    pub changes: &'a [u8],
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Request<'a> {
    /// Asks for a position that no acknowledged commit is above.
    Latest,
    Commit(Proposal<'a>),
    /// Logs an entry after which this transaction is never accepted, and lifts its fence.
    Cancel(Token),
    /// Refuses all commits but this one for a time, and asks for the position of the last entry.
    Fence(Token),
    /// Extends the fence, if this transaction still has it.
    Renew(Token),
    /// Logs an entry at which all sites compute checksums.
    Verify,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// An entry above the base has a conflicting key, or changes the schema, or cancels the transaction.
    Conflict = 1,
    /// Another transaction is changing the schema.
    Fenced = 2,
    /// A session that has lost more often goes first.
    Reserved = 3,
    /// The base is not a position of the journal's current run.
    Outdated = 4,
}

impl Refusal {
    /// Whether it counts for [`Contender::losses`]. A reservation does not: a near session can try so often during one that it
    /// would take it over.
    pub fn is_loss(self) -> bool {
        self == Refusal::Conflict
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Answer {
    /// May only be sent when the journal is durable up to this position.
    Accepted(Position),
    Refused(Refusal),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Entry<'a> {
    /// The position of the entry before it. Zero in the first entry after a start, when the journal does not know it.
    pub previous: Position,
    pub content: Content<'a>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Content<'a> {
    /// A start or a cancellation. Only its position matters.
    Empty,
    Verify,
    Commit {
        token: Token,
        changes_schema: bool,
        changes: &'a [u8],
    },
}

fn begin(tag: u8, number: u64) -> Vec<u8> {
    [&[VERSION, tag][..], &number.to_le_bytes()].concat()
}

/// Reads what [`begin`] has written.
fn open(bytes: &[u8]) -> Result<(u8, u64, Reader<'_>), FormatError> {
    let mut reader = Reader::new(bytes);
    match reader.u8()? {
        VERSION => Ok((reader.u8()?, reader.u64()?, reader)),
        other => Err(FormatError::Version(other)),
    }
}

impl<'a> Request<'a> {
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Request::Latest => begin(b'l', 0),
            Request::Cancel(token) => begin(b'x', token.0),
            Request::Fence(token) => begin(b'f', token.0),
            Request::Renew(token) => begin(b'r', token.0),
            Request::Verify => begin(b'v', 0),
            Request::Commit(proposal) => {
                let mut out = begin(b'c', proposal.token.0);
                out.extend(proposal.base.0.to_le_bytes());
                out.push(proposal.changes_schema.into());
                out.extend(proposal.contender.session.to_le_bytes());
                out.extend(proposal.contender.losses.to_le_bytes());
                put_count(&mut out, proposal.keys.len());
                out.extend(proposal.keys.iter().flat_map(|key| key.0.to_le_bytes()));
                put_bytes(&mut out, proposal.changes);
                out
            }
        }
    }

    pub fn decode(bytes: &'a [u8]) -> Result<Request<'a>, FormatError> {
        let (tag, number, mut reader) = open(bytes)?;
        let token = Token(number);
        let request = match tag {
            b'l' => Request::Latest,
            b'x' => Request::Cancel(token),
            b'f' => Request::Fence(token),
            b'r' => Request::Renew(token),
            b'v' => Request::Verify,
            b'c' => Request::Commit(Proposal {
                token,
                base: Position(reader.u64()?),
                changes_schema: reader.bool()?,
                contender: Contender {
                    session: reader.u64()?,
                    losses: reader.u32()?,
                },
                keys: (0..reader.u32()?)
                    .map(|_| reader.u64().map(Key))
                    .collect::<Result<_, _>>()?,
                changes: reader.bytes()?,
            }),
            _ => return Err(FormatError::Tag(tag)),
        };
        reader.finish().map(|()| request)
    }
}

impl Answer {
    pub fn encode(self) -> Vec<u8> {
        match self {
            Answer::Accepted(position) => begin(0, position.0),
            Answer::Refused(refusal) => begin(refusal as u8, 0),
        }
    }

    pub fn decode(bytes: &[u8]) -> Result<Answer, FormatError> {
        let (tag, number, reader) = open(bytes)?;
        reader.finish()?;
        match tag {
            0 => Ok(Answer::Accepted(Position(number))),
            1 => Ok(Answer::Refused(Refusal::Conflict)),
            2 => Ok(Answer::Refused(Refusal::Fenced)),
            3 => Ok(Answer::Refused(Refusal::Reserved)),
            4 => Ok(Answer::Refused(Refusal::Outdated)),
            _ => Err(FormatError::Tag(tag)),
        }
    }
}

impl<'a> Entry<'a> {
    pub fn encode(&self) -> Vec<u8> {
        match self.content {
            Content::Empty => begin(b'E', self.previous.0),
            Content::Verify => begin(b'V', self.previous.0),
            Content::Commit {
                token,
                changes_schema,
                changes,
            } => {
                let mut out = begin(b'C', self.previous.0);
                out.extend(token.0.to_le_bytes());
                out.push(changes_schema.into());
                put_bytes(&mut out, changes);
                out
            }
        }
    }

    pub fn decode(bytes: &'a [u8]) -> Result<Entry<'a>, FormatError> {
        let (tag, previous, mut reader) = open(bytes)?;
        let content = match tag {
            b'E' => Content::Empty,
            b'V' => Content::Verify,
            b'C' => Content::Commit {
                token: Token(reader.u64()?),
                changes_schema: reader.bool()?,
                changes: reader.bytes()?,
            },
            _ => return Err(FormatError::Tag(tag)),
        };
        let previous = Position(previous);
        reader.finish().map(|()| Entry { previous, content })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Changes;

    fn proposal() -> Request<'static> {
        Request::Commit(Proposal {
            token: Token(7),
            base: Position(9),
            changes_schema: true,
            contender: Contender {
                session: 3,
                losses: 2,
            },
            keys: vec![Key(4), Key(5)],
            changes: b"rows",
        })
    }

    #[test]
    fn messages_are_read_as_they_were_written() {
        let token = Token(1);
        let tokens = [
            Request::Cancel(token),
            Request::Fence(token),
            Request::Renew(token),
        ];
        for request in [Request::Latest, Request::Verify, proposal()]
            .into_iter()
            .chain(tokens)
        {
            assert_eq!(Request::decode(&request.encode()), Ok(request));
        }
        let refusals = [
            Refusal::Conflict,
            Refusal::Fenced,
            Refusal::Reserved,
            Refusal::Outdated,
        ];
        for answer in refusals
            .map(Answer::Refused)
            .into_iter()
            .chain([Answer::Accepted(Position(5))])
        {
            assert_eq!(Answer::decode(&answer.encode()), Ok(answer));
        }
    }

    #[test]
    fn the_bytes_of_an_entry_stay_as_they_are() {
        let entry = Entry {
            previous: Position(2),
            content: Content::Commit {
                token: Token(3),
                changes_schema: false,
                changes: b"ab",
            },
        };
        let bytes = b"\x01C\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\0\x02\0\0\0ab";
        assert_eq!(entry.encode(), bytes);
        assert_eq!(Entry::decode(bytes), Ok(entry));
    }

    #[test]
    fn a_cut_or_extended_request_or_one_of_another_version_is_refused() {
        let bytes = proposal().encode();
        for length in 0..bytes.len() {
            assert_eq!(Request::decode(&bytes[..length]), Err(FormatError::Truncated));
        }
        assert_eq!(
            Request::decode(&[&bytes[..], &[0]].concat()),
            Err(FormatError::Trailing)
        );
        assert_eq!(
            Request::decode(&[&[2], &bytes[1..]].concat()),
            Err(FormatError::Version(2))
        );
    }

    proptest! {
        #[test]
        fn no_bytes_make_a_reader_panic(tag in "[cCIUDLS]", rest: Vec<u8>) {
            let bytes = [&[VERSION], tag.as_bytes(), &rest].concat();
            let _ = (Request::decode(&bytes), Entry::decode(&bytes), Answer::decode(&bytes));
            prop_assert!(Changes::new(&bytes[1..]).count() <= bytes.len());
        }
    }
}
