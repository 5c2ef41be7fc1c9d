//! `quorumctl archive list`.

use anyhow::Result;
use archive::{ListedArchive, Timestamp};
use serde_json::{Value, json};

use super::Source;
use crate::invocation::Invocation;
use crate::output::{bytes, print_json, print_text, table};

pub async fn run(invocation: &Invocation<'_>, source: &Source) -> Result<bool> {
    let (archive, _) = source.get().store(invocation.context()).await?;
    let mut all = archive.list().await?;
    all.sort_by_key(|listed| (listed.name.clone(), listed.archived_at));
    if invocation.json {
        print_json(&all.iter().map(json).collect::<Vec<_>>())?;
    } else {
        let header = [
            "VOLUME",
            "NAME",
            "OLDEST SNAPSHOT",
            "LAST WAL",
            "SIZE",
            "KEY",
            "PROBLEM",
        ];
        print_text(&table(&header, &all.iter().map(cells).collect::<Vec<_>>()))?;
    }
    Ok(all.iter().all(|listed| listed.problem.is_none()))
}

fn text(time: Option<Timestamp>) -> Option<String> {
    time.map(|time| time.to_string())
}

fn json(listed: &ListedArchive) -> Value {
    json!({
        "volume": listed.volume,
        "name": listed.name,
        "oldest_snapshot_at": text(listed.oldest_snapshot_at),
        "archived_at": text(listed.archived_at),
        "bytes": listed.bytes,
        "key_fingerprint": listed.key_fingerprint,
        "problem": listed.problem,
    })
}

fn cells(listed: &ListedArchive) -> Vec<String> {
    let cells = [
        Some(listed.volume.to_string()),
        listed.name.as_ref().map(ToString::to_string),
        text(listed.oldest_snapshot_at),
        text(listed.archived_at),
        Some(bytes(listed.bytes)),
        listed.key_fingerprint.clone(),
        listed.problem.clone(),
    ];
    cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned())).into()
}
