//! The settings of sites and of their journal.

use std::ffi::{CStr, CString};
use std::time::Duration;

use pgrx::{GucContext, GucFlags, GucRegistry, GucSetting};

static IS_JOURNAL: GucSetting<bool> = GucSetting::<bool>::new(false);
static DATABASE: GucSetting<Option<CString>> = GucSetting::<Option<CString>>::new(None);
static TIMEOUT_MS: GucSetting<i32> = GucSetting::<i32>::new(30_000);
static LOCAL_SNAPSHOTS: GucSetting<bool> = GucSetting::<bool>::new(false);
static LOCAL_SIGNALS: GucSetting<bool> = GucSetting::<bool>::new(false);
static LOCAL_CHANGES: GucSetting<bool> = GucSetting::<bool>::new(false);

pub(super) fn define() {
    let switch = |name: &'static CStr, summary, more, setting, context| {
        GucRegistry::define_bool_guc(name, summary, more, setting, context, GucFlags::default());
    };
    switch(
        c"pg_quorum.journal",
        c"Lets this server be the journal of a database with several sites.",
        c"It also needs wal_level = logical.",
        &IS_JOURNAL,
        GucContext::Postmaster,
    );
    GucRegistry::define_string_guc(
        c"pg_quorum.site_database",
        c"The SQL database that may be a site.",
        c"It becomes one with quorum.site_enable() or quorum.site_enroll().",
        &DATABASE,
        GucContext::Postmaster,
        GucFlags::default(),
    );
    GucRegistry::define_int_guc(
        c"pg_quorum.site_timeout",
        c"How long a session at a site waits for the journal, or for the site to catch up.",
        c"",
        &TIMEOUT_MS,
        100,
        i32::MAX,
        GucContext::Userset,
        GucFlags::UNIT_MS,
    );
    switch(
        c"pg_quorum.site_local_snapshots",
        c"Lets a transaction begin without asking the journal for the latest commit.",
        c"This saves a round trip. The transaction may miss recent commits of other sites.",
        &LOCAL_SNAPSHOTS,
        GucContext::Userset,
    );
    switch(
        c"pg_quorum.site_local_signals",
        c"Allows advisory locks and NOTIFY at a site.",
        c"Other sites do not see them.",
        &LOCAL_SIGNALS,
        GucContext::Userset,
    );
    switch(
        c"pg_quorum.site_local_changes",
        c"Keeps a session's changes at its own site.",
        c"This is for repairs. Any other use makes the sites differ.",
        &LOCAL_CHANGES,
        GucContext::Suset,
    );
}

pub fn is_journal() -> bool {
    IS_JOURNAL.get()
}

pub fn database() -> Option<CString> {
    DATABASE.get().filter(|name| !name.is_empty())
}

pub fn timeout() -> Duration {
    Duration::from_millis(TIMEOUT_MS.get().unsigned_abs().into())
}

pub fn has_local_snapshots() -> bool {
    LOCAL_SNAPSHOTS.get()
}

pub fn has_local_signals() -> bool {
    LOCAL_SIGNALS.get()
}

pub fn has_local_changes() -> bool {
    LOCAL_CHANGES.get()
}
