//! Calls the function behind the view `pg_stat_statements` without an entry in the catalogs, which a replica could not create.

use std::ffi::{CStr, c_char};
use std::ptr::{null, null_mut};

use pgrx::FromDatum;
use pgrx::pg_sys::ffi::pg_guard_ffi_boundary;
use pgrx::pg_sys::{self, Datum, FLOAT8OID, INT8OID, OIDOID, Oid, TEXTOID};
use serde::Serialize;

const MAX_QUERY_BYTES: usize = 1000;
/// The library keeps the functions of its earlier versions. Those of 1.3 (pg_stat_statements--1.4.sql) have these columns.
const FUNCTION: &CStr = c"pg_stat_statements_1_3";
const COLUMNS: [(Oid, usize); 7] = [
    (OIDOID, 2),
    (INT8OID, 1),
    (TEXTOID, 1),
    (INT8OID, 1),
    (FLOAT8OID, 5),
    (INT8OID, 11),
    (FLOAT8OID, 2),
];

#[derive(Serialize)]
pub struct Totals {
    database: u32,
    id: i64,
    query: String,
    calls: i64,
    total_ms: f64,
    rows: i64,
    pages_hit: i64,
    pages_read: i64,
    temporary_pages: i64,
}

/// Returns `None` unless the library has been preloaded. Must be called in a transaction, whose end frees the memory.
pub fn read() -> Option<Vec<Totals>> {
    // SAFETY: a C string, or null for an unknown name. The library defines this setting only if it is preloaded.
    let is_loaded = unsafe {
        let flags = pg_sys::GetConfigOptionFlags(c"pg_stat_statements.max".as_ptr(), true);
        let is_known = !pg_sys::GetConfigOption(c"pg_stat_statements.max".as_ptr(), true, false).is_null();
        is_known && flags.cast_unsigned() & pg_sys::GUC_CUSTOM_PLACEHOLDER == 0
    };
    // SAFETY: the library is loaded, and the caller has a transaction.
    is_loaded.then(|| unsafe {
        let (rows, description) = call();
        let (slot, mut all) = (
            pg_sys::MakeSingleTupleTableSlot(description, &raw const pg_sys::TTSOpsMinimalTuple),
            Vec::new(),
        );
        while pg_sys::tuplestore_gettupleslot(rows, true, false, slot) {
            pg_sys::slot_getsomeattrs_int(slot, (*description).natts);
            all.push(totals(|index| {
                (*(*slot).tts_values.add(index), *(*slot).tts_isnull.add(index))
            }));
        }
        pg_sys::ExecDropSingleTupleTableSlot(slot);
        pg_sys::tuplestore_end(rows);
        all
    })
}

/// Does what `ExecMakeTableFunctionResult` (execSRF.c 15.20) does for a function that materializes its rows.
unsafe fn call() -> (*mut pg_sys::Tuplestorestate, pg_sys::TupleDesc) {
    let types = Vec::from_iter(
        COLUMNS
            .into_iter()
            .flat_map(|(kind, count)| std::iter::repeat_n(kind, count)),
    );
    // SAFETY: each structure is filled as the executor fills it, and outlives the call.
    unsafe {
        let description = pg_sys::CreateTemplateTupleDesc(types.len() as i32);
        for (number, kind) in (1..).zip(types) {
            pg_sys::TupleDescInitEntry(description, number, null::<c_char>(), kind, -1, 0);
        }
        let mut result = pg_sys::ReturnSetInfo {
            type_: pg_sys::NodeTag::T_ReturnSetInfo,
            econtext: pg_sys::CreateStandaloneExprContext(),
            expectedDesc: description,
            allowedModes: pg_sys::SetFunctionReturnMode::SFRM_Materialize.cast_signed(),
            ..Default::default()
        };
        // For any function that returns `record` and has no OUT parameters, `get_call_result_type` takes the expected columns.
        let mut lookup = pg_sys::FmgrInfo {
            fn_oid: Oid::from_u32(pg_sys::F_JSON_TO_RECORD),
            ..Default::default()
        };
        let size = size_of::<pg_sys::FunctionCallInfoBaseData>() + size_of::<pg_sys::NullableDatum>();
        let call: pg_sys::FunctionCallInfo = pg_sys::palloc0(size).cast();
        ((*call).flinfo, (*call).resultinfo, (*call).nargs) = (&raw mut lookup, (&raw mut result).cast(), 1);
        (*(*call).args.as_mut_ptr()).value = Datum::from(true);
        let address = pg_sys::load_external_function(
            c"$libdir/pg_stat_statements".as_ptr(),
            FUNCTION.as_ptr(),
            true,
            null_mut(),
        );
        let function: unsafe extern "C-unwind" fn(pg_sys::FunctionCallInfo) -> Datum =
            std::mem::transmute(address);
        pg_guard_ffi_boundary(|| function(call));
        (result.setResult, description)
    }
}

unsafe fn totals(column: impl Fn(usize) -> (Datum, bool)) -> Totals {
    unsafe fn value<T: FromDatum + Default>((datum, is_null): (Datum, bool)) -> T {
        // SAFETY: the caller names the column's type.
        unsafe { T::from_datum(datum, is_null) }.unwrap_or_default()
    }
    // SAFETY: the types are those of `COLUMNS`. A text has the same layout as bytes.
    unsafe {
        let query: &[u8] = value(column(3));
        Totals {
            database: value::<Oid>(column(1)).to_u32(),
            id: value(column(2)),
            query: String::from_utf8_lossy(&query[..query.len().min(MAX_QUERY_BYTES)]).into_owned(),
            calls: value(column(4)),
            total_ms: value(column(5)),
            rows: value(column(10)),
            pages_hit: value(column(11)),
            pages_read: value(column(12)),
            temporary_pages: value(column(20)),
        }
    }
}
