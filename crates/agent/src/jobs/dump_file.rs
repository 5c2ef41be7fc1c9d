//! The dump that a client uploads or downloads in parts.

use std::io::SeekFrom;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use api::{Awaited, Dump, Problem};
use base64::prelude::{BASE64_STANDARD, Engine};
use tokio::fs::File;
use tokio::io::{AsyncReadExt, AsyncSeekExt, AsyncWriteExt};
use uuid::Uuid;

use super::runner::{Work, path};

pub const DUMP: &str = "dump";
/// How long to wait for the next part, and how often to check for the last one.
const IDLE_TIMEOUT: Duration = Duration::from_hours(1);
const POLL: Duration = Duration::from_millis(50);

/// Waits until the client has sent or fetched the whole dump.
pub async fn await_client(work: &Work, awaited: Awaited) -> Result<()> {
    let dump = match awaited {
        Awaited::Download => Some(Dump {
            id: Uuid::new_v4(),
            bytes: path(DUMP).metadata()?.len(),
        }),
        _ => std::fs::write(path(DUMP), []).map(|()| None)?,
    };
    work.progress(if dump.is_some() {
        "waiting for the download"
    } else {
        "waiting for the dump"
    });
    {
        let mut state = work.state.lock();
        (state.awaits, state.dump) = (Some(awaited), dump);
    }
    let (mut progress, mut moved_at) = (None, Instant::now());
    while work.state.lock().awaits.is_some() {
        let now = work.state.lock().progress.clone();
        if now != progress {
            (progress, moved_at) = (now, Instant::now());
        }
        ensure!(
            moved_at.elapsed() < IDLE_TIMEOUT,
            Problem::conflict("no part of the dump was transferred for an hour")
        );
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}

fn require(work: &Work, awaited: Awaited) -> Result<()> {
    ensure!(
        work.state.lock().awaits == Some(awaited),
        Problem::conflict("the operation awaits no such transfer now")
    );
    Ok(())
}

fn report(work: &Work, done: u64, size: u64) {
    work.progress(format!(
        "transferring the dump: {} %",
        u128::from(done) * 100 / u128::from(size.max(1))
    ));
}

pub async fn write(work: &Work, offset: u64, size: u64, part: &str) -> Result<()> {
    require(work, Awaited::Upload)?;
    let (part, mut file) = (
        BASE64_STANDARD.decode(part)?,
        File::options().append(true).open(path(DUMP)).await?,
    );
    let (length, end) = (
        file.metadata().await?.len(),
        offset.saturating_add(part.len() as u64),
    );
    ensure!(
        offset <= length,
        Problem::conflict(format!("the dump has only {length} bytes so far: send it again"))
    );
    ensure!(
        end <= size,
        Problem::invalid("the part ends after the dump's size")
    );
    file.set_len(offset).await?;
    file.write_all(&part).await?;
    file.flush().await?;
    report(work, end, size);
    work.state.lock().awaits.take_if(|_| end == size);
    Ok(())
}

pub async fn read(work: &Work, id: Uuid, offset: u64) -> Result<String> {
    require(work, Awaited::Download)?;
    let dump = work.state.lock().dump.filter(|dump| dump.id == id);
    let size = dump
        .ok_or_else(|| Problem::conflict("the dump has been made again: fetch it from its start"))?
        .bytes;
    let (mut file, mut part) = (File::open(path(DUMP)).await?, Vec::new());
    file.seek(SeekFrom::Start(offset.min(size))).await?;
    file.take(Dump::PART_BYTES as u64).read_to_end(&mut part).await?;
    report(work, offset.min(size), size);
    Ok(BASE64_STANDARD.encode(part))
}

pub fn end_download(work: &Work) -> Result<()> {
    require(work, Awaited::Download)?;
    work.state.lock().awaits = None;
    Ok(())
}
