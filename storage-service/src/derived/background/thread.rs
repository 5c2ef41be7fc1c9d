//! Background threads, which yield the CPU to the foreground: receiving, syncing and acknowledging records go first.

use std::io;
use std::thread::JoinHandle;

/// The `nice` value of background threads. On a busy machine they get about a tenth of the CPU time that the foreground
/// gets; on an idle one they lose nothing.
const NICE: i32 = 10;

/// Starts a background thread. Threads that it starts inherit its priority.
///
/// # Errors
/// No more threads can be created.
pub fn spawn<T: Send + 'static>(
    name: String,
    body: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    std::thread::Builder::new().name(name).spawn(move || {
        lower_priority();
        body()
    })
}

/// Makes the current thread a background thread for good.
pub fn lower_priority() {
    // Linux accepts a thread ID in place of a process ID here. Failing to lower the priority is not an error.
    let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), NICE);
}
