//! The checksum of a table's rows. A query would run the functions of the table's indexes while it is planned, as the caller.

use std::ffi::c_int;

use pgrx::pg_sys::{self, Datum, Oid};
use sites::KeyName;

use super::backend::in_scratch_memory;
use super::values;

/// Returns the number of rows in the active snapshot, and the sum of their hashes.
pub fn checksum(table: Oid) -> (u64, u64) {
    let (mut rows, mut sum) = (0, 0u64);
    // SAFETY: in a statement. The arrays have room for each column, and a row is valid until the next one is read.
    unsafe {
        let table = pg_sys::table_open(table, pg_sys::AccessShareLock as c_int);
        assert!(
            (*(*table).rd_rel).relkind as u8 == pg_sys::RELKIND_RELATION,
            "only a plain table has rows"
        );
        let (columns, snapshot) = ((*table).rd_att, pg_sys::GetActiveSnapshot());
        let count = (*columns).natts as usize;
        let (mut values, mut nulls) = (vec![Datum::null(); count], vec![true; count]);
        let scan = pg_sys::systable_beginscan(table, Oid::INVALID, false, snapshot, 0, std::ptr::null_mut());
        while let Some(row) = pg_sys::systable_getnext(scan).as_mut() {
            pg_sys::check_for_interrupts!();
            pg_sys::heap_deform_tuple(row, columns, values.as_mut_ptr(), nulls.as_mut_ptr());
            let bytes = in_scratch_memory(|| values::encode_row(columns, values.as_ptr(), nulls.as_ptr()));
            (rows, sum) = (rows + 1, sum.wrapping_add(KeyName::default().and(&bytes).hash()));
        }
        pg_sys::systable_endscan(scan);
        pg_sys::table_close(table, pg_sys::AccessShareLock as c_int);
    }
    (rows, sum)
}
