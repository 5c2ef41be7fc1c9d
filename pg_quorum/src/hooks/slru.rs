//! Fills the placeholder of a file of transaction state when `slru.c` opens it (`pgdata::slru_placeholders`).
//!
//! The caller holds the lock of an SLRU buffer, so nothing here raises an error. `open` fails instead, and `slru.c` reports that
//! when it has cleaned up (`SlruReportIOError`, 15.20).

use std::ffi::CStr;
use std::path::Path;
use std::time::{Duration, Instant};

use pgdata::slru_placeholders;
use pgrx::pg_sys;
use types::SlruKind;

use super::full_disk::{self, errno, set_errno};
use crate::link;
use crate::pg::process::postmaster_death;
use crate::pg::session::wait_event::WaitEvent;
use crate::pg::{report, server};
use crate::shared::{self, LinkState};

/// How long a query waits for a file, as it does for a page.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The time for the first attempt. It doubles, for slow networks.
const FIRST_ATTEMPT: Duration = Duration::from_secs(1);
const LONGEST_ATTEMPT: Duration = Duration::from_secs(8);
const PAUSE: Duration = Duration::from_millis(100);
/// The descriptors for a runtime, and for connections to all members.
const DESCRIPTORS: usize = 24;

/// Called when `open` has failed. Returns whether the file was a placeholder and is there now. Otherwise `errno` is the error
/// to report, and never becomes `ENOENT`, for which recovery would read zeros.
pub fn fill_placeholder(file: &CStr) -> bool {
    if errno() != libc::ENOTDIR {
        return false;
    }
    let path = file.to_str().unwrap_or_default();
    let Some((kind, first_page)) = slru_placeholders::parse_path(path) else {
        return false;
    };
    postmaster_death::die_with_postmaster();
    let _waiting = WaitEvent::DataFileRead.begin();
    free_descriptors();
    let began = Instant::now();
    let (mut timeout, mut log_at) = (FIRST_ATTEMPT, began);
    while let Err(error) = try_fill(file, kind, first_page, timeout) {
        let goes_on = may_retry(began.elapsed());
        if !goes_on || Instant::now() >= log_at {
            log_at = Instant::now() + TIMEOUT;
            pgrx::log!("pg_quorum: could not fetch \"{path}\" from the storage nodes: {error:#}");
        }
        if !goes_on {
            set_errno(libc::EIO);
            return false;
        }
        std::thread::sleep(PAUSE);
        timeout = LONGEST_ATTEMPT.min(timeout * 2);
    }
    true
}

fn try_fill(file: &CStr, kind: SlruKind, first_page: u32, timeout: Duration) -> anyhow::Result<()> {
    let path = Path::new(file.to_str()?);
    let content = link::fetch_slru_file(kind, first_page, timeout)?;
    let status = full_disk::create(file, || match slru_placeholders::fill(path, &content) {
        Ok(()) => 0,
        Err(error) => {
            set_errno(error.raw_os_error().unwrap_or(libc::EIO));
            -1
        }
    });
    if status < 0 {
        return Err(std::io::Error::last_os_error().into());
    }
    Ok(())
}

/// Makes `fd.c` close relation files if they have taken all descriptors.
fn free_descriptors() {
    // SAFETY: `OpenTransientFile` has just closed files in the same way (`ReleaseLruFiles`, fd.c 15.20).
    unsafe {
        (0..DESCRIPTORS).for_each(|_| pg_sys::ReserveExternalFD());
        (0..DESCRIPTORS).for_each(|_| pg_sys::ReleaseExternalFD());
    }
}

fn may_retry(waited: Duration) -> bool {
    let shared = shared::state();
    if shared.fenced() || shared.give_up_commits() || shared.is_replica() && shared.is_stopping() {
        return false;
    }
    // An error in redo or at the end of a prepared transaction would end all sessions. Only the link worker reports a stop.
    if report::must_not_fail() || server::is_startup_process() {
        return waited < TIMEOUT || shared.link() == LinkState::Running && !shared.is_stopping();
    }
    // SAFETY: plain flags of this process, which signal handlers set.
    let is_canceled = unsafe {
        (&raw const pg_sys::QueryCancelPending).read_volatile() != 0
            || (&raw const pg_sys::ProcDiePending).read_volatile() != 0
    };
    !is_canceled && waited < TIMEOUT
}
