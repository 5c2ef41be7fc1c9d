//! Rows of tables: their keys and values for the journal, and the same changes at another site.

use std::ffi::{CStr, c_int};
use std::ptr::{null_mut, slice_from_raw_parts};

use pgrx::pg_sys::{self, Datum, ItemPointerData, Oid, Relation, TupleTableSlot};
use sites::{Change, Key, KeyName, Reader, RowLock};

use super::backend::{c_text, in_scratch_memory};
use super::{mismatch, refuse, values};
use crate::pg::version;

const MAX_COLUMNS: usize = pg_sys::INDEX_MAX_KEYS as usize;

/// An open index of a unique or exclusion constraint. If an error passes, the abort closes it.
struct Index(Relation);

impl Index {
    fn form(&self) -> &pg_sys::FormData_pg_index {
        // SAFETY: an open index has its row of pg_index.
        unsafe { &*(*self.0).rd_index }
    }

    /// Returns the table's column for each key, or zero for an expression.
    fn columns(&self) -> &[i16] {
        // SAFETY: the vector has a number for each column, and the keys come first.
        unsafe {
            &*slice_from_raw_parts(
                (&raw const (*(*self.0).rd_index).indkey.values).cast(),
                self.form().indnkeyatts as usize,
            )
        }
    }

    fn is_unique_btree(&self) -> bool {
        // SAFETY: an open relation has its row of pg_class.
        !self.form().indisexclusion && unsafe { (*(*self.0).rd_rel).relam } == pg_sys::BTREE_AM_OID
    }

    /// Returns the equality operator and the collation of a key of a B-tree.
    fn equality(&self, at: usize) -> (Oid, Oid) {
        // SAFETY: the arrays have an element for each key.
        unsafe {
            let (family, input) = (*(*self.0).rd_opfamily.add(at), *(*self.0).rd_opcintype.add(at));
            let operator =
                pg_sys::get_opfamily_member(family, input, input, pg_sys::BTEqualStrategyNumber as i16);
            (operator, *(*self.0).rd_indcollation.add(at))
        }
    }

    /// Returns the name of a row's value in this index, or `None` if that conflicts with nothing. An exclusion constraint has one name
    /// for all values.
    ///
    /// # Safety
    /// `row` must be a row of the index's table.
    unsafe fn name_of(&self, table: KeyName, row: *mut TupleTableSlot) -> Option<KeyName> {
        let mut name = self
            .columns()
            .iter()
            .fold(table, |name, column| name.and(&column.to_le_bytes()));
        if !self.is_unique_btree() {
            return Some(name);
        }
        let (mut keys, mut nulls) = ([Datum::null(); MAX_COLUMNS], [true; MAX_COLUMNS]);
        // SAFETY: guaranteed by the caller. The values live as long as the executor's state.
        unsafe {
            let (info, executor) = (pg_sys::BuildIndexInfo(self.0), pg_sys::CreateExecutorState());
            let context = pg_sys::MakePerTupleExprContext(executor);
            (*context).ecxt_scantuple = row;
            let mut conflicts =
                pg_sys::ExecQual(pg_sys::ExecPrepareQual((*info).ii_Predicate, executor), context);
            if conflicts {
                pg_sys::FormIndexDatum(info, row, executor, keys.as_mut_ptr(), nulls.as_mut_ptr());
                let types = values::column_types((*self.0).rd_att);
                for (at, type_id) in types.into_iter().flatten().take(self.columns().len()).enumerate() {
                    let (equality, collation) = self.equality(at);
                    match nulls[at] {
                        true => conflicts &= self.form().indnullsnotdistinct,
                        false => name = values::hash(name, (type_id, keys[at]), equality, collation),
                    }
                }
            }
            pg_sys::FreeExecutorState(executor);
            conflicts.then_some(name)
        }
    }
}

/// An open table.
#[derive(Clone, Copy)]
pub struct Table(Relation);

impl Table {
    /// # Safety
    /// The relation must be a table, and stay open and locked.
    pub unsafe fn new(relation: Relation) -> Table {
        Table(relation)
    }

    /// Opens a table, whatever the user's privileges. Its lock stays until the transaction ends.
    pub fn open(name: sites::Table<'_>, lock: u32) -> Option<Table> {
        // SAFETY: catalog lookups in a transaction, with C strings.
        unsafe {
            let schema = pg_sys::get_namespace_oid(c_text(name.schema).as_ptr(), true);
            let id = pg_sys::get_relname_relid(c_text(name.name).as_ptr(), schema);
            (id != Oid::INVALID).then(|| Table(pg_sys::table_open(id, lock as c_int)))
        }
    }

    /// Only for the result of [`Table::open`].
    pub fn close(self) {
        // SAFETY: an open relation.
        unsafe { pg_sys::table_close(self.0, pg_sys::NoLock as c_int) }
    }

    fn form(&self) -> &pg_sys::FormData_pg_class {
        // SAFETY: an open relation has its row of pg_class.
        unsafe { &*(*self.0).rd_rel }
    }

    pub fn owner(self) -> Oid {
        self.form().relowner
    }

    pub fn is_catalog(self) -> bool {
        self.form().oid.to_u32() < pg_sys::FirstNormalObjectId
    }

    /// Whether it is temporary, or the new copy of a table that is being rewritten.
    pub fn is_private(self) -> bool {
        self.form().relpersistence as u8 == pg_sys::RELPERSISTENCE_TEMP
            || self.form().relrewrite != Oid::INVALID
    }

    pub fn is_unlogged(self) -> bool {
        self.form().relpersistence as u8 == pg_sys::RELPERSISTENCE_UNLOGGED
    }

    /// The result lives in the current memory context.
    pub fn name(&self) -> sites::Table<'_> {
        // SAFETY: a catalog lookup in a transaction; a table's schema exists. Both are C strings.
        unsafe {
            sites::Table {
                schema: CStr::from_ptr(pg_sys::get_namespace_name(self.form().relnamespace)).to_bytes(),
                name: CStr::from_ptr(self.form().relname.data.as_ptr()).to_bytes(),
            }
        }
    }

    fn key_name(self) -> KeyName {
        let name = self.name();
        KeyName::default().and(name.schema).and(name.name)
    }

    /// Collects the results for each unique index and exclusion constraint.
    fn for_constraints<T>(self, mut visit: impl FnMut(&Index) -> Option<T>) -> Vec<T> {
        // SAFETY: the list is a copy, of OIDs. The table's lock keeps its indexes.
        unsafe {
            let list = pg_sys::RelationGetIndexList(self.0);
            let visit_one = |at| {
                let id = (*(*list).elements.add(at)).oid_value;
                let index = Index(pg_sys::index_open(id, pg_sys::AccessShareLock as c_int));
                if !index.form().indimmediate {
                    refuse("deferrable unique and exclusion constraints");
                }
                let is_constraint = index.form().indisunique || index.form().indisexclusion;
                let result = if is_constraint { visit(&index) } else { None };
                pg_sys::index_close(index.0, pg_sys::NoLock as c_int);
                result
            };
            (0..list.as_ref().map_or(0, |list| list.length as usize))
                .filter_map(visit_one)
                .collect()
        }
    }

    fn with_primary_key<T>(self, mut visit: impl FnMut(&Index) -> T) -> Option<T> {
        let is_primary = |index: &Index| index.form().indisprimary && index.is_unique_btree();
        self.for_constraints(|index| is_primary(index).then(|| visit(index)))
            .pop()
    }

    /// Returns the values of a new row, and a key for each unique value.
    ///
    /// # Safety
    /// `row` must be a row of this table.
    pub unsafe fn describe_new(self, row: *mut TupleTableSlot) -> (Vec<u8>, Vec<Key>) {
        let table = self.key_name();
        // SAFETY: guaranteed by the caller.
        unsafe {
            pg_sys::slot_getallattrs(row);
            let values = values::encode_row((*self.0).rd_att, (*row).tts_values, (*row).tts_isnull);
            (
                values,
                self.for_constraints(|index| index.name_of(table, row).map(KeyName::exclusive)),
            )
        }
    }

    /// Returns the primary key of a row that this transaction has changed or locked, and its name.
    ///
    /// # Safety
    /// `place` must be that of such a row.
    pub unsafe fn describe_old(self, mut place: ItemPointerData) -> (Vec<u8>, KeyName) {
        // SAFETY: guaranteed by the caller, so the version exists. A primary key has only plain columns, and no nulls.
        let described = unsafe {
            let row = pg_sys::table_slot_create(self.0, null_mut());
            assert!(pg_sys::table_tuple_fetch_row_version(
                self.0,
                &raw mut place,
                &raw mut pg_sys::SnapshotAnyData,
                row
            ));
            pg_sys::slot_getallattrs(row);
            let types = values::column_types((*self.0).rd_att);
            let described = self.with_primary_key(|index| {
                let mut key = Vec::new();
                for at in index.columns().iter().map(|column| *column as usize - 1) {
                    values::put(
                        &mut key,
                        types[at].map(|type_id| (type_id, *(*row).tts_values.add(at))),
                    );
                }
                Some(key).zip(index.name_of(self.key_name(), row))
            });
            pg_sys::ExecDropSingleTupleTableSlot(row);
            described.flatten()
        };
        described.unwrap_or_else(|| {
            let name = String::from_utf8_lossy(self.name().name);
            refuse(&format!(
                "changing or locking rows of table \"{name}\", which has no primary key"
            ))
        })
    }

    /// Returns the place of the current row with this primary key.
    fn find(self, key: &[u8]) -> ItemPointerData {
        // SAFETY: there is one value of the right type for each key of the index. The row is read before its scan ends.
        let search = |index: &Index| unsafe {
            let types = values::column_types((*self.0).rd_att);
            let types = index.columns().iter().map(|column| types[*column as usize - 1]);
            let (values, nulls) =
                values::decode_all(Reader::new(key), types).unwrap_or_else(|error| mismatch(error));
            let mut conditions = vec![pg_sys::ScanKeyData::default(); values.len()];
            for (at, condition) in conditions.iter_mut().enumerate() {
                let (equality, collation) = index.equality(at);
                let flags = if nulls[at] { pg_sys::SK_ISNULL as c_int } else { 0 };
                let (strategy, function) =
                    (pg_sys::BTEqualStrategyNumber as u16, pg_sys::get_opcode(equality));
                pg_sys::ScanKeyEntryInitialize(
                    condition,
                    flags,
                    index.columns()[at],
                    strategy,
                    Oid::INVALID,
                    collation,
                    function,
                    values[at],
                );
            }
            let (snapshot, count) = (pg_sys::GetActiveSnapshot(), conditions.len() as c_int);
            let scan = pg_sys::systable_beginscan(
                self.0,
                (*index.0).rd_id,
                true,
                snapshot,
                count,
                conditions.as_mut_ptr(),
            );
            let place = pg_sys::systable_getnext(scan).as_ref().map(|row| row.t_self);
            pg_sys::systable_endscan(scan);
            place
        };
        self.with_primary_key(search)
            .flatten()
            .unwrap_or_else(|| self.lacks_row())
    }

    fn lacks_row(self) -> ! {
        mismatch(format_args!(
            "table \"{}\" lacks a row",
            String::from_utf8_lossy(self.name().name)
        ))
    }

    /// Makes a change of another site, without triggers and without checking any constraint but those of indexes. `allow` is called
    /// before each call of the table's access method.
    pub fn apply(self, change: &Change<'_>, allow: fn()) {
        // SAFETY: in a transaction with an active snapshot, with an open table and the place of one of its rows.
        in_scratch_memory(|| unsafe {
            let (snapshot, command) = (pg_sys::GetActiveSnapshot(), pg_sys::GetCurrentCommandId(true));
            let mut failure = pg_sys::TM_FailureData::default();
            let result = match *change {
                Change::Insert { row, .. } => return self.store(None, row, allow),
                Change::Update { key, row, .. } => return self.store(Some(self.find(key)), row, allow),
                Change::Delete { key, is_move, .. } => {
                    let mut place = self.find(key);
                    allow();
                    pg_sys::table_tuple_delete(
                        self.0,
                        &raw mut place,
                        command,
                        snapshot,
                        null_mut(),
                        true,
                        &raw mut failure,
                        is_move,
                    )
                }
                Change::Lock { key, lock, .. } => {
                    let (mut place, row) = (self.find(key), pg_sys::table_slot_create(self.0, null_mut()));
                    let (wait, flags) = (
                        pg_sys::LockWaitPolicy::LockWaitBlock,
                        pg_sys::TUPLE_LOCK_FLAG_LOCK_UPDATE_IN_PROGRESS as u8,
                    );
                    allow();
                    let result = pg_sys::table_tuple_lock(
                        self.0,
                        &raw mut place,
                        snapshot,
                        row,
                        command,
                        lock as _,
                        wait,
                        flags,
                        &raw mut failure,
                    );
                    pg_sys::ExecDropSingleTupleTableSlot(row);
                    result
                }
                Change::Statement(_) => unreachable!("a statement has no table"),
            };
            if result != pg_sys::TM_Result::TM_Ok {
                self.lacks_row();
            }
        });
    }

    /// Inserts a row or replaces one, like `ExecSimpleRelationInsert` and `ExecSimpleRelationUpdate` (execReplication.c 15.18).
    fn store(self, old: Option<ItemPointerData>, bytes: &[u8], allow: fn()) {
        // SAFETY: as in `apply`. The slot has room for a value of each column.
        unsafe {
            let types = values::column_types((*self.0).rd_att);
            let (values, nulls) =
                values::decode_all(Reader::new(bytes), types).unwrap_or_else(|error| mismatch(error));
            let row = pg_sys::table_slot_create(self.0, null_mut());
            (*row).tts_values.copy_from(values.as_ptr(), values.len());
            (*row).tts_isnull.copy_from(nulls.as_ptr(), nulls.len());
            pg_sys::ExecStoreVirtualTuple(row);
            let mut indexes = version::ALL_INDEXES;
            allow();
            match old {
                None => pg_sys::simple_table_tuple_insert(self.0, row),
                Some(mut old) => pg_sys::simple_table_tuple_update(
                    self.0,
                    &raw mut old,
                    row,
                    pg_sys::GetActiveSnapshot(),
                    &raw mut indexes,
                ),
            }
            if indexes != version::NO_INDEXES {
                let (executor, mut target) =
                    (pg_sys::CreateExecutorState(), pg_sys::ResultRelInfo::default());
                pg_sys::InitResultRelInfo(&raw mut target, self.0, 0, null_mut(), 0);
                pg_sys::ExecOpenIndices(&raw mut target, false);
                version::insert_index_entries(&raw mut target, row, executor, indexes);
                pg_sys::ExecCloseIndices(&raw mut target);
                pg_sys::FreeExecutorState(executor);
            }
            pg_sys::ExecDropSingleTupleTableSlot(row);
        }
    }

    /// Inserts a row into a table that has one column of eight bytes and no index. No hook sees it.
    pub fn insert_number(self, number: u64) {
        let (mut value, mut is_null) = (Datum::from(number), false);
        // SAFETY: an open table, with one value for its one column.
        unsafe {
            let types = values::column_types((*self.0).rd_att);
            assert!(
                types == [Some(pg_sys::PG_LSNOID)],
                "the table has one column of type pg_lsn"
            );
            pg_sys::simple_heap_insert(
                self.0,
                pg_sys::heap_form_tuple((*self.0).rd_att, &raw mut value, &raw mut is_null),
            );
        }
    }
}

const _: () = assert!(RowLock::Exclusive as u32 == pg_sys::LockTupleMode::LockTupleExclusive);
