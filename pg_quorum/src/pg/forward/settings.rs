//! Reading and changing a session's settings by name. Names and values are in the database's encoding.

use std::ffi::{CStr, CString, c_int};

use pgrx::pg_sys::{self, GucAction, GucContext, GucSource, GucStackState, Oid};

use crate::pg::version;

/// Who has set a value. A library that defines the setting later accepts or drops the value by this.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Author {
    pub is_superuser: bool,
    pub role: Oid,
}

/// How long a value lasts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    Transaction,
    Session,
}

/// Returns the settings whose values are from the role, the database, the client or the session. These include custom ones,
/// which `pg_settings` hides.
pub fn of_session() -> Vec<(CString, Author)> {
    // SAFETY: the buffer has the size that PostgreSQL asks for.
    let state = unsafe {
        let mut state = vec![0_u8; pg_sys::EstimateGUCStateSpace()];
        pg_sys::SerializeGUCState(state.len(), state.as_mut_ptr().cast());
        state
    };
    parse_state(&state).expect("the settings have the layout of serialize_variable")
}

/// The layout (`serialize_variable`, guc.c 15.18 and 18.0) is the number of bytes, and then for each setting that does not have
/// its default: name, value and file as C strings, the line if there is a file, the source, the context and the role.
fn parse_state(state: &[u8]) -> Option<Vec<(CString, Author)>> {
    fn text<'a>(rest: &mut &'a [u8]) -> Option<&'a CStr> {
        let text = CStr::from_bytes_until_nul(rest).ok()?;
        *rest = &rest[text.count_bytes() + 1..];
        Some(text)
    }
    fn number(rest: &mut &[u8]) -> Option<u32> {
        let (bytes, after) = rest.split_first_chunk()?;
        *rest = after;
        Some(u32::from_ne_bytes(*bytes))
    }
    let (length, rest) = state.split_first_chunk()?;
    let rest = &mut rest.get(..usize::from_ne_bytes(*length))?;
    let mut settings = Vec::new();
    while !rest.is_empty() {
        let (name, _value, file) = (text(rest)?, text(rest)?, text(rest)?);
        if !file.is_empty() {
            number(rest)?;
        }
        let (source, context, role) = (number(rest)?, number(rest)?, number(rest)?);
        if source >= GucSource::PGC_S_GLOBAL && source != GucSource::PGC_S_OVERRIDE {
            let author = Author {
                is_superuser: ![GucContext::PGC_BACKEND, GucContext::PGC_USERSET].contains(&context),
                role: role.into(),
            };
            settings.push((name.to_owned(), author));
        }
    }
    Some(settings)
}

/// Returns the value of a setting, if it exists.
pub fn get(name: &CStr) -> Option<CString> {
    // SAFETY: a C string; the result is null or the setting's own memory, which is copied immediately.
    unsafe {
        let value = pg_sys::GetConfigOption(name.as_ptr(), true, false);
        (!value.is_null()).then(|| CStr::from_ptr(value).to_owned())
    }
}

/// Sets a value with the rights of its author, as SET or SET LOCAL does. Ignores a setting that is fixed at login.
pub fn set(name: &CStr, value: &CStr, author: Author, scope: Scope) {
    let context = if author.is_superuser {
        GucContext::PGC_SUSET
    } else {
        GucContext::PGC_USERSET
    };
    let action = match scope {
        Scope::Transaction => GucAction::GUC_ACTION_LOCAL,
        Scope::Session => GucAction::GUC_ACTION_SET,
    };
    // SAFETY: a setting lives at least until a library is loaded. The callee copies the C strings.
    unsafe {
        let setting = version::find_setting(name).as_ref();
        if setting.is_none_or(|setting| setting.context >= GucContext::PGC_SUSET) {
            let (name, value, source) = (name.as_ptr(), value.as_ptr(), GucSource::PGC_S_SESSION);
            pg_sys::set_config_option_ext(name, value, context, source, author.role, action, true, 0, false);
        }
    }
}

/// Sets a value that RESET keeps.
pub fn set_session_default(name: &CStr, value: &CStr) {
    // SAFETY: C strings, which the callee copies.
    unsafe {
        pg_sys::SetConfigOption(
            name.as_ptr(),
            value.as_ptr(),
            GucContext::PGC_USERSET,
            GucSource::PGC_S_OVERRIDE,
        );
    }
}

/// Returns the scope of the setting's value, if the current transaction has set it.
pub fn scope_of_change(name: &CStr) -> Option<Scope> {
    // SAFETY: a setting and its stack of earlier values, which nothing changes meanwhile.
    let change = unsafe { version::find_setting(name).as_ref()?.stack.as_ref()? };
    Some(if change.state == GucStackState::GUC_SET {
        Scope::Session
    } else {
        Scope::Transaction
    })
}

/// Reduces an author that the client claims to the rights that the client can get in this session anyway.
pub fn within_own_rights(claimed: Author) -> Author {
    // SAFETY: catalog lookups in a transaction.
    unsafe {
        let (login, current) = (pg_sys::GetAuthenticatedUserId(), pg_sys::GetUserId());
        let is_own = claimed.role != Oid::INVALID && pg_sys::has_privs_of_role(login, claimed.role);
        Author {
            is_superuser: claimed.is_superuser
                && (pg_sys::superuser_arg(login) || pg_sys::superuser_arg(current)),
            role: if is_own { claimed.role } else { current },
        }
    }
}

/// The limit that [`limit_lock_waits`] sets, in milliseconds. It is odd, so that it differs from a user's value.
const LOCK_WAIT_LIMIT_MS: c_int = 10_001;

/// Limits the wait for locks on this server, if `lock_timeout` does not. The setting itself does not record this.
pub fn limit_lock_waits() {
    // SAFETY: a plain variable of this process.
    unsafe {
        if pg_sys::LockTimeout == 0 {
            pg_sys::LockTimeout = LOCK_WAIT_LIMIT_MS;
        }
    }
}

/// Undoes [`limit_lock_waits`]. This must precede anything that reads or sets `lock_timeout`.
pub fn unlimit_lock_waits() {
    // SAFETY: a plain variable of this process.
    unsafe {
        if pg_sys::LockTimeout == LOCK_WAIT_LIMIT_MS {
            pg_sys::LockTimeout = 0;
        }
    }
}
