//! Removes what a drill has created, by its journal. Each step may be repeated.

use anyhow::{Result, ensure};
use client::{ClientConfig, VolumeList, delete_volume, probe};
use operations::archive::journal::{Choices, Journal};
use operations::archive::restore::prepare;

use super::drill_server::Server;
use crate::invocation::Invocation;

/// Cleans up after this user's earlier drills on the same nodes.
pub async fn clean_up_ended_drills(invocation: &Invocation<'_>) -> Result<()> {
    let addresses = invocation.addresses()?;
    for journal in Journal::of_ended_drills(invocation.context())? {
        if let Some(Choices {
            volume,
            drill: Some((note, _)),
            ..
        }) = journal.load()
            && note.addresses.iter().any(|address| addresses.contains(address))
        {
            eprintln!("removing volume {volume} of an earlier drill");
            clean_up(invocation, &journal).await;
        }
    }
    Ok(())
}

/// Returns whether nothing remains. Otherwise it reports the reason, and keeps the journal for the next drill.
pub async fn clean_up(invocation: &Invocation<'_>, journal: &Journal) -> bool {
    let Some(choices) = journal.load() else {
        return true;
    };
    let removed = remove(invocation, &choices).await.and_then(|()| journal.remove());
    if let Err(error) = &removed {
        eprintln!(
            "quorumctl: volume {} may remain: {error:#}\nThe next drill tries again, unless you remove {}",
            choices.volume,
            journal.path.display()
        );
    }
    removed.is_ok()
}

async fn remove(invocation: &Invocation<'_>, choices: &Choices) -> Result<()> {
    let Some((note, plan)) = &choices.drill else {
        return Ok(());
    };
    Server::of(note, choices.volume).remove().await?;
    let config = Invocation {
        volume: Some(note.original),
        ..invocation.clone()
    }
    .config()?;
    let (restore, _issued) = prepare(&config, note.original, choices, plan);
    // This also waits for a node that is completing its segment.
    restore.discard(&choices.nodes).await;
    if let Some((_, membership)) = &choices.fetched {
        // A node that has fetched nothing has kept its placeholder, and need not answer.
        let holders = membership
            .all_members()
            .filter(|member| !choices.nodes.contains(member));
        let config = ClientConfig {
            nodes: holders.map(|member| member.address.clone()).collect(),
            volume: Some(choices.volume),
            transport: restore.transport,
        };
        delete(&config, choices).await?;
    }
    if let Some(token) = choices.token.as_ref().filter(|_| note.is_token_issued) {
        drop(std::fs::remove_file(token));
    }
    Ok(())
}

async fn delete(config: &ClientConfig, choices: &Choices) -> Result<()> {
    // The UUID of a user's token may have been given to a real volume since.
    let reports = probe(config).await?;
    let mut identifiers = reports
        .iter()
        .flat_map(|report| report.segments())
        .filter_map(|status| status.system_identifier);
    ensure!(
        identifiers.all(|identifier| identifier == choices.system_identifier),
        "another volume has its UUID now"
    );
    if !VolumeList::of(&reports).0.is_empty() {
        delete_volume(config, choices.volume).await?;
    }
    for report in probe(config).await? {
        ensure!(report.outcome.is_ok(), "{} does not answer", report.address);
        ensure!(
            report
                .segments()
                .iter()
                .all(|status| status.volume != Some(choices.volume)),
            "{} still keeps it",
            report.address
        );
    }
    Ok(())
}
