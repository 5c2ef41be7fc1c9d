//! Reading and changing a session's settings by name. Names and values are in the database's encoding.

use std::ffi::{CStr, CString, c_int};
use std::ptr::null;

use pgrx::PgLogLevel;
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
    /// It is the value to which RESET returns.
    Default,
    Session,
    Transaction,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Setting {
    pub name: CString,
    pub value: CString,
    pub author: Author,
    pub scope: Scope,
}

/// Returns the names of the settings whose values are from the role, the database, the client or the session. These include
/// custom ones, which `pg_settings` hides.
pub fn names_of_session() -> Vec<CString> {
    // SAFETY: the buffer has the size that PostgreSQL asks for.
    let state = unsafe {
        let mut state = vec![0_u8; pg_sys::EstimateGUCStateSpace()];
        pg_sys::SerializeGUCState(state.len(), state.as_mut_ptr().cast());
        state
    };
    parse_state(&state).expect("the settings have the layout of serialize_variable")
}

/// The layout (`serialize_variable`, guc.c 15.18) is the number of bytes, and then for each setting that does not have its
/// default: name, value and file as C strings, the line if there is a file, the source, the context and the role.
fn parse_state(state: &[u8]) -> Option<Vec<CString>> {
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
    let mut names = Vec::new();
    while !rest.is_empty() {
        let (name, _value, file) = (text(rest)?, text(rest)?, text(rest)?);
        if !file.is_empty() {
            number(rest)?;
        }
        let (source, _context, _role) = (number(rest)?, number(rest)?, number(rest)?);
        if source >= GucSource::PGC_S_GLOBAL && source != GucSource::PGC_S_OVERRIDE {
            names.push(name.to_owned());
        }
    }
    Some(names)
}

/// Calls `look` if the setting exists.
fn inspect<T>(name: &CStr, look: impl FnOnce(&pg_sys::config_generic) -> T) -> Option<T> {
    // SAFETY: a setting lives at least until a library is loaded.
    unsafe { version::find_setting(name).as_ref() }.map(look)
}

fn author(context: GucContext::Type, role: Oid) -> Author {
    Author {
        is_superuser: ![GucContext::PGC_BACKEND, GucContext::PGC_USERSET].contains(&context),
        role,
    }
}

/// Returns the value of a setting, if it exists.
pub fn get(name: &CStr) -> Option<CString> {
    // SAFETY: a C string; the result is null or the setting's own memory, which is copied immediately.
    unsafe {
        match pg_sys::GetConfigOption(name.as_ptr(), true, false) {
            // A custom setting that has been reset has no value, and reads as empty.
            value if value.is_null() => inspect(name, |_| CString::default()),
            value => Some(CStr::from_ptr(value).to_owned()),
        }
    }
}

/// Returns the current value of a setting. Its scope is the transaction only if this transaction has set it so.
pub fn current(name: &CStr) -> Option<Setting> {
    let (author, scope) = inspect(name, |setting| {
        // SAFETY: the stack of earlier values is null or live.
        let scope = match unsafe { setting.stack.as_ref() }.map(|change| change.state) {
            Some(GucStackState::GUC_SET) => Scope::Session,
            Some(_) => Scope::Transaction,
            None if setting.source == GucSource::PGC_S_SESSION => Scope::Session,
            None => Scope::Default,
        };
        (author(setting.scontext, setting.srole), scope)
    })?;
    Some(Setting {
        name: name.to_owned(),
        value: get(name)?,
        author,
        scope,
    })
}

/// Whether the value is the one to which RESET returns, because nothing else has been set.
pub fn has_default(name: &CStr) -> bool {
    inspect(name, |setting| setting.source != GucSource::PGC_S_SESSION).unwrap_or(true)
}

/// Returns the value to which RESET returns. It is empty for a setting that does not exist, and `None` for one that only
/// superusers may see.
pub fn default(name: &CStr) -> Option<Setting> {
    let found = inspect(name, |setting| {
        (
            setting.flags.cast_unsigned(),
            author(setting.reset_scontext, setting.reset_srole),
        )
    });
    let (value, author) = match found {
        Some((flags, _)) if flags & pg_sys::GUC_SUPERUSER_ONLY != 0 => return None,
        // SAFETY: the setting exists. The result is null or its own memory, which is copied immediately.
        Some((_, author)) => unsafe {
            let value = pg_sys::GetConfigOptionResetString(name.as_ptr());
            (
                if value.is_null() {
                    c""
                } else {
                    CStr::from_ptr(value)
                }
                .to_owned(),
                author,
            )
        },
        None => (CString::default(), author(GucContext::PGC_INTERNAL, Oid::INVALID)),
    };
    Some(Setting {
        name: name.to_owned(),
        value,
        author,
        scope: Scope::Default,
    })
}

/// Whether this transaction has set or reset the setting.
pub fn is_changed(name: &CStr) -> bool {
    inspect(name, |setting| !setting.stack.is_null()).unwrap_or(false)
}

/// Whether SET LOCAL hides a value that this transaction has set for the session.
pub fn is_masked(name: &CStr) -> bool {
    // SAFETY: the stack of earlier values is null or live.
    let state = inspect(name, |setting| {
        unsafe { setting.stack.as_ref() }.map(|change| change.state)
    });
    state == Some(Some(GucStackState::GUC_SET_LOCAL))
}

pub fn is_for_superusers(name: &CStr) -> bool {
    inspect(name, |setting| setting.context == GucContext::PGC_SUSET).unwrap_or(false)
}

/// Sets a value with the rights of its author. Ignores a setting that is fixed at login.
pub fn set(name: &CStr, value: &CStr, author: Author, scope: Scope) {
    change(name, Some(value), author, scope);
}

/// Returns to the default until the end of the transaction. As with RESET ALL, that takes no privilege.
pub fn reset_in_transaction(name: &CStr) {
    change(
        name,
        None,
        author(GucContext::PGC_SUSET, Oid::INVALID),
        Scope::Transaction,
    );
}

fn change(name: &CStr, value: Option<&CStr>, author: Author, scope: Scope) {
    let context = if author.is_superuser {
        GucContext::PGC_SUSET
    } else {
        GucContext::PGC_USERSET
    };
    let (source, action) = match scope {
        Scope::Default => (GucSource::PGC_S_CLIENT, GucAction::GUC_ACTION_SET),
        Scope::Session => (GucSource::PGC_S_SESSION, GucAction::GUC_ACTION_SET),
        Scope::Transaction => (GucSource::PGC_S_SESSION, GucAction::GUC_ACTION_LOCAL),
    };
    if inspect(name, |setting| setting.context >= GucContext::PGC_SUSET).unwrap_or(true) {
        let (name, value) = (name.as_ptr(), value.map_or(null(), CStr::as_ptr));
        // SAFETY: C strings, which the callee copies.
        unsafe {
            pg_sys::set_config_option_ext(
                name,
                value,
                context,
                source,
                author.role,
                action,
                true,
                PgLogLevel::ERROR as c_int,
                false,
            )
        };
    }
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
