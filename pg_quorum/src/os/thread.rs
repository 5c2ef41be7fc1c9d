//! Threads that receive no signals.

/// Starts a thread that no signal interrupts, because PostgreSQL's handlers must run only on the main thread.
///
/// # Errors
/// The thread could not be created.
pub fn spawn_quiet_thread<T: Send + 'static>(
    name: &str,
    body: impl FnOnce() -> T + Send + 'static,
) -> std::io::Result<std::thread::JoinHandle<T>> {
    // SAFETY: signal sets are local; this thread's mask is restored before the function returns.
    unsafe {
        let mut all: libc::sigset_t = std::mem::zeroed();
        let mut before: libc::sigset_t = std::mem::zeroed();
        libc::sigfillset(&raw mut all);
        libc::pthread_sigmask(libc::SIG_SETMASK, &raw const all, &raw mut before);
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(body);
        libc::pthread_sigmask(libc::SIG_SETMASK, &raw const before, std::ptr::null_mut());
        thread
    }
}

/// Runs requests for a process without a runtime. They run on a quiet thread, so that the runtime's own threads receive no signals
/// either, and must not call PostgreSQL.
///
/// # Errors
/// The thread or its runtime could not be created, or it has panicked.
pub fn block_on_quiet_thread<T: Send + 'static>(
    name: &str,
    requests: impl AsyncFnOnce() -> T + Send + 'static,
) -> std::io::Result<T> {
    let body = move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let outcome = runtime.block_on(requests());
        // The lookup of a silent node's name may still be running.
        runtime.shutdown_background();
        Ok(outcome)
    };
    let ended = spawn_quiet_thread(name, body)?.join();
    ended.map_err(|_| std::io::Error::other(format!("the thread \"{name}\" has panicked")))?
}
