//! The threads that send WAL to page members. The link worker's own thread keeps the voters, for which commits wait.

use std::sync::Mutex;

use client::Senders;
use tokio::runtime::{Builder, Handle};

use crate::os::thread::spawn_quiet_thread;

/// Returns a function that gives out `threads` runtimes in turn. Each starts when it is first needed.
pub fn senders(threads: usize) -> Senders {
    let state = Mutex::new((Vec::new(), 0));
    std::sync::Arc::new(move || {
        let (runtimes, turn) = &mut *state.lock().expect("no start has panicked");
        if runtimes.len() < threads {
            runtimes.push(start());
        }
        *turn += 1;
        runtimes[(*turn - 1) % threads].clone()
    })
}

fn start() -> Handle {
    let runtime = Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime can be made");
    let handle = runtime.handle().clone();
    let body = move || runtime.block_on(std::future::pending::<()>());
    spawn_quiet_thread("sender", body).expect("a thread can be made");
    handle
}
