//! The server's own table of signal handlers.
//!
//! `pqsignal` (port/pqsignal.c 17.12) gives the kernel the same wrapper for every signal, and keeps the real handlers in an
//! array that is not exported. The array is found by setting a handler and searching for its address.

use std::ffi::c_int;
use std::sync::OnceLock;

use crate::os::elf::{ElfError, exported, find_words};
use crate::pg::version::set_signal_handler;

/// A signal that the server does not use.
const PROBE_SIGNAL: c_int = libc::SIGWINCH;

/// The addresses of `pqsignal_handlers` and `wrapper_handler`.
struct Handlers {
    array: usize,
    wrapper: usize,
}

static HANDLERS: OnceLock<Handlers> = OnceLock::new();

/// Its body keeps the linker from merging it with another function.
unsafe extern "C-unwind" fn probe(_signal: c_int) {
    std::hint::black_box(&HANDLERS);
}

/// Finds the array. Called in `_PG_init`.
///
/// # Errors
/// The handler is not in exactly one of the program's variables.
pub fn find_handlers() -> Result<(), ElfError> {
    let variables = exported(c"__bss_start")?..exported(c"_end")?;
    let probe: unsafe extern "C-unwind" fn(c_int) = probe;
    // SAFETY: the postmaster has one thread, and the linker's symbols enclose its variables. The signal gets its default
    // action back.
    let (wrapper, element) = unsafe {
        set_signal_handler(PROBE_SIGNAL, Some(probe));
        (
            libc::signal(PROBE_SIGNAL, libc::SIG_DFL),
            find_words(variables, "the table of signal handlers", &[probe as usize])?,
        )
    };
    let array = element - PROBE_SIGNAL as usize * size_of::<usize>();
    let _ = HANDLERS.set(Handlers { array, wrapper });
    Ok(())
}

/// Returns the function that handles a signal, given the one that the kernel calls. Safe in a signal handler.
pub fn signal_handler(signal: c_int, installed: usize) -> usize {
    match HANDLERS.get().filter(|handlers| handlers.wrapper == installed) {
        // SAFETY: the array has an element for every signal.
        Some(handlers) => unsafe {
            (handlers.array as *const usize)
                .add(signal as usize)
                .read_volatile()
        },
        None => installed,
    }
}
