//! PostgreSQL at one site: snapshots, row locks, unique keys, a sequence, and commits that become durable later.
//!
//! ```sql
//! CREATE TABLE lists (id int PRIMARY KEY, elements int[]);
//! CREATE TABLE parents (id int PRIMARY KEY);
//! CREATE TABLE children (id serial PRIMARY KEY, parent int REFERENCES parents, name int UNIQUE);
//! ```
//!
//! The only DDL validates all rows and renames the schema. So it fails to apply after a change that it has not seen,
//! and so does a change that has not seen it.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use sites::{Change, Position, RowLock, Token};

use crate::context::Context;
use crate::mutations::Rule;

pub const LISTS: u8 = b'l';
pub const PARENTS: u8 = b'p';
pub const CHILDREN: u8 = b'c';
/// The unique index on `children.name`, in which an insert waits for another one.
pub const NAMES: u8 = b'n';
/// The row with the schema's name. Its lock stands for the locks of all tables.
pub const SCHEMA: RowId = (b's', 0);
pub const LIST_COUNT: u32 = 5;
/// A parent that is never deleted.
pub const HOT_ROW: RowId = (PARENTS, 99);

/// A table and a primary key.
pub type RowId = (u8, u32);
/// The first column is the primary key.
pub type Row = Rc<[u32]>;
pub type Rows = BTreeMap<RowId, Row>;

pub fn encode(columns: &[u32]) -> Vec<u8> {
    columns.iter().flat_map(|column| column.to_le_bytes()).collect()
}

pub fn decode(bytes: &[u8]) -> Row {
    bytes
        .as_chunks()
        .0
        .iter()
        .copied()
        .map(u32::from_le_bytes)
        .collect()
}

pub fn children(rows: &Rows) -> impl Iterator<Item = &Row> {
    rows.range((CHILDREN, 0)..=(CHILDREN, u32::MAX))
        .map(|(_, row)| row)
}

/// Returns what DDL depends on: the schema's name and the size of all rows.
pub fn validated(rows: &Rows) -> Vec<u8> {
    encode(&[rows[&SCHEMA][1], rows.values().map(|row| row.len() as u32).sum()])
}

/// The uncommitted rows of a transaction. The applier's token is zero.
#[derive(Default)]
pub struct Work {
    pub token: Token,
    pub rows: BTreeMap<RowId, Option<Row>>,
}

pub enum Failure {
    /// These transactions hold a conflicting lock.
    Blocked(Vec<Token>),
    Invalid(&'static str),
}

/// The state after some record of the site's log.
#[derive(Clone, Default)]
pub struct Stored {
    pub log_end: u64,
    /// A snapshot is a clone of this pointer.
    pub rows: Rc<Rows>,
    pub position: Position,
    draws: u32,
}

#[derive(Default)]
pub struct Site {
    pub number: usize,
    pub current: Stored,
    flushing: Stored,
    pub durable: Stored,
    /// Unlike the stored position, this includes empty entries.
    pub applied: Position,
    pub has_caught_up: bool,
    locks: Vec<(Token, RowId, RowLock)>,
    /// The transactions whose requests may have left.
    pub submitted: BTreeSet<Token>,
    pub turn: Option<(Token, Position)>,
    /// The transactions that the applier has waited for.
    pub losers: BTreeSet<Token>,
    pub fences: BTreeSet<Token>,
}

impl Site {
    pub fn new(number: usize) -> Site {
        let ids = (0..LIST_COUNT).map(|list| (LISTS, list)).chain([HOT_ROW]);
        let mut rows = Rows::from_iter(ids.map(|id| (id, Row::from([id.1]))));
        rows.insert(SCHEMA, Row::from([0, 1]));
        Site::start(
            number,
            Stored {
                rows: Rc::new(rows),
                ..Stored::default()
            },
        )
    }

    fn start(number: usize, stored: Stored) -> Site {
        Site {
            number,
            applied: stored.position,
            current: stored.clone(),
            flushing: stored.clone(),
            durable: stored,
            ..Site::default()
        }
    }

    pub fn crash(&mut self, context: &mut Context) {
        let survivor = context.random.pick(&[&self.durable, &self.flushing]).clone();
        if survivor.position < self.current.position {
            context.count("commits taken back by a crash");
        }
        *self = Site::start(self.number, survivor);
    }

    /// Completes one flush of the log, and begins the next.
    pub fn flush(&mut self) {
        self.durable = std::mem::replace(&mut self.flushing, self.current.clone());
    }

    pub fn draw(&mut self, context: &Context) -> u32 {
        self.current.log_end += 1;
        self.current.draws += 1;
        8 * self.current.draws
            + if context.keeps(Rule::StripeSequences) {
                self.number as u32
            } else {
                0
            }
    }

    /// Returns the latest committed rows with a transaction's changes, as constraints see them.
    pub fn view(&self, work: &Work) -> Rc<Rows> {
        let mut rows = self.current.rows.clone();
        for (id, row) in &work.rows {
            match row {
                Some(row) => Rc::make_mut(&mut rows).insert(*id, row.clone()),
                None => Rc::make_mut(&mut rows).remove(id),
            };
        }
        rows
    }

    pub fn lock(&mut self, token: Token, id: RowId, mode: RowLock) -> Result<(), Failure> {
        // PostgreSQL's table of conflicting row locks is a triangle. The product's keys are not used here.
        let conflicts = |held: RowLock| held as u8 + mode as u8 >= RowLock::Exclusive as u8;
        let locks = self
            .locks
            .iter()
            .filter(|(holder, row, held)| *holder != token && *row == id && conflicts(*held));
        let blockers = Vec::from_iter(locks.map(|(holder, ..)| *holder));
        if !blockers.is_empty() {
            return Err(Failure::Blocked(blockers));
        }
        if !self.locks.contains(&(token, id, mode)) {
            self.locks.push((token, id, mode));
        }
        Ok(())
    }

    /// Makes a change with its locks, for a session or the applier. Foreign keys are the session's task. A blocked call may be
    /// repeated.
    pub fn execute(&mut self, work: &mut Work, change: &Change<'_>) -> Result<(), Failure> {
        let require = |holds: bool, error| {
            if holds {
                Ok(())
            } else {
                Err(Failure::Invalid(error))
            }
        };
        let rows = self.view(work);
        let (table, columns, mode) = match change {
            Change::Insert { table, row } => (table, decode(row), RowLock::Exclusive),
            Change::Update { table, row, .. } => (table, decode(row), RowLock::NoKeyExclusive),
            Change::Delete { table, key, .. } => (table, decode(key), RowLock::Exclusive),
            Change::Lock { table, key, lock } => (table, decode(key), *lock),
            Change::Statement(statement) => {
                self.lock(work.token, SCHEMA, RowLock::Exclusive)?;
                require(
                    statement.text == validated(&rows),
                    "the DDL has validated other rows",
                )?;
                work.rows
                    .insert(SCHEMA, Some(Row::from([0, rows[&SCHEMA][1] + 1])));
                return Ok(());
            }
        };
        let (id, is_insert) = (
            (table.name[0], columns[0]),
            matches!(change, Change::Insert { .. }),
        );
        self.lock(work.token, SCHEMA, RowLock::KeyShare)?;
        require(decode(table.schema) == rows[&SCHEMA], "the schema does not exist")?;
        self.lock(work.token, id, mode)?;
        require(is_insert || rows.contains_key(&id), "the row does not exist")?;
        require(!is_insert || !rows.contains_key(&id), "duplicate primary key")?;
        if is_insert && id.0 == CHILDREN {
            self.lock(work.token, (NAMES, columns[2]), RowLock::Exclusive)?;
            require(
                children(&rows).all(|child| child[2] != columns[2]),
                "duplicate name",
            )?;
        }
        match change {
            Change::Lock { .. } => None,
            Change::Delete { .. } => work.rows.insert(id, None),
            _ => work.rows.insert(id, Some(columns)),
        };
        Ok(())
    }

    /// Commits without waiting for the site's log. The locks remain until [`Site::release`].
    pub fn commit(&mut self, work: &Work, position: Position, context: &mut Context) {
        self.current.rows = self.view(work);
        self.current.log_end += 1;
        if context.keeps(Rule::PositionCommitsWithRows) || work.token == Token(0) {
            self.current.position = position;
        }
        self.advance(position, context);
    }

    pub fn advance(&mut self, position: Position, context: &mut Context) {
        context.trace(("site reaches", self.number, position));
        self.applied = position;
        context
            .checkers
            .check_rows(self.number, position, &self.current.rows);
    }

    pub fn release(&mut self, token: Token) {
        self.locks.retain(|(holder, ..)| *holder != token);
        for tokens in [&mut self.submitted, &mut self.losers, &mut self.fences] {
            tokens.remove(&token);
        }
    }
}
