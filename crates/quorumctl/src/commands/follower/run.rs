//! `quorumctl follower run`: a relay for each follower on the nodes, including those that become followers later.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use client::{LocatedVolume, Relay};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use input::Seconds;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use types::{SourceVolume, VolumeId};

use super::{Volumes, label, own_config, source_config};
use crate::invocation::Invocation;
use operations::follower::owner;

/// How often to look for followers.
const INTERVAL: Duration = Duration::from_secs(1);

#[derive(Args, Debug)]
#[command(
    after_help = "Run it as a service on two machines of each region. One of them relays a follower's log, and the other takes over within \
                        seconds. It leaves primaries alone. Spare nodes must be in --nodes."
)]
pub struct Run {
    /// Wait this long for a node that is silent or takes no writes before replacing its segment of a follower; 0 never does
    #[arg(long, default_value = "10min", value_name = "DURATION")]
    replace_after: Seconds,
}

pub async fn run(invocation: &Invocation<'_>, command: &Run) -> Result<bool> {
    invocation.config()?;
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let (sender, mut lists) = mpsc::channel(1);
    let mut listing = std::pin::pin!(keep_listing(invocation, sender));
    // The followers that the nodes list. A relay ends when its own is no longer among them.
    let followers = watch::Sender::new(BTreeSet::new());
    let (mut running, mut relays) = (BTreeSet::new(), FuturesUnordered::new());
    loop {
        tokio::select! {
            () = &mut listing => break,
            _ = interrupt.recv() => break,
            _ = terminate.recv() => break,
            Some(volume) = relays.next() => drop(running.remove(&volume)),
            Some(volumes) = lists.recv() => {
                followers.send_replace(volumes.iter().map(|(located, _)| located.volume).collect());
                for (located, source) in volumes.into_iter().filter(|(located, _)| running.insert(located.volume)) {
                    relays.push(relay(invocation, command, located, source, followers.subscribe()));
                }
            }
        }
    }
    followers.send_replace(BTreeSet::new());
    relays.count().await;
    Ok(true)
}

async fn keep_listing(invocation: &Invocation<'_>, lists: mpsc::Sender<Vec<(LocatedVolume, SourceVolume)>>) {
    let (mut volumes, mut last_news) = (Volumes::default(), String::new());
    loop {
        let news = match volumes.list(invocation).await {
            Ok(listed) => {
                let with_source = |located: LocatedVolume| {
                    located
                        .membership
                        .source()
                        .cloned()
                        .map(|source| (located, source))
                };
                let followers = Vec::from_iter(listed.into_iter().filter_map(with_source));
                let news = format!("followers on these nodes: {}", followers.len());
                if lists.send(followers).await.is_err() {
                    return;
                }
                news
            }
            Err(error) => format!("{error:#}"),
        };
        if news != last_news {
            eprintln!("quorumctl: {news}");
            last_news = news;
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn relay(
    invocation: &Invocation<'_>,
    command: &Run,
    located: LocatedVolume,
    source: SourceVolume,
    mut followers: watch::Receiver<BTreeSet<VolumeId>>,
) -> VolumeId {
    let (volume, name) = (located.volume, label(&located));
    let log = |line: &str| eprintln!("quorumctl: {name}: {line}");
    let stop = async move {
        let _ended = followers.wait_for(|followers| !followers.contains(&volume)).await;
    };
    match own_config(invocation, &located).and_then(|own| Ok((own, source_config(invocation, &source)?))) {
        Ok((follower, source)) => {
            let relay = Relay {
                follower: follower.with_members(&located.membership),
                source,
                owner: owner(invocation.context(), "run"),
                replace_after: Some(command.replace_after.0).filter(|time| !time.is_zero()),
            };
            relay.run(stop, &log).await;
        }
        Err(error) => {
            log(&format!("{error:#}"));
            let _ended = tokio::time::timeout(30 * INTERVAL, stop).await;
        }
    }
    volume
}
