//! Refuses libraries of extensions that keep data in files of their own, or that write relations' files without the
//! storage manager. The volume would not know of this data, and a new data directory would come without it.
//!
//! Every library is loaded through the import slot of `dlopen`: by `LOAD`, by a function's first call, by `CREATE
//! EXTENSION`. Libraries that the postmaster has loaded before the slot is swapped are looked up by name.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::sync::OnceLock;

use pgrx::pg_guard;
use pgrx::{PgLogLevel, PgSqlErrorCode};

use crate::os::elf::{ElfError, MainProgram};
use crate::os::patch::Patch;
use crate::pg::{config, report};

type Dlopen = unsafe extern "C-unwind" fn(*const c_char, c_int) -> *mut c_void;

static ORIGINAL: OnceLock<Dlopen> = OnceLock::new();

/// The libraries to refuse, and what each of them does without the volume's knowledge.
const REFUSED: [(&str, &str); 4] = [
    (
        "cstore_fdw",
        "It keeps its tables in files of its own in the data directory.",
    ),
    (
        "pg_bulkload",
        "It writes the files of tables directly, and does not log the changes.",
    ),
    (
        "pgroonga",
        "It keeps its indexes in files of its own in the data directory.",
    ),
    (
        "vectors",
        "pgvecto.rs keeps its indexes in files of its own in the data directory.",
    ),
];

/// Finds the import slot. Called in `_PG_init`.
///
/// # Errors
/// The server does not import `dlopen`.
pub fn find(program: &MainProgram) -> Result<Vec<Patch>, ElfError> {
    let (slots, held) = program.import_slots("dlopen")?;
    // SAFETY: `import_slots` has returned the address of the C library's function.
    let original = unsafe { std::mem::transmute::<usize, Dlopen>(held) };
    let _ = ORIGINAL.set(original);
    let patch = |slot| Patch {
        slot,
        expected: held,
        replacement: dlopen as Dlopen as usize,
    };
    Ok(slots.into_iter().map(patch).collect())
}

/// Refuses to start if one of these libraries is preloaded. Called in `shmem_startup_hook`.
pub fn refuse_preloaded() {
    for library in config::get("shared_preload_libraries").split(',') {
        refuse(library.trim().trim_matches('"').as_bytes(), PgLogLevel::FATAL);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn dlopen(path: *const c_char, flags: c_int) -> *mut c_void {
    if !path.is_null() {
        // SAFETY: the caller passes a C string.
        refuse(unsafe { CStr::from_ptr(path) }.to_bytes(), PgLogLevel::ERROR);
    }
    let original = ORIGINAL.get().expect("the import slot was found");
    // SAFETY: the caller's arguments.
    let library = unsafe { original(path, flags) };
    if !library.is_null() {
        super::outbound::guard_loaded();
    }
    library
}

fn refuse(path: &[u8], level: PgLogLevel) {
    let Some((name, reason)) = find_refused(path) else {
        return;
    };
    report::raise(
        level,
        PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        format!("library \"{name}\" does not work with pg_quorum"),
        |report| {
            report.set_detail(reason).set_hint(
                "Do not use this library: its data would be missing from the volume, and from every new data directory.",
            )
        },
    );
}

fn find_refused(path: &[u8]) -> Option<(&'static str, &'static str)> {
    let file = path.rsplit(|byte| *byte == b'/').next()?;
    let name = file.strip_suffix(b".so").unwrap_or(file);
    REFUSED
        .into_iter()
        .find(|(refused, _)| refused.as_bytes() == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_library_is_known_by_its_files_name() {
        let name = |path: &[u8]| find_refused(path).map(|(name, _)| name);
        assert_eq!(
            name(b"/usr/lib/postgresql/15/lib/pg_bulkload.so"),
            Some("pg_bulkload")
        );
        assert_eq!(name(b"$libdir/cstore_fdw"), Some("cstore_fdw"));
        assert_eq!(name(b"vector.so"), None);
        assert_eq!(name(b"/opt/pg_bulkload/plpgsql.so"), None);
    }
}
