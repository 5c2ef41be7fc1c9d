//! Notes each row that a transaction changes or locks, by six pointers in the heap's table of functions (tableam.h 15.18).
//!
//! Unlike triggers, this sees row locks, and no user can turn it off. Catalogs and TOAST tables are written below this table. The
//! replacements have no pgrx guard, and hold nothing that needs dropping.

use std::cell::Cell;
use std::ffi::c_int;
use std::sync::OnceLock;

use pgrx::pg_guard;
use pgrx::pg_sys::{
    self, BulkInsertStateData, CommandId, ItemPointer, ItemPointerData, LockTupleMode, LockWaitPolicy,
    Relation, Snapshot, TM_FailureData, TM_Result, TupleTableSlot,
};
use sites::{Change, RowLock};

use super::{applier, ddl, transaction};
use crate::os::patch::Patch;
use crate::pg::sites::tables::Table;
use crate::pg::sites::{backend, refuse};
use crate::pg::version::IndexUpdate;

type Slot = *mut TupleTableSlot;

static HEAP: OnceLock<pg_sys::TableAmRoutine> = OnceLock::new();

thread_local! {
    static IS_REPLAYED: Cell<bool> = const { Cell::new(false) };
}

/// Calls the heap's own function.
macro_rules! heap {
    ($name:ident($($argument:expr),*)) => {
        HEAP.get().and_then(|heap| heap.$name).expect("the heap has this function")($($argument),*)
    };
}

pub fn find() -> Vec<Patch> {
    // SAFETY: the address of a constant table.
    let table = unsafe { &*pg_sys::GetHeapamTableAmRoutine() };
    let heap = HEAP.get_or_init(|| *table);
    let ours = pg_sys::TableAmRoutine {
        tuple_insert: Some(tuple_insert),
        multi_insert: Some(multi_insert),
        tuple_complete_speculative: Some(tuple_complete_speculative),
        tuple_update: Some(tuple_update),
        tuple_delete: Some(tuple_delete),
        tuple_lock: Some(tuple_lock),
        ..*heap
    };
    macro_rules! patches {
        ($($name:ident),*) => {
            vec![$(Patch {
                slot: &raw const table.$name as usize,
                expected: heap.$name.map_or(0, |function| function as usize),
                replacement: ours.$name.map_or(0, |function| function as usize),
            }),*]
        };
    }
    patches!(
        tuple_insert,
        multi_insert,
        tuple_complete_speculative,
        tuple_update,
        tuple_delete,
        tuple_lock
    )
}

/// Declares that the next change is one of the journal's. Any other in the applier comes from a user's function.
pub fn expect_replayed_change() {
    IS_REPLAYED.set(true);
}

#[derive(Clone, Copy)]
enum Event {
    Insert(Slot),
    Update(ItemPointerData, Slot, LockTupleMode::Type),
    Delete { place: ItemPointerData, is_move: bool },
    Lock(ItemPointerData, LockTupleMode::Type),
}

/// # Safety
/// The event must just have happened to this table.
#[pg_guard]
unsafe extern "C-unwind" fn note(relation: Relation, event: *const Event) {
    // SAFETY: guaranteed by the caller.
    let (table, event) = unsafe { (Table::new(relation), *event) };
    let locks_catalog = table.is_catalog() && matches!(event, Event::Lock(..));
    if IS_REPLAYED.replace(false) || table.is_private() || locks_catalog || !transaction::begin_write() {
        return;
    }
    if applier::is_this_process() || ddl::is_running() {
        refuse("changes of rows by DDL, by its triggers, or by the functions of an index");
    }
    if table.is_catalog() {
        refuse("direct changes of system catalogs");
    }
    if table.is_unlogged() {
        refuse("unlogged tables");
    }
    // SAFETY: guaranteed by the caller.
    backend::in_scratch_memory(|| unsafe {
        let name = table.name();
        match event {
            Event::Insert(row) => {
                let (row, keys) = &table.describe_new(row);
                transaction::push(&Change::Insert { table: name, row }, keys.iter().copied());
            }
            Event::Update(place, row, mode) => {
                let ((key, old), (row, keys)) = &(table.describe_old(place), table.describe_new(row));
                let keys = RowLock::ALL[mode as usize].keys(*old).chain(keys.iter().copied());
                transaction::push(
                    &Change::Update {
                        table: name,
                        key,
                        row,
                    },
                    keys,
                );
            }
            Event::Delete { place, is_move } => {
                let (key, old) = &table.describe_old(place);
                transaction::push(
                    &Change::Delete {
                        table: name,
                        key,
                        is_move,
                    },
                    RowLock::Exclusive.keys(*old),
                );
            }
            Event::Lock(place, mode) => {
                let ((key, old), lock) = (&table.describe_old(place), RowLock::ALL[mode as usize]);
                transaction::push(
                    &Change::Lock {
                        table: name,
                        key,
                        lock,
                    },
                    lock.keys(*old),
                );
            }
        }
    });
}

unsafe extern "C-unwind" fn tuple_insert(
    table: Relation,
    row: Slot,
    command: CommandId,
    options: c_int,
    bulk: *mut BulkInsertStateData,
) {
    // SAFETY: the arguments that this function was called with.
    unsafe {
        heap!(tuple_insert(table, row, command, options, bulk));
        note(table, &Event::Insert(row));
    }
}

unsafe extern "C-unwind" fn multi_insert(
    table: Relation,
    rows: *mut Slot,
    count: c_int,
    command: CommandId,
    options: c_int,
    bulk: *mut BulkInsertStateData,
) {
    // SAFETY: the arguments that this function was called with.
    unsafe {
        heap!(multi_insert(table, rows, count, command, options, bulk));
        for at in 0..count as usize {
            note(table, &Event::Insert(*rows.add(at)));
        }
    }
}

unsafe extern "C-unwind" fn tuple_complete_speculative(
    table: Relation,
    row: Slot,
    token: u32,
    has_succeeded: bool,
) {
    // SAFETY: the arguments that this function was called with.
    unsafe {
        heap!(tuple_complete_speculative(table, row, token, has_succeeded));
        if has_succeeded {
            note(table, &Event::Insert(row));
        }
    }
}

unsafe extern "C-unwind" fn tuple_update(
    table: Relation,
    place: ItemPointer,
    row: Slot,
    command: CommandId,
    snapshot: Snapshot,
    crosscheck: Snapshot,
    waits: bool,
    failure: *mut TM_FailureData,
    mode: *mut LockTupleMode::Type,
    indexes: *mut IndexUpdate,
) -> TM_Result::Type {
    // SAFETY: the arguments that this function was called with. The place may be that in the slot, which the update changes.
    unsafe {
        let old = *place;
        let result = heap!(tuple_update(
            table, place, row, command, snapshot, crosscheck, waits, failure, mode, indexes
        ));
        if result == TM_Result::TM_Ok {
            note(table, &Event::Update(old, row, *mode));
        }
        result
    }
}

unsafe extern "C-unwind" fn tuple_delete(
    table: Relation,
    place: ItemPointer,
    command: CommandId,
    snapshot: Snapshot,
    crosscheck: Snapshot,
    waits: bool,
    failure: *mut TM_FailureData,
    is_move: bool,
) -> TM_Result::Type {
    // SAFETY: the arguments that this function was called with.
    unsafe {
        let result = heap!(tuple_delete(
            table, place, command, snapshot, crosscheck, waits, failure, is_move
        ));
        if result == TM_Result::TM_Ok {
            note(
                table,
                &Event::Delete {
                    place: *place,
                    is_move,
                },
            );
        }
        result
    }
}

unsafe extern "C-unwind" fn tuple_lock(
    table: Relation,
    place: ItemPointer,
    snapshot: Snapshot,
    row: Slot,
    command: CommandId,
    mode: LockTupleMode::Type,
    policy: LockWaitPolicy::Type,
    flags: u8,
    failure: *mut TM_FailureData,
) -> TM_Result::Type {
    // SAFETY: the arguments that this function was called with. The slot gets the version that was locked.
    unsafe {
        let result = heap!(tuple_lock(
            table, place, snapshot, row, command, mode, policy, flags, failure
        ));
        if result == TM_Result::TM_Ok {
            note(table, &Event::Lock((*row).tts_tid, mode));
        }
        result
    }
}
