//! Errors and notices of another server, which this one reports as its own, with all their fields.

use std::ffi::{CString, c_char, c_int};
use std::ptr::null_mut;

use pgrx::PgLogLevel;
use pgrx::pg_sys::{self, ErrorData};

/// The codes of the fields of `ErrorResponse` and `NoticeResponse`.
const FIELDS: &[u8] = b"VCMDHPpqWstcdnFLR";

#[derive(Debug)]
pub struct RemoteReport {
    fields: Vec<(u8, CString)>,
    /// The position in the statement, in characters from 1, or zero.
    pub position: c_int,
}

impl RemoteReport {
    pub fn from_fields(field: impl Fn(u8) -> Option<CString>) -> RemoteReport {
        let fields = FIELDS.iter().filter_map(|code| Some((*code, field(*code)?)));
        let mut report = RemoteReport {
            fields: fields.collect(),
            position: 0,
        };
        report.position = report.number(b'P');
        report
    }

    fn field(&self, code: u8) -> Option<&CString> {
        let found = self.fields.iter().find(|(known, _)| *known == code);
        found.map(|(_, value)| value)
    }

    fn bytes(&self, code: u8) -> &[u8] {
        self.field(code).map_or(&[], |value| value.as_bytes())
    }

    fn number(&self, code: u8) -> c_int {
        String::from_utf8_lossy(self.bytes(code)).parse().unwrap_or(0)
    }

    pub fn message(&self) -> String {
        String::from_utf8_lossy(self.bytes(b'M')).into_owned()
    }

    pub fn has_code(&self, sqlstate: &str) -> bool {
        self.bytes(b'C') == sqlstate.as_bytes()
    }

    /// Whether the other session ends with this report, or libpq has made it up.
    pub fn is_fatal(&self) -> bool {
        matches!(self.bytes(b'V'), b"FATAL" | b"PANIC") || self.field(b'C').is_none()
    }

    /// Sends this to the client as a notice.
    pub fn notify(&self) {
        let level = match self.bytes(b'V') {
            b"DEBUG" => PgLogLevel::DEBUG1,
            b"LOG" => PgLogLevel::LOG,
            b"INFO" => PgLogLevel::INFO,
            b"NOTICE" => PgLogLevel::NOTICE,
            _ => PgLogLevel::WARNING,
        };
        let mut data = self.data(level, |text| text.as_ptr().cast_mut());
        // SAFETY: the texts are only read, and the report is over when this returns.
        unsafe { pg_sys::ThrowErrorData(&raw mut data) }
    }

    /// Copies this to the current memory context, as an ERROR for [`throw`].
    pub fn to_error(&self) -> *mut ErrorData {
        // SAFETY: C strings, and an allocation of the right size.
        unsafe {
            let error = pg_sys::palloc(size_of::<ErrorData>()).cast::<ErrorData>();
            error.write(self.data(PgLogLevel::ERROR, |text| pg_sys::pstrdup(text.as_ptr())));
            error
        }
    }

    fn data(&self, level: PgLogLevel, pointer: impl Fn(&CString) -> *mut c_char) -> ErrorData {
        let text = |code| self.field(code).map_or(null_mut(), &pointer);
        // `MAKE_SQLSTATE` (elog.h 15.18).
        let digits = self.bytes(b'C').iter().take(5).rev();
        ErrorData {
            elevel: level as c_int,
            sqlerrcode: digits.fold(0, |code, digit| {
                code << 6 | c_int::from(digit.wrapping_sub(b'0') & 0x3F)
            }),
            message: text(b'M'),
            detail: text(b'D'),
            hint: text(b'H'),
            context: text(b'W'),
            schema_name: text(b's'),
            table_name: text(b't'),
            column_name: text(b'c'),
            datatype_name: text(b'd'),
            constraint_name: text(b'n'),
            cursorpos: self.position,
            internalpos: self.number(b'p'),
            internalquery: text(b'q'),
            filename: text(b'F'),
            lineno: self.number(b'L'),
            funcname: text(b'R'),
            ..ErrorData::default()
        }
    }
}

/// Raises the error, unless it is null.
///
/// # Safety
/// `error` must be from [`RemoteReport::to_error`]. The Rust frames below must have nothing to drop and no pgrx guard, which would
/// reduce the error to its main fields.
pub unsafe fn throw(error: *mut ErrorData) {
    unsafe extern "C-unwind" {
        fn ThrowErrorData(error: *mut ErrorData);
    }
    if !error.is_null() {
        // SAFETY: guaranteed by the caller.
        unsafe { ThrowErrorData(error) }
    }
}
