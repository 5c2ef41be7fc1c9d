//! Keeps the real machine from influencing a run: its processors, its addresses in memory, and its files.

use std::ffi::CString;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use rustix::process::{Resource, Rlimit, getgid, getrlimit, getuid, setrlimit};
use rustix::thread::{CpuSet, UnshareFlags, sched_getcpu, sched_setaffinity, unshare_unsafe};

/// Asks personality(2) for the current value.
const QUERY: libc::c_ulong = 0xffff_ffff;
/// The processor time after which a run counts as spinning.
const PROCESSOR_SECONDS: u64 = 60;
/// The real time after which it counts as blocked.
const REAL_SECONDS: u32 = 3600;

/// Gives the process one processor, and a mount namespace in which it may mount file systems. May start the program again.
/// Must be called while there is one thread.
///
/// # Errors
/// The kernel does not permit user namespaces.
pub fn isolate() -> io::Result<()> {
    // Some hash tables take their seeds from addresses.
    // SAFETY: these calls change only how the next program is loaded.
    let is_changed = unsafe {
        let persona = libc::personality(QUERY);
        persona & libc::ADDR_NO_RANDOMIZE == 0
            && libc::personality((persona | libc::ADDR_NO_RANDOMIZE) as _) >= 0
    };
    if is_changed {
        return Err(Command::new(std::env::current_exe()?)
            .args(std::env::args_os().skip(1))
            .exec());
    }
    // SAFETY: they only tune the allocator. An arena for each thread would cost more than the thread's work.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 1);
        libc::mallopt(libc::M_TOP_PAD, 64 << 20);
    }
    let mut processor = CpuSet::new();
    processor.set(sched_getcpu());
    sched_setaffinity(None, &processor)?;
    let limit = |value| Rlimit {
        current: value,
        maximum: value,
    };
    setrlimit(Resource::Cpu, limit(Some(PROCESSOR_SECONDS)))?;
    // SAFETY: the signal has no handler, and ends the process.
    unsafe { libc::alarm(REAL_SECONDS) };
    // The files of killed processes stay open.
    setrlimit(Resource::Nofile, limit(getrlimit(Resource::Nofile).maximum))?;

    let (user, group) = (getuid().as_raw(), getgid().as_raw());
    // SAFETY: the table of descriptors stays shared.
    unsafe { unshare_unsafe(UnshareFlags::NEWUSER | UnshareFlags::NEWNS) }?;
    std::fs::write("/proc/self/setgroups", "deny")?;
    std::fs::write("/proc/self/uid_map", format!("0 {user} 1"))?;
    std::fs::write("/proc/self/gid_map", format!("0 {group} 1"))
}

/// Mounts an empty file system in memory, over whatever is at `path`.
pub fn mount_empty(path: &Path, bytes: u64) {
    mount(path, bytes, 0);
}

/// Changes the size of such a file system.
pub fn resize(path: &Path, bytes: u64) {
    mount(path, bytes, libc::MS_REMOUNT);
}

fn mount(path: &Path, bytes: u64, flags: libc::c_ulong) {
    let [path, size] = [path.as_os_str().as_bytes(), format!("size={bytes}").as_bytes()]
        .map(|text| CString::new(text).expect("it has no zero"));
    // SAFETY: all pointers are C strings.
    let outcome = unsafe {
        libc::mount(
            c"disk".as_ptr(),
            path.as_ptr(),
            c"tmpfs".as_ptr(),
            flags,
            size.as_ptr().cast(),
        )
    };
    assert_eq!(
        outcome,
        0,
        "cannot mount {path:?}: {}",
        io::Error::last_os_error()
    );
}

/// Ends the real process, whatever its threads hold.
pub fn end(status: i32) -> ! {
    // SAFETY: it has no preconditions.
    unsafe { libc::_exit(status) }
}
