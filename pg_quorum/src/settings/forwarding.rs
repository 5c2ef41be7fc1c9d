//! The settings of write forwarding.

use std::ffi::CString;
use std::time::Duration;

use pgrx::{GucContext, GucFlags, GucRegistry, GucSetting};

use crate::pg::forward::{backend, plans};

static WRITES: GucSetting<bool> = GucSetting::<bool>::new(false);
static CONNINFO: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static COMPANION_LOGIN: GucSetting<bool> = GucSetting::<bool>::new(false);
static WRITABLE_READERS: GucSetting<bool> = GucSetting::<bool>::new(false);
static WAIT_MS: GucSetting<i32> = GucSetting::<i32>::new(1000);
static MAX_COMPANIONS: GucSetting<i32> = GucSetting::<i32>::new(-1);

/// The part of `max_connections` that companions may take by default.
const COMPANIONS_DIVISOR: u32 = 4;

pub(super) fn define() {
    plans::define_switch(
        c"pg_quorum.forward_writes",
        c"Runs the writes of a replica's session on the writer.",
        c"The setting has no effect on the writer.",
        &WRITES,
    );
    GucRegistry::define_string_guc(
        c"pg_quorum.forward_conninfo",
        c"Options for the connections on which a replica forwards writes.",
        c"A libpq connection string. Host and port default to the current writer's. User and database are always the session's.",
        &CONNINFO,
        GucContext::Sighup,
        GucFlags::SUPERUSER_ONLY,
    );
    GucRegistry::define_bool_guc(
        c"pg_quorum.companion_login",
        c"Lets replicas forward writes for any user, with the password of one role.",
        c"The supervisor turns it on for its computes. Whoever has that password can log in as any role.",
        &COMPANION_LOGIN,
        GucContext::Sighup,
        GucFlags::default(),
    );
    GucRegistry::define_bool_guc(
        c"pg_quorum.writable_readers",
        c"Lets the clients of a gateway's reader URI write.",
        c"Their sessions begin with pg_quorum.forward_writes, and without default_transaction_read_only.",
        &WRITABLE_READERS,
        GucContext::Sighup,
        GucFlags::default(),
    );
    GucRegistry::define_int_guc(
        c"pg_quorum.forward_wait",
        c"How long the end of a forwarded transaction waits until this replica has replayed it.",
        c"After that, the session gets a warning, and its transactions run on the writer until the replica has caught up.",
        &WAIT_MS,
        0,
        600_000,
        GucContext::Userset,
        GucFlags::UNIT_MS,
    );
    GucRegistry::define_int_guc(
        c"pg_quorum.max_companions",
        c"How many of the writer's connections the sessions of replicas may take to forward writes.",
        c"-1 means a quarter of max_connections.",
        &MAX_COMPANIONS,
        -1,
        i32::MAX,
        GucContext::Sighup,
        GucFlags::default(),
    );
}

pub fn is_on() -> bool {
    WRITES.get()
}

pub fn has_companion_login() -> bool {
    COMPANION_LOGIN.get()
}

pub fn are_readers_writable() -> bool {
    WRITABLE_READERS.get()
}

pub fn conninfo() -> CString {
    CONNINFO.get().unwrap_or_default()
}

pub fn wait() -> Duration {
    Duration::from_millis(WAIT_MS.get().unsigned_abs().into())
}

pub fn max_companions() -> u32 {
    u32::try_from(MAX_COMPANIONS.get()).unwrap_or_else(|_| backend::max_connections() / COMPANIONS_DIVISOR)
}
