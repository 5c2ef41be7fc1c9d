//! Puts the server's processes under the CPU quota and the limit for private memory. New ones inherit both from the postmaster.
//!
//! The link worker is exempt, because a throttled one would lose the writer's lease, and so is the agent's session. No process has
//! these limits while the server starts, changes its role or stops.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, prlimit};

use crate::process::{Process, children, to_pid};
use crate::protocol::Placement;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Limits {
    pub exempt: Vec<u32>,
    pub process_memory_bytes: u64,
}

pub async fn impose(postmaster: u32, placement: &Placement, limits: Limits) -> io::Result<()> {
    apply(postmaster, placement, move |pid| {
        (!limits.exempt.contains(&pid)).then_some(limits.process_memory_bytes)
    })
    .await
}

pub async fn lift(postmaster: u32, placement: &Placement) -> io::Result<()> {
    apply(postmaster, placement, |_| None).await
}

/// `limit_of` returns a process's memory, or `None` if it is exempt.
async fn apply(
    postmaster: u32,
    placement: &Placement,
    limit_of: impl Fn(u32) -> Option<u64> + Send + 'static,
) -> io::Result<()> {
    if Process::read(postmaster).is_none_or(|process| process.parent != std::process::id()) {
        return Ok(());
    }
    for_each_process(postmaster, |pid| limit_memory(pid, limit_of(pid)))?;
    let Some(groups) = placement.cpu_groups.clone() else {
        return Ok(());
    };
    // The kernel takes some milliseconds for the first move.
    tokio::task::spawn_blocking(move || {
        let group_of = |pid| -> &PathBuf {
            if limit_of(pid).is_some() {
                &groups.limited
            } else {
                &groups.exempt
            }
        };
        for_each_process(postmaster, |pid| join(group_of(pid), pid))
    })
    .await?
}

/// The postmaster comes first, so that a child that is not listed has inherited the change.
fn for_each_process(postmaster: u32, change: impl Fn(u32) -> io::Result<()>) -> io::Result<()> {
    let unless_ended = |pid| match change(pid) {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::SRCH) => Ok(()),
        outcome => outcome,
    };
    unless_ended(postmaster)?;
    children(postmaster).into_iter().try_for_each(unless_ended)
}

fn limit_memory(pid: u32, bytes: Option<u64>) -> io::Result<()> {
    let own = getrlimit(Resource::Data);
    let limit = Rlimit {
        current: bytes.into_iter().chain(own.current).min(),
        ..own
    };
    prlimit(Some(to_pid(pid).ok_or(Errno::SRCH)?), Resource::Data, limit)?;
    Ok(())
}

fn join(group: &Path, pid: u32) -> io::Result<()> {
    std::fs::File::options()
        .write(true)
        .open(group)?
        .write_all(pid.to_string().as_bytes())
}
