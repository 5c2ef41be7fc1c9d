//! The changes of an entry, in the applier's transaction. Code of users runs only with the rights of a table's owner, or of the role
//! that ran the DDL.

use pgrx::pg_sys;
use sites::{Change, Changes, Statement};

use super::{capture, ddl};
use crate::pg::sites::backend::{self, SUPERUSER, c_text};
use crate::pg::sites::mismatch;
use crate::pg::sites::tables::Table;

pub fn apply(changes: &[u8]) {
    for change in Changes::new(changes) {
        pg_sys::check_for_interrupts!();
        let change = change.unwrap_or_else(|error| mismatch(error));
        let (name, lock) = match change {
            Change::Insert { table, .. } | Change::Update { table, .. } | Change::Delete { table, .. } => {
                (table, pg_sys::RowExclusiveLock)
            }
            Change::Lock { table, .. } => (table, pg_sys::RowShareLock),
            Change::Statement(statement) => {
                backend::with_snapshot(|| ddl::replay(|| run(&statement)));
                continue;
            }
        };
        let table = Table::open(name, lock).unwrap_or_else(|| {
            mismatch(format_args!(
                "table \"{}\" does not exist",
                String::from_utf8_lossy(name.name)
            ))
        });
        backend::with_snapshot(|| {
            backend::as_role(table.owner(), || {
                table.apply(&change, capture::expect_replayed_change)
            })
        });
        table.close();
    }
}

fn run(statement: &Statement<'_>) {
    let [transaction_start, statement_start] = statement.start_times;
    // SAFETY: in a transaction. An error ends this process, so nothing needs to be restored then. The function for the times is meant for
    // parallel workers, and asserts that.
    let current_user = unsafe {
        let [current_user, session_user] = [statement.current_user, statement.session_user]
            .map(|name| pg_sys::get_role_oid(c_text(name).as_ptr(), false));
        pg_sys::SetSessionAuthorization(session_user, pg_sys::superuser_arg(session_user));
        pg_sys::ParallelWorkerNumber = 0;
        pg_sys::SetParallelStartTimestamps(transaction_start, statement_start);
        pg_sys::ParallelWorkerNumber = -1;
        current_user
    };
    backend::as_role(current_user, || {
        for (name, value) in &statement.settings {
            backend::set_for_now(&c_text(name), &c_text(value));
        }
        let text = c_text(statement.text);
        // SAFETY: the server's log shows this with an error. The copy outlasts that, and the variable is reset before it is freed.
        unsafe { pg_sys::debug_query_string = pg_sys::pstrdup(text.as_ptr()) };
        backend::run(&text);
        // SAFETY: a plain variable of this process.
        unsafe { pg_sys::debug_query_string = std::ptr::null() };
    });
    // SAFETY: the role with which this worker has connected.
    unsafe { pg_sys::SetSessionAuthorization(SUPERUSER, true) };
}
