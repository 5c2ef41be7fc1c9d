//! The changes of a transaction, in the order in which it made them. Names and texts are in the database's encoding.

use crate::bytes::{FormatError, Reader, put_bytes, put_count};
use crate::key::{Key, RowLock};

/// Tables go by name, because their OIDs differ between sites.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Table<'a> {
    pub schema: &'a [u8],
    pub name: &'a [u8],
}

/// DDL, with all that its meaning depends on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Statement<'a> {
    pub text: &'a [u8],
    pub current_user: &'a [u8],
    pub session_user: &'a [u8],
    /// When the transaction and the statement began, as `TimestampTz`. A literal such as `'today'` depends on it.
    pub start_times: [i64; 2],
    /// Names and values.
    pub settings: Vec<(&'a [u8], &'a [u8])>,
}

/// `key` has the values of the old row's primary key, and `row` all values of the new one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change<'a> {
    Insert {
        table: Table<'a>,
        row: &'a [u8],
    },
    Update {
        table: Table<'a>,
        key: &'a [u8],
        row: &'a [u8],
    },
    /// `is_move`: the row goes to another partition.
    Delete {
        table: Table<'a>,
        key: &'a [u8],
        is_move: bool,
    },
    /// The applier takes the lock too, so that it meets the local transactions that conflict with it.
    Lock {
        table: Table<'a>,
        key: &'a [u8],
        lock: RowLock,
    },
    Statement(Statement<'a>),
}

impl<'a> Change<'a> {
    fn encode(&self, out: &mut Vec<u8>) {
        let mut put = |tags: &[u8], parts: &[&[u8]]| {
            out.extend_from_slice(tags);
            parts.iter().for_each(|part| put_bytes(out, part));
        };
        match self {
            Change::Insert { table, row } => put(b"I", &[table.schema, table.name, row]),
            Change::Update { table, key, row } => put(b"U", &[table.schema, table.name, key, row]),
            Change::Delete { table, key, is_move } => {
                put(&[b'D', u8::from(*is_move)], &[table.schema, table.name, key])
            }
            Change::Lock { table, key, lock } => put(&[b'L', *lock as u8], &[table.schema, table.name, key]),
            Change::Statement(statement) => {
                put(
                    b"S",
                    &[statement.text, statement.current_user, statement.session_user],
                );
                out.extend(statement.start_times.iter().flat_map(|time| time.to_le_bytes()));
                put_count(out, statement.settings.len());
                for (name, value) in &statement.settings {
                    put_bytes(out, name);
                    put_bytes(out, value);
                }
            }
        }
    }

    fn decode(reader: &mut Reader<'a>) -> Result<Change<'a>, FormatError> {
        let table = |reader: &mut Reader<'a>| {
            Ok(Table {
                schema: reader.bytes()?,
                name: reader.bytes()?,
            })
        };
        Ok(match reader.u8()? {
            b'I' => Change::Insert {
                table: table(reader)?,
                row: reader.bytes()?,
            },
            b'U' => Change::Update {
                table: table(reader)?,
                key: reader.bytes()?,
                row: reader.bytes()?,
            },
            b'D' => Change::Delete {
                is_move: reader.bool()?,
                table: table(reader)?,
                key: reader.bytes()?,
            },
            b'L' => {
                let mode = reader.u8()?;
                Change::Lock {
                    lock: *RowLock::ALL
                        .get(usize::from(mode))
                        .ok_or(FormatError::Tag(mode))?,
                    table: table(reader)?,
                    key: reader.bytes()?,
                }
            }
            b'S' => Change::Statement(Statement {
                text: reader.bytes()?,
                current_user: reader.bytes()?,
                session_user: reader.bytes()?,
                start_times: [reader.u64()?.cast_signed(), reader.u64()?.cast_signed()],
                settings: (0..reader.u32()?)
                    .map(|_| Ok((reader.bytes()?, reader.bytes()?)))
                    .collect::<Result<_, _>>()?,
            }),
            tag => return Err(FormatError::Tag(tag)),
        })
    }
}

/// Reads the changes of an entry. It ends after the first error.
#[derive(Debug)]
pub struct Changes<'a>(Reader<'a>);

impl<'a> Changes<'a> {
    pub fn new(bytes: &'a [u8]) -> Changes<'a> {
        Changes(Reader::new(bytes))
    }
}

impl<'a> Iterator for Changes<'a> {
    type Item = Result<Change<'a>, FormatError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        Some(Change::decode(&mut self.0).inspect_err(|_| self.0 = Reader::new(&[])))
    }
}

/// The changes and keys of a running transaction.
#[derive(Default, Debug)]
pub struct WriteSet {
    changes: Vec<u8>,
    keys: Vec<Key>,
    statements: usize,
}

/// The size of a [`WriteSet`] at a savepoint. The default is that of an empty one.
#[derive(Clone, Copy, Default, Debug)]
pub struct Mark {
    changes: usize,
    keys: usize,
    statements: usize,
}

impl WriteSet {
    /// The most that a transaction may send. Journal and appliers hold an entry in memory.
    pub const MAX_BYTES: usize = 64 << 20;

    pub fn push(&mut self, change: &Change<'_>, keys: impl IntoIterator<Item = Key>) {
        change.encode(&mut self.changes);
        self.keys.extend(keys);
        self.statements += usize::from(matches!(change, Change::Statement(_)));
    }

    pub fn mark(&self) -> Mark {
        Mark {
            changes: self.changes.len(),
            keys: self.keys.len(),
            statements: self.statements,
        }
    }

    pub fn roll_back(&mut self, mark: Mark) {
        self.changes.truncate(mark.changes);
        self.keys.truncate(mark.keys);
        self.statements = mark.statements;
    }

    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    pub fn is_too_large(&self) -> bool {
        self.changes.len() + size_of_val(&self.keys[..]) > WriteSet::MAX_BYTES
    }

    pub fn changes_schema(&self) -> bool {
        self.statements > 0
    }

    pub fn changes(&self) -> &[u8] {
        &self.changes
    }

    /// Returns each key once.
    pub fn keys(&self) -> Vec<Key> {
        let mut keys = self.keys.clone();
        keys.sort_unstable();
        keys.dedup();
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn examples() -> Vec<Change<'static>> {
        let (table, key, row) = (
            Table {
                schema: b"public",
                name: b"t",
            },
            b"key",
            b"row",
        );
        vec![
            Change::Insert { table, row },
            Change::Update { table, key, row },
            Change::Delete {
                table,
                key,
                is_move: true,
            },
            Change::Lock {
                table,
                key,
                lock: RowLock::Share,
            },
            Change::Statement(Statement {
                text: b"DROP TABLE t",
                current_user: b"owner",
                session_user: b"login",
                start_times: [-1, 2],
                settings: vec![(b"search_path", b"public")],
            }),
        ]
    }

    #[test]
    fn changes_are_read_in_their_order() {
        let mut set = WriteSet::default();
        examples().iter().for_each(|change| set.push(change, [Key(1)]));
        assert_eq!(
            Changes::new(set.changes()).collect::<Result<Vec<_>, _>>(),
            Ok(examples())
        );
        assert_eq!(set.keys(), [Key(1)]);
    }

    #[test]
    fn a_rollback_forgets_changes_keys_and_statements() {
        let mut set = WriteSet::default();
        set.push(&examples()[0], [Key(1)]);
        let mark = set.mark();
        set.push(&examples()[4], [Key(2)]);
        assert!(set.changes_schema());
        set.roll_back(mark);
        assert!(!set.changes_schema());
        assert_eq!(
            (Changes::new(set.changes()).count(), set.keys()),
            (1, vec![Key(1)])
        );
    }
}
