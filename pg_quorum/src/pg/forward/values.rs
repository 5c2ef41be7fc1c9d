//! Parameters on their way to the writer, and rows on their way back.
//!
//! Values travel in binary form, which is exact whatever `DateStyle` or `extra_float_digits` say, and as text only if a type
//! has no such form. Both servers have the same OIDs. Characters are in the database's encoding.

use std::ffi::{CStr, CString, c_int};

use pgrx::pg_sys::ffi::pg_guard_ffi_boundary;
use pgrx::pg_sys::{self, Datum, IOFuncSelector, Oid, TupleDesc};
use pgrx::{PgSqlErrorCode, PgTupleDesc};

use super::libpq::{Parameter, Reply};
use crate::pg::report;

/// While this exists, send and receive functions do not convert to the client's encoding.
struct DatabaseEncoding {
    client_encoding: Option<c_int>,
}

impl DatabaseEncoding {
    fn enter() -> DatabaseEncoding {
        // SAFETY: variables of this process. The database's own encoding needs no preparation.
        unsafe {
            let (client, database) = (pg_sys::pg_get_client_encoding(), pg_sys::GetDatabaseEncoding());
            if client != database {
                pg_sys::SetClientEncoding(database);
            }
            DatabaseEncoding {
                client_encoding: (client != database).then_some(client),
            }
        }
    }
}

impl Drop for DatabaseEncoding {
    fn drop(&mut self) {
        if let Some(encoding) = self.client_encoding {
            // SAFETY: the conversion has been prepared before, so this raises no error.
            unsafe { pg_sys::SetClientEncoding(encoding) };
        }
    }
}

/// Returns one of a type's I/O functions, which may be invalid, and its argument `typioparam`.
fn io_function(type_id: Oid, which: IOFuncSelector::Type) -> (Oid, Oid) {
    let (mut length, mut is_by_value, mut alignment, mut delimiter) = (0, false, 0, 0);
    let (mut argument, mut function) = (Oid::INVALID, Oid::INVALID);
    // SAFETY: a catalog lookup in a transaction, into variables of ours.
    unsafe {
        pg_sys::get_type_io_data(
            type_id,
            which,
            &raw mut length,
            &raw mut is_by_value,
            &raw mut alignment,
            &raw mut delimiter,
            &raw mut argument,
            &raw mut function,
        );
    }
    (function, argument)
}

/// Returns the name, type and type modifier of each column that is not dropped. As in `RowDescription`, a domain is replaced by
/// its base type. So its constraints are not checked again.
///
/// # Safety
/// `row` must be a live descriptor, or null for no columns.
unsafe fn columns_of(row: TupleDesc) -> Vec<(CString, Oid, c_int)> {
    if row.is_null() {
        return Vec::new();
    }
    // SAFETY: guaranteed by the caller; catalog lookups in a transaction.
    unsafe {
        let describe = |column: &pg_sys::FormData_pg_attribute| {
            let mut modifier = column.atttypmod;
            let type_id = pg_sys::getBaseTypeAndTypmod(column.atttypid, &raw mut modifier);
            (
                CStr::from_ptr(column.attname.data.as_ptr()).to_owned(),
                type_id,
                modifier,
            )
        };
        PgTupleDesc::from_pg_unchecked(row)
            .iter()
            .filter(|column| !column.attisdropped)
            .map(describe)
            .collect()
    }
}

/// Whether the type and all types in it have a binary form.
fn has_binary_form(type_id: Oid) -> bool {
    // Their receive functions refuse an empty vector.
    if [pg_sys::OIDVECTOROID, pg_sys::INT2VECTOROID].contains(&type_id) {
        return false;
    }
    let has = |which| io_function(type_id, which).0 != Oid::INVALID;
    has(IOFuncSelector::IOFunc_send)
        && has(IOFuncSelector::IOFunc_receive)
        && parts_of(type_id).all(has_binary_form)
}

/// Returns the types of which a type consists.
fn parts_of(type_id: Oid) -> impl Iterator<Item = Oid> {
    // SAFETY: catalog lookups in a transaction.
    let parts = unsafe {
        match pg_sys::get_typtype(type_id) as u8 {
            b'c' => {
                let columns = columns_of(pg_sys::lookup_rowtype_tupdesc_copy(type_id, -1));
                columns.into_iter().map(|(_, type_id, _)| type_id).collect()
            }
            b'd' => vec![pg_sys::getBaseType(type_id)],
            b'r' => vec![pg_sys::get_range_subtype(type_id)],
            b'm' => vec![pg_sys::get_multirange_range(type_id)],
            _ => vec![pg_sys::get_element_type(type_id)],
        }
    };
    parts.into_iter().filter(|part| *part != Oid::INVALID)
}

fn is_xml(type_id: Oid) -> bool {
    // SAFETY: a catalog lookup in a transaction.
    unsafe { pg_sys::getBaseType(type_id) == pg_sys::XMLOID }
}

fn has_xml_inside(type_id: Oid) -> bool {
    !is_xml(type_id) && parts_of(type_id).any(|part| is_xml(part) || has_xml_inside(part))
}

/// Whether the parameter is an array or a row with XML in it, which cannot travel unchanged.
pub fn has_nested_xml(parameter: &Parameter) -> bool {
    parameter.value.is_some() && has_xml_inside(parameter.type_id)
}

/// Encodes the parameters of a portal.
///
/// # Safety
/// `list` must be null, or the list of a Bind message or of EXECUTE, which has no `paramFetch`.
pub unsafe fn parameters(list: pg_sys::ParamListInfo) -> Vec<Parameter> {
    if list.is_null() {
        return Vec::new();
    }
    let _encoding = DatabaseEncoding::enter();
    // SAFETY: guaranteed by the caller: the list has that many values, each of its type.
    unsafe {
        let values = (*list).params.as_slice((*list).numParams as usize);
        let encode = |parameter: &pg_sys::ParamExternData| {
            // The output and send functions of XML rewrite its declaration. It is stored as text.
            let is_xml = is_xml(parameter.ptype);
            let is_binary = !is_xml && has_binary_form(parameter.ptype);
            let value = (!parameter.isnull).then(|| {
                if is_binary {
                    let (send, _) = io_function(parameter.ptype, IOFuncSelector::IOFunc_send);
                    pgrx::varlena_to_byte_slice(pg_sys::OidSendFunctionCall(send, parameter.value)).to_vec()
                } else {
                    let print_as = if is_xml { pg_sys::TEXTOID } else { parameter.ptype };
                    let (output, _) = io_function(print_as, IOFuncSelector::IOFunc_output);
                    let text = CStr::from_ptr(pg_sys::OidOutputFunctionCall(output, parameter.value));
                    text.to_bytes_with_nul().to_vec()
                }
            });
            Parameter {
                type_id: parameter.ptype,
                is_binary,
                value,
            }
        };
        values.iter().map(encode).collect()
    }
}

struct Column {
    name: CString,
    type_id: Oid,
    modifier: c_int,
    input: pg_sys::FmgrInfo,
    input_argument: Oid,
}

/// Collects the rows of a forwarded statement in a tuplestore, which spills to disk beyond `work_mem`. Its memory belongs to
/// the context in which it was created.
pub struct Rows {
    descriptor: TupleDesc,
    columns: Vec<Column>,
    is_binary: bool,
    is_checked: bool,
    store: *mut pg_sys::Tuplestorestate,
    scratch: pg_sys::MemoryContext,
}

impl Rows {
    /// # Safety
    /// `descriptor` must be null for a statement without a result. It and the current memory context must outlive this value.
    pub unsafe fn new(descriptor: TupleDesc) -> Rows {
        // SAFETY: guaranteed by the caller; catalog lookups in a transaction.
        unsafe {
            let columns = columns_of(descriptor);
            let is_binary = columns.iter().all(|(_, type_id, _)| has_binary_form(*type_id));
            let columns = columns.into_iter().map(|column| Column::new(column, is_binary));
            Rows {
                descriptor,
                columns: columns.collect(),
                is_binary,
                is_checked: false,
                store: pg_sys::tuplestore_begin_heap(false, false, pg_sys::work_mem),
                scratch: pg_sys::AllocSetContextCreateInternal(
                    pg_sys::CurrentMemoryContext,
                    c"pg_quorum forwarded row".as_ptr(),
                    0,
                    pg_sys::ALLOCSET_SMALL_INITSIZE as usize,
                    pg_sys::ALLOCSET_DEFAULT_MAXSIZE as usize,
                ),
            }
        }
    }

    pub fn is_binary(&self) -> bool {
        self.is_binary
    }

    /// Whether a column has an anonymous row type, whose values cannot be read back.
    pub fn has_records(&self) -> bool {
        let is_record =
            |column: &Column| [pg_sys::RECORDOID, pg_sys::RECORDARRAYOID].contains(&column.type_id);
        self.columns.iter().any(is_record)
    }

    /// Adds the rows of a reply. Raises an error if its columns are not those that this server has described to the client.
    pub fn add(&mut self, reply: &Reply) {
        let is_expected = |(column, (name, type_id, modifier)): (&Column, (&CStr, Oid, c_int))| {
            // Whether an expression's modifier is known depends on the plan.
            let modifier_fits = modifier == column.modifier || modifier.min(column.modifier) < 0;
            name == column.name.as_c_str() && type_id == column.type_id && modifier_fits
        };
        let fits = || {
            reply.columns().len() == self.columns.len()
                && self.columns.iter().zip(reply.columns()).all(is_expected)
        };
        if !self.is_checked && !fits() {
            report::error(
                PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
                "the statement has another result type on the writer",
                |report| {
                    report
                        .set_detail("This replica has not yet replayed a change of the schema.")
                        .set_hint("Prepare and run the statement again.")
                },
            );
        }
        self.is_checked = true;
        let _encoding = DatabaseEncoding::enter();
        for row in 0..reply.row_count() {
            let read = |(at, column): (usize, &mut Column)| match reply.value(row, at) {
                Some(bytes) => (column.read(bytes, self.is_binary), false),
                None => (Datum::from(0), true),
            };
            // SAFETY: the values match the descriptor, and the store copies them before their context is reset.
            unsafe {
                let outer = pg_sys::MemoryContextSwitchTo(self.scratch);
                let (mut values, mut nulls): (Vec<_>, Vec<_>) =
                    self.columns.iter_mut().enumerate().map(read).unzip();
                pg_sys::MemoryContextSwitchTo(outer);
                pg_sys::tuplestore_putvalues(
                    self.store,
                    self.descriptor,
                    values.as_mut_ptr(),
                    nulls.as_mut_ptr(),
                );
                pg_sys::MemoryContextReset(self.scratch);
            }
        }
    }

    /// Returns the store, which the caller must end.
    pub fn into_store(self) -> *mut pg_sys::Tuplestorestate {
        self.store
    }

    /// Sends all rows to a utility command's receiver.
    ///
    /// # Safety
    /// `receiver` must be live.
    pub unsafe fn send_to(self, receiver: *mut pg_sys::DestReceiver) {
        // SAFETY: guaranteed by the caller. The guarded closure only calls PostgreSQL.
        unsafe {
            if !self.descriptor.is_null() {
                let operations = &raw const pg_sys::TTSOpsMinimalTuple;
                let output = pg_sys::begin_tup_output_tupdesc(receiver, self.descriptor, operations);
                let (slot, receive) = (
                    (*output).slot,
                    (*receiver).receiveSlot.expect("a receiver takes rows"),
                );
                while pg_sys::tuplestore_gettupleslot(self.store, true, false, slot) {
                    pg_guard_ffi_boundary(|| receive(slot, receiver));
                }
                pg_sys::end_tup_output(output);
            }
            pg_sys::tuplestore_end(self.store);
        }
    }
}

impl Column {
    fn new((name, type_id, modifier): (CString, Oid, c_int), is_binary: bool) -> Column {
        let which = if is_binary {
            IOFuncSelector::IOFunc_receive
        } else {
            IOFuncSelector::IOFunc_input
        };
        // The catalogs' expression trees are stored as text, but refuse any input.
        let read_as = if type_id == pg_sys::PG_NODE_TREEOID {
            pg_sys::TEXTOID
        } else {
            type_id
        };
        let (function, input_argument) = io_function(read_as, which);
        let mut input = pg_sys::FmgrInfo::default();
        // SAFETY: a catalog lookup in a transaction, into a struct of ours.
        unsafe { pg_sys::fmgr_info(function, &raw mut input) };
        Column {
            name,
            type_id,
            modifier,
            input,
            input_argument,
        }
    }

    fn read(&mut self, bytes: &[u8], is_binary: bool) -> Datum {
        let mut buffer = pg_sys::StringInfoData::default();
        // SAFETY: the buffer is a copy that ends with a zero byte, as both kinds of function require.
        unsafe {
            pg_sys::initStringInfo(&raw mut buffer);
            // Each output of XML drops one leading line break (`xml_out_internal`, xml.c 15.18), and the writer has had its turn.
            if self.type_id == pg_sys::XMLOID && bytes.starts_with(b"\n") {
                pg_sys::appendStringInfoString(&raw mut buffer, c"\n".as_ptr());
            }
            pg_sys::appendBinaryStringInfo(&raw mut buffer, bytes.as_ptr().cast(), bytes.len() as c_int);
            if is_binary {
                pg_sys::ReceiveFunctionCall(&raw mut self.input, &raw mut buffer, self.input_argument, -1)
            } else {
                pg_sys::InputFunctionCall(&raw mut self.input, buffer.data, self.input_argument, -1)
            }
        }
    }
}
