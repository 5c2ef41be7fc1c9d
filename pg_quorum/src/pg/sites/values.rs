//! Values in a form that means the same at every site, and their hashes.
//!
//! All sites have the same major version, so most values travel as they are stored. That is exact, and runs no code of users. Only
//! OIDs differ. So an enum goes by its label, and arrays and rows of such types go element by element.

use std::ffi::{CStr, c_int};
use std::slice;

use pgrx::PgTupleDesc;
use pgrx::pg_sys::{self, Datum, Oid, TupleDesc};
use sites::{FormatError, KeyName, Reader, put_bytes};

use super::backend::c_text;
use super::refuse;

/// The types whose values are OIDs, or contain them.
const OID_TYPES: [Oid; 15] = [
    pg_sys::OIDOID,
    pg_sys::OIDVECTOROID,
    pg_sys::ACLITEMOID,
    pg_sys::PG_NODE_TREEOID,
    pg_sys::REGCLASSOID,
    pg_sys::REGCOLLATIONOID,
    pg_sys::REGCONFIGOID,
    pg_sys::REGDICTIONARYOID,
    pg_sys::REGNAMESPACEOID,
    pg_sys::REGOPERATOROID,
    pg_sys::REGOPEROID,
    pg_sys::REGPROCEDUREOID,
    pg_sys::REGPROCOID,
    pg_sys::REGROLEOID,
    pg_sys::REGTYPEOID,
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Stored,
    /// A range or multirange that is stored as elsewhere, except that it begins with its type's OID.
    Range,
    Enum,
    /// Has the type of the elements.
    Array(Oid),
    Row,
    Unsupported,
}

/// A type that is not a domain.
#[derive(Clone, Copy)]
struct Type {
    id: Oid,
    length: i16,
    is_by_value: bool,
    alignment: std::ffi::c_char,
    form: Form,
}

impl Type {
    fn of(id: Oid) -> Type {
        // SAFETY: catalog lookups in a transaction. An entry of the type cache is never freed.
        unsafe {
            let entry = &*pg_sys::lookup_type_cache(id, 0);
            let is_stored = |part| Type::of(part).form == Form::Stored;
            let is_built_in = id.to_u32() < pg_sys::FirstGenbkiObjectId;
            let form = match entry.typtype as u8 {
                b'd' => return Type::of(pg_sys::getBaseType(id)),
                _ if OID_TYPES.contains(&id) => Form::Unsupported,
                b'e' => Form::Enum,
                b'c' => Form::Row,
                b'r' | b'm' if is_built_in => Form::Stored,
                b'r' if is_stored(pg_sys::get_range_subtype(id)) => Form::Range,
                b'm' => Type::of(pg_sys::get_multirange_range(id)).form,
                b'b' if entry.typlen != -1 || entry.typelem == Oid::INVALID => Form::Stored,
                b'b' => match pg_sys::get_element_type(id) {
                    Oid::INVALID => Form::Stored,
                    element if is_built_in && is_stored(element) => Form::Stored,
                    element => Form::Array(element),
                },
                _ => Form::Unsupported,
            };
            Type {
                id,
                length: entry.typlen,
                is_by_value: entry.typbyval,
                alignment: entry.typalign,
                form,
            }
        }
    }

    /// Whether equal values have the same hash at all sites. That of an enum is that of its OID.
    fn has_common_hash(self) -> bool {
        match self.form {
            Form::Stored | Form::Range => true,
            Form::Array(element) => Type::of(element).has_common_hash(),
            // SAFETY: a composite type has a descriptor.
            Form::Row => unsafe { column_types(self.columns()) }
                .into_iter()
                .flatten()
                .all(|id| Type::of(id).has_common_hash()),
            Form::Enum | Form::Unsupported => false,
        }
    }

    fn columns(self) -> TupleDesc {
        // SAFETY: a catalog lookup in a transaction.
        unsafe { pg_sys::lookup_rowtype_tupdesc_copy(self.id, -1) }
    }

    /// # Safety
    /// `value` must be of this type.
    unsafe fn encode(self, value: Datum) -> Vec<u8> {
        let mut out = Vec::new();
        // SAFETY: guaranteed by the caller. Each branch reads the layout that its form stands for.
        unsafe {
            let detoasted = || pg_sys::pg_detoast_datum(value.cast_mut_ptr());
            match self.form {
                Form::Stored if self.is_by_value => out.extend((value.value() as u64).to_le_bytes()),
                Form::Stored if self.length > 0 => {
                    out.extend(slice::from_raw_parts(
                        value.cast_mut_ptr::<u8>(),
                        self.length as usize,
                    ));
                }
                Form::Stored => out.extend(pgrx::varlena_to_byte_slice(detoasted())),
                Form::Range => out.extend(&pgrx::varlena_to_byte_slice(detoasted())[size_of::<Oid>()..]),
                Form::Enum => {
                    let label = pg_sys::OidOutputFunctionCall(pg_sys::F_ENUM_OUT.into(), value);
                    out.extend(CStr::from_ptr(label).to_bytes());
                }
                Form::Array(element) => encode_array(detoasted().cast(), element, &mut out),
                Form::Row => {
                    let (header, columns) = (detoasted(), self.columns());
                    let mut tuple = pg_sys::HeapTupleData {
                        t_len: pgrx::varsize_any(header) as u32,
                        t_data: header.cast(),
                        ..Default::default()
                    };
                    let count = (*columns).natts as usize;
                    let (mut values, mut nulls) = (vec![Datum::null(); count], vec![true; count]);
                    pg_sys::heap_deform_tuple(
                        &raw mut tuple,
                        columns,
                        values.as_mut_ptr(),
                        nulls.as_mut_ptr(),
                    );
                    out = encode_row(columns, values.as_ptr(), nulls.as_ptr());
                }
                Form::Unsupported => {
                    let name = CStr::from_ptr(pg_sys::format_type_be(self.id)).to_string_lossy();
                    refuse(&format!("values of type {name}"));
                }
            }
        }
        out
    }

    /// The content of a stored value is not checked: the journal is trusted like the site's own WAL.
    fn decode(self, bytes: &[u8]) -> Result<Datum, FormatError> {
        let mut reader = Reader::new(bytes);
        // SAFETY: in a transaction. The allocations have the sizes of what is copied to them.
        unsafe {
            let copy = |parts: &[&[u8]]| {
                let bytes = parts.concat();
                let copy = pg_sys::palloc(bytes.len()).cast::<u8>();
                copy.copy_from_nonoverlapping(bytes.as_ptr(), bytes.len());
                Datum::from(copy)
            };
            // `SET_VARSIZE_4B` (postgres.h 15.18).
            let header = |length: usize| ((length as u32 + 4) << 2).to_le_bytes();
            Ok(match self.form {
                Form::Stored if self.is_by_value => Datum::from(reader.u64()?),
                Form::Stored if self.length == -1 => copy(&[&header(bytes.len()), bytes]),
                Form::Stored if bytes.len() == self.length as usize => copy(&[bytes]),
                Form::Range => copy(&[
                    &header(bytes.len() + size_of::<Oid>()),
                    &self.id.to_u32().to_le_bytes(),
                    bytes,
                ]),
                Form::Enum => {
                    let label = c_text(bytes);
                    pg_sys::OidInputFunctionCall(
                        pg_sys::F_ENUM_IN.into(),
                        label.as_ptr().cast_mut(),
                        self.id,
                        -1,
                    )
                }
                Form::Array(element) => decode_array(reader, element)?,
                Form::Row => {
                    let columns = self.columns();
                    let (mut values, mut nulls) = decode_all(reader, column_types(columns))?;
                    let tuple = pg_sys::heap_form_tuple(columns, values.as_mut_ptr(), nulls.as_mut_ptr());
                    pg_sys::heap_copy_tuple_as_datum(tuple, columns)
                }
                Form::Stored | Form::Unsupported => return Err(FormatError::Trailing),
            })
        }
    }
}

/// Returns the type of each column, or `None` if it is dropped.
///
/// # Safety
/// `columns` must be live.
pub unsafe fn column_types(columns: TupleDesc) -> Vec<Option<Oid>> {
    // SAFETY: guaranteed by the caller.
    let columns = unsafe { PgTupleDesc::from_pg_unchecked(columns) };
    Vec::from_iter(
        columns
            .iter()
            .map(|column| (!column.attisdropped).then_some(column.atttypid)),
    )
}

/// Appends a value with its type, or a null.
///
/// # Safety
/// The value must be of the type.
pub unsafe fn put(out: &mut Vec<u8>, value: Option<(Oid, Datum)>) {
    out.push(value.is_some().into());
    if let Some((type_id, value)) = value {
        // SAFETY: guaranteed by the caller.
        put_bytes(out, &unsafe { Type::of(type_id).encode(value) });
    }
}

/// # Safety
/// The arrays must have a value for each column.
pub unsafe fn encode_row(columns: TupleDesc, values: *const Datum, nulls: *const bool) -> Vec<u8> {
    let mut out = Vec::new();
    // SAFETY: guaranteed by the caller.
    unsafe {
        for (at, type_id) in column_types(columns).into_iter().enumerate() {
            let type_id = type_id.filter(|_| !*nulls.add(at));
            put(&mut out, type_id.map(|type_id| (type_id, *values.add(at))));
        }
    }
    out
}

/// Reads one value for each type, which must be all. Returns the values, and which are null.
pub fn decode_all(
    mut reader: Reader<'_>,
    types: impl IntoIterator<Item = Option<Oid>>,
) -> Result<(Vec<Datum>, Vec<bool>), FormatError> {
    let read = |type_id| match (reader.bool()?, type_id) {
        (false, _) => Ok((Datum::null(), true)),
        (true, Some(type_id)) => Ok((Type::of(type_id).decode(reader.bytes()?)?, false)),
        (true, None) => Err(FormatError::Trailing),
    };
    let values = types.into_iter().map(read).collect::<Result<_, _>>()?;
    reader.finish().map(|()| values)
}

/// Writes the number of dimensions, their lengths, their lower bounds, and the elements.
///
/// # Safety
/// `array` must be a detoasted array of `element`.
unsafe fn encode_array(array: *mut pg_sys::ArrayType, element: Oid, out: &mut Vec<u8>) {
    let kind = Type::of(element);
    let (mut values, mut nulls, mut count) = (std::ptr::null_mut(), std::ptr::null_mut(), 0);
    // SAFETY: guaranteed by the caller. Lengths and bounds follow the header (array.h 15.18).
    unsafe {
        let dimensions = (*array).ndim as usize;
        out.push(dimensions as u8);
        out.extend(slice::from_raw_parts(
            array.add(1).cast::<u8>(),
            2 * dimensions * size_of::<c_int>(),
        ));
        let length = kind.length.into();
        pg_sys::deconstruct_array(
            array,
            element,
            length,
            kind.is_by_value,
            kind.alignment,
            &raw mut values,
            &raw mut nulls,
            &raw mut count,
        );
        for at in 0..count as usize {
            put(out, (!*nulls.add(at)).then(|| (element, *values.add(at))));
        }
    }
}

fn decode_array(mut reader: Reader<'_>, element: Oid) -> Result<Datum, FormatError> {
    let (kind, dimensions) = (Type::of(element), reader.u8()?);
    let mut numbers = || {
        (0..dimensions)
            .map(|_| reader.u32().map(u32::cast_signed))
            .collect::<Result<Vec<_>, _>>()
    };
    let (mut lengths, mut bounds) = (numbers()?, numbers()?);
    // SAFETY: both arrays have a number for each dimension, and there are as many values as they call for.
    unsafe {
        let count = pg_sys::ArrayGetNItems(dimensions.into(), lengths.as_ptr());
        let (mut values, mut nulls) = decode_all(reader, (0..count).map(|_| Some(element)))?;
        Ok(Datum::from(pg_sys::construct_md_array(
            values.as_mut_ptr(),
            nulls.as_mut_ptr(),
            dimensions.into(),
            lengths.as_mut_ptr(),
            bounds.as_mut_ptr(),
            element,
            kind.length.into(),
            kind.is_by_value,
            kind.alignment,
        )))
    }
}

/// Adds a value to a name, such that values that are equal by this operator and collation give the same name at all sites. If no
/// hash does that, all values give the same name.
///
/// # Safety
/// The value must be of the type.
pub unsafe fn hash(name: KeyName, (type_id, value): (Oid, Datum), equality: Oid, collation: Oid) -> KeyName {
    let kind = Type::of(type_id);
    let wanted = pg_sys::TYPECACHE_EQ_OPR | pg_sys::TYPECACHE_HASH_EXTENDED_PROC_FINFO;
    // SAFETY: guaranteed by the caller. The cache has a hash function only if that agrees with the type's equality.
    unsafe {
        let entry = pg_sys::lookup_type_cache(kind.id, wanted.cast_signed());
        if (*entry).eq_opr != equality {
            name
        } else if kind.form == Form::Enum {
            name.and(&kind.encode(value))
        } else if (*entry).hash_extended_proc != Oid::INVALID && kind.has_common_hash() {
            let function = &raw mut (*entry).hash_extended_proc_finfo;
            name.and(
                &pg_sys::FunctionCall2Coll(function, collation, value, Datum::from(0))
                    .value()
                    .to_le_bytes(),
            )
        } else {
            name
        }
    }
}
