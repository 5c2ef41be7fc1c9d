//! Reads `pg_hba.conf` and `pg_ident.conf` with PostgreSQL's parser, as the view `pg_hba_file_rules` does (hbafuncs.c, 15.20).

use std::ffi::{CString, c_char, c_int, c_void};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use super::config_files::{QUIET, in_own_context};
use super::session::nodes::{list_cells, text};
use super::version::{TokenizedAuthLine, with_auth_lines};

/// The beginning of `AuthToken` (hba.h).
#[repr(C)]
struct AuthToken {
    string: *const c_char,
    quoted: bool,
}

type ParseLine = unsafe extern "C-unwind" fn(*mut TokenizedAuthLine, c_int) -> *mut c_void;

unsafe extern "C-unwind" {
    fn parse_hba_line(line: *mut TokenizedAuthLine, elevel: c_int) -> *mut c_void;
    fn parse_ident_line(line: *mut TokenizedAuthLine, elevel: c_int) -> *mut c_void;
}

/// Returns the rules, one in each line, with the content of the files that they refer to. Returns `None` if the server would refuse
/// the file.
pub fn hba_rules(path: &Path) -> Option<String> {
    rules(path, parse_hba_line).filter(|rules| !rules.is_empty())
}

/// Like [`hba_rules`].
pub fn ident_rules(path: &Path) -> Option<String> {
    rules(path, parse_ident_line)
}

fn rules(path: &Path, parse: ParseLine) -> Option<String> {
    let path = CString::new(path.as_os_str().as_bytes()).ok()?;
    // SAFETY: a line has a list of fields, each a list of tokens. At this level, the parsers return null for an error.
    let rule = |line: *mut TokenizedAuthLine| unsafe {
        if !(*line).err_msg.is_null() || parse(line, QUIET).is_null() {
            return None;
        }
        let field = |tokens: *mut c_void| {
            let tokens = list_cells(tokens.cast()).map(|token| &*token.cast::<AuthToken>());
            Vec::from_iter(tokens.map(|token| spell(text(token.string), token.quoted))).join(",")
        };
        Some(Vec::from_iter(list_cells((*line).fields).map(field)).join(" ") + "\n")
    };
    // SAFETY: the list of lines is valid during the call.
    let read = |lines| {
        unsafe { list_cells(lines) }
            .map(|line| rule(line.cast()))
            .collect()
    };
    in_own_context(|| with_auth_lines(&path, QUIET, read)).flatten()
}

/// Reverses `next_token` (hba.c, 15.20).
fn spell(token: String, is_quoted: bool) -> String {
    if is_quoted || token.contains([' ', '\t', '\r', ',', '#', '"']) || token.ends_with('\\') {
        return format!("\"{}\"", token.replace('"', "\"\""));
    }
    token
}
