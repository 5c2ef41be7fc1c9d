//! The statements of clients, and the changes and keys that a site captures from them.

use std::rc::Rc;
use std::time::Duration;

use sites::{Change, FENCE_LEASE, KeyName, RowLock, Table, WriteSet};
use testkit::history::Operation;

use crate::context::{Context, MAX_DELAY};
use crate::mutations::Rule;
use crate::site::{
    CHILDREN, Failure, LIST_COUNT, LISTS, NAMES, PARENTS, RowId, Rows, SCHEMA, Site, Work, children, encode,
    validated,
};

const PARENT_COUNT: usize = 3;
const NAME_COUNT: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Statement {
    Read(u32),
    Append(u32),
    /// Updates a row to the same values, at READ COMMITTED.
    Touch(RowId),
    InsertOrDeleteParent(u32),
    /// The check of a foreign key.
    LockParent(u32),
    InsertChild {
        parent: u32,
        name: u32,
    },
    DeleteChild {
        name: u32,
    },
    /// LOCK TABLE has no key, so the journal may accept a transaction that blocks the applier.
    LockTables,
    Migrate,
}

/// One step of a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// Waits until the site has all acknowledged commits.
    CatchUp,
    /// Gets the fence, and waits until the site has all entries.
    Fence,
    Run(Statement),
    Sleep(Duration),
}

pub fn migration(duration: Duration) -> Vec<Step> {
    vec![Step::Fence, Step::Run(Statement::Migrate), Step::Sleep(duration)]
}

/// Some of these outlast the fence's lease.
pub fn slow_migration(context: &mut Context) -> Vec<Step> {
    migration(if context.random.chance(10) {
        FENCE_LEASE + MAX_DELAY
    } else {
        MAX_DELAY / 4
    })
}

pub fn random_steps(context: &mut Context) -> Vec<Step> {
    let random = &mut context.random;
    if random.below(150) == 0 {
        return migration(random.up_to(MAX_DELAY / 10));
    }
    let mut steps = Vec::new();
    for _ in 0..=random.below(3) {
        let [list, parent, name] =
            [LIST_COUNT as usize, PARENT_COUNT, NAME_COUNT].map(|count| random.below(count) as u32);
        let statements: &[Statement] = match random.below(40) {
            0..10 => &[Statement::Read(list), Statement::Read((list + 1) % LIST_COUNT)],
            10..16 => &[Statement::Append(list)],
            16..21 => &[Statement::Append(list), Statement::Read(list)],
            21..26 => &[Statement::InsertOrDeleteParent(parent)],
            26..28 => &[Statement::Touch((PARENTS, parent))],
            28..34 => &[
                Statement::LockParent(parent),
                Statement::InsertChild { parent, name },
            ],
            34..39 => &[Statement::DeleteChild { name }],
            _ => &[Statement::LockTables],
        };
        steps.extend(statements.iter().copied().map(Step::Run));
        if random.chance(15) {
            steps.push(Step::Sleep(random.up_to(MAX_DELAY / 10)));
        }
    }
    steps
}

pub fn read(list: u32, row: &[u32]) -> Operation {
    Operation::Read {
        list: list.into(),
        values: row[1..].iter().copied().map(u64::from).collect(),
    }
}

/// PostgreSQL's own 40001, for a row that has changed since the snapshot.
pub const CONCURRENT_UPDATE: &str = "concurrent update";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Write {
    Insert,
    Update,
    Delete,
    KeyShare,
}

/// What the statements of one transaction have done.
#[derive(Default)]
pub struct Execution {
    pub work: Work,
    pub writes: WriteSet,
    pub operations: Vec<Operation>,
    snapshot: Option<Rc<Rows>>,
}

impl Execution {
    /// Runs a statement. A blocked one may be repeated.
    pub fn run(
        &mut self,
        statement: Statement,
        site: &mut Site,
        context: &mut Context,
    ) -> Result<(), Failure> {
        let snapshot = self
            .snapshot
            .get_or_insert_with(|| site.current.rows.clone())
            .clone();
        let latest = site.view(&self.work);
        let visible = |id| {
            self.work
                .rows
                .get(&id)
                .cloned()
                .flatten()
                .unwrap_or_else(|| snapshot[&id].clone())
        };
        match statement {
            Statement::Read(list) => self.operations.push(read(list, &visible((LISTS, list)))),
            Statement::Append(list) => {
                let (row, value) = (visible((LISTS, list)), context.unique_number());
                if row != latest[&(LISTS, list)] {
                    return Err(Failure::Invalid(CONCURRENT_UPDATE));
                }
                self.write(
                    Write::Update,
                    LISTS,
                    &[&row[..], &[value]].concat(),
                    site,
                    context,
                )?;
                self.operations.push(Operation::Append {
                    list: list.into(),
                    value: value.into(),
                });
            }
            Statement::Touch((table, key)) => self.write(Write::Update, table, &[key], site, context)?,
            Statement::InsertOrDeleteParent(parent) => {
                if children(&latest).any(|child| child[1] == parent) {
                    return Err(Failure::Invalid("the parent has children"));
                }
                let write = if latest.contains_key(&(PARENTS, parent)) {
                    Write::Delete
                } else {
                    Write::Insert
                };
                self.write(write, PARENTS, &[parent], site, context)?;
            }
            Statement::LockParent(parent) => {
                self.write(Write::KeyShare, PARENTS, &[parent], site, context)?
            }
            Statement::InsertChild { parent, name } => {
                let row = [site.draw(context), parent, name];
                self.write(Write::Insert, CHILDREN, &row, site, context)?;
            }
            Statement::DeleteChild { name } => {
                if let Some(child) = children(&latest).find(|child| child[2] == name) {
                    self.write(Write::Delete, CHILDREN, child, site, context)?;
                }
            }
            Statement::LockTables => site.lock(self.work.token, SCHEMA, RowLock::Exclusive)?,
            Statement::Migrate => {
                let change = Change::Statement(sites::Statement {
                    text: &validated(&latest),
                    current_user: b"owner",
                    session_user: b"owner",
                    start_times: [0; 2],
                    settings: Vec::new(),
                });
                site.execute(&mut self.work, &change)?;
                self.writes.push(&change, []);
            }
        }
        Ok(())
    }

    /// Changes or locks a row, and captures that.
    fn write(
        &mut self,
        write: Write,
        table: u8,
        columns: &[u32],
        site: &mut Site,
        context: &Context,
    ) -> Result<(), Failure> {
        let name_of = |table: u8, value: u32| KeyName::default().and(&[table]).and(&value.to_le_bytes());
        let name = name_of(table, columns[0]);
        let mut keys = Vec::new();
        match write {
            Write::Insert => keys.push(name.exclusive()),
            Write::Update if table != LISTS || context.keeps(Rule::ContentKeys) => {
                keys.extend(RowLock::NoKeyExclusive.keys(name))
            }
            Write::KeyShare if context.keeps(Rule::ExistenceKeys) => {
                keys.extend(RowLock::KeyShare.keys(name))
            }
            Write::Delete => keys.extend(RowLock::Exclusive.keys(name)),
            Write::Update | Write::KeyShare => {}
        }
        if (write, table) == (Write::Insert, CHILDREN) && context.keeps(Rule::UniqueKeys) {
            keys.push(name_of(NAMES, columns[2]).exclusive());
        }
        let (key, row) = (&encode(&columns[..1]), &encode(columns));
        let table = Table {
            schema: &encode(&site.current.rows[&SCHEMA]),
            name: &[table],
        };
        let change = match write {
            Write::Insert => Change::Insert { table, row },
            Write::Update => Change::Update { table, key, row },
            Write::Delete => Change::Delete {
                table,
                key,
                is_move: false,
            },
            Write::KeyShare => Change::Lock {
                table,
                key,
                lock: RowLock::KeyShare,
            },
        };
        site.execute(&mut self.work, &change)?;
        self.writes.push(&change, keys);
        Ok(())
    }
}
