//! `quorumctl follower switchover` and `promote`: make the follower the primary, and one of its replicas the writer.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use client::{ClientConfig, LocatedVolume, Promotion, RoleError, ServerList, Switchover, locate_volume};
use input::Seconds;
use operations::clone::moment::last_transaction;
use operations::failover::find;
use operations::text::address;
use quorum::follow::FollowerListing;
use quorum::succession::{ServerReport, ServerState};
use serde::Serialize;
use types::VolumeId;

use super::checks::{check_archive, check_relay, check_source};
use super::set::{self, BoundJson};
use super::{label, own_config, owner, source_config};
use crate::invocation::Invocation;
use crate::output::{bytes, print_json, print_text};

/// How often to check whether the replica has become the writer, and to repeat its order.
const POLL: Duration = Duration::from_millis(50);
const ORDER_EVERY: Duration = Duration::from_secs(1);
/// How long a server that has just started or changed its role may take to be listed as ready.
const LISTING_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to search the log for the last transaction.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Args, Debug)]
struct Successor {
    /// The running replica that becomes the writer: its name, address or compute, as in `replica list` [default: the best one]
    #[arg(long, value_name = "NAME")]
    to: Option<String>,
    /// Wait this long for the replica to become the writer, such as 90s or 2m
    #[arg(long, value_name = "DURATION", default_value = "60s")]
    timeout: Seconds,
}

#[derive(Args, Debug)]
#[command(
    after_help = "Example:\n  quorumctl --nodes WEST --volume shop follower switchover --to replica-1\n\n\
                        If it is interrupted, the database may have no writer until it is repeated."
)]
pub struct SwitchoverCommand {
    #[command(flatten)]
    successor: Successor,
    /// Switch over although no replica is running, such as for a database that sleeps
    #[arg(long, conflicts_with = "to")]
    without_replica: bool,
}

#[derive(Args, Debug)]
#[command(
    after_help = "Example:\n  quorumctl --nodes WEST --volume shop follower promote --to replica-1 --accept-loss\n\n\
                        If the source answers within five seconds, it is fenced, and nothing is lost. Otherwise the follower takes the rest of its archive, and the source may go on writing until a supervisor or a rejoin fences it."
)]
pub struct Promote {
    #[command(flatten)]
    successor: Successor,
    /// Confirm that the commits that have not reached the follower may be lost
    #[arg(long)]
    accept_loss: bool,
    /// Do not take further log from the source's archive, such as when its store hangs
    #[arg(long)]
    skip_archive: bool,
}

#[derive(Serialize, Debug)]
struct Outcome {
    volume: VolumeId,
    /// The LSN from which on the volume is the primary.
    primary_since: String,
    /// Whether the command has found it so.
    was_primary: bool,
    /// `None` if nothing is lost.
    loss: Option<Loss>,
    writer: Option<Writer>,
    /// The bound on loss, which now names the former primary.
    bound: Option<BoundJson>,
}

#[derive(Serialize, Debug)]
struct Loss {
    /// Why the source's log is not complete here. `None` if the command was repeated.
    reason: Option<String>,
    last_transaction_at: Option<String>,
    /// The source's last known end, the log up to there that is lost, and the age of that knowledge.
    source_end: Option<String>,
    lost_bytes: Option<u64>,
    source_silence_seconds: Option<u64>,
    dropped_slots: Vec<String>,
}

#[derive(Serialize, Debug)]
struct Writer {
    name: String,
    host: Option<String>,
    port: u16,
    epoch: u64,
}

/// The volume of `--nodes`, before the command changes anything.
struct Target {
    located: LocatedVolume,
    config: ClientConfig,
    /// `None` if it is the primary already.
    source: Option<ClientConfig>,
}

pub async fn switch_over(invocation: &Invocation<'_>, command: &SwitchoverCommand) -> Result<bool> {
    let target = Target::find(invocation, "switchover").await?;
    let successor = target.successor(&command.successor, LISTING_TIMEOUT).await?;
    let mut promotion = None;
    if let Some(source) = &target.source {
        let unchanged = "the switchover has not begun";
        let located = locate_volume(source)
            .await
            .context("the source cannot be reached; if it is lost, use quorumctl follower promote")?;
        // An interrupted switchover has left no writer, so nothing may hold it up.
        if located.membership.source().is_none() {
            check_relay(&target.located).context(unchanged)?;
            if !command.without_replica {
                let replica = successor
                    .as_ref()
                    .context("the follower has no running replica: start one, or add --without-replica");
                replica.and_then(check_replica).context(unchanged)?;
            }
            check_archive(&target.located).context(unchanged)?;
            check_source(&located, source, &target.config)
                .await
                .context(unchanged)?;
        }
        let outcome = target.switchover(source, "switchover").run().await;
        if let Err(obstacle @ RoleError::Obstacle(_)) = outcome {
            bail!("{obstacle}. If a switchover to its source was interrupted, repeat that one");
        }
        promotion = Some(outcome.context(
            "the switchover is not complete, and the database may have no writer; repeat the command",
        )?);
    }
    let successor = successor.filter(|_| !command.without_replica);
    target
        .finish(invocation, promotion, successor, &command.successor)
        .await
}

pub async fn promote(invocation: &Invocation<'_>, command: &Promote) -> Result<bool> {
    let target = Target::find(invocation, "promote").await?;
    // No replica streams while the source is lost.
    let successor = target.successor(&command.successor, Duration::ZERO).await?;
    let mut promotion = None;
    if let Some(source) = &target.source {
        ensure!(
            command.accept_loss,
            "a promotion loses the commits that have not reached the follower{}. If you want this, add --accept-loss. If the source is running, use quorumctl follower switchover",
            target
                .located
                .relay_report()
                .map(|relay| match relay.report.source_vdl.is_valid() {
                    true => format!(", which is {:.1} s behind", relay.lag().as_secs_f64()),
                    false =>
                        ", whose lag is unknown because its relay has not reached the source since it started"
                            .to_owned(),
                })
                .unwrap_or_default()
        );
        promotion = Some(
            target
                .switchover(source, "promote")
                .promote_with(!command.skip_archive)
                .await
                .context("the promotion is not complete; repeat the command")?,
        );
    }
    target
        .finish(invocation, promotion, successor, &command.successor)
        .await
}

fn check_replica(replica: &ServerReport) -> Result<()> {
    let name = &replica.name;
    ensure!(
        replica.obstacles().is_empty(),
        "{name} is not fit to become the writer: {}",
        replica.obstacles().join("; ")
    );
    ensure!(
        replica.state == ServerState::Streaming,
        "{name} is {}, not streaming: see quorumctl replica list",
        replica.state_name()
    );
    Ok(())
}

impl Target {
    async fn find(invocation: &Invocation<'_>, command: &str) -> Result<Target> {
        let mut located = locate_volume(&invocation.config()?).await?;
        let config = own_config(invocation, &located)?;
        ensure!(
            located.membership.replication.is_some(),
            "{} is a primary, and has never been a follower: give the follower's nodes with --nodes",
            label(&located)
        );
        let mut source = None;
        if !Switchover::is_primary(&config, &owner(command)).await? {
            if located.membership.source().is_none() {
                located = locate_volume(&config).await?;
            }
            let followed = located
                .membership
                .source()
                .context("the volume's role is changing: repeat the command")?;
            source = Some(source_config(invocation, followed)?);
        }
        Ok(Target {
            located,
            config,
            source,
        })
    }

    fn switchover<'a>(&'a self, source: &'a ClientConfig, command: &str) -> Switchover<'a> {
        Switchover {
            follower: &self.config,
            source,
            owner: owner(command),
            progress: &|line| eprintln!("quorumctl: {line}"),
        }
    }

    /// Returns the server that is to be the writer, or `None` if none is running.
    async fn successor(&self, wanted: &Successor, timeout: Duration) -> Result<Option<ServerReport>> {
        let (list, began) = (ServerList::locate(&self.config).await?, Instant::now());
        loop {
            let servers = list.running_servers().await?;
            let best = servers
                .iter()
                .max_by_key(|server| (!server.is_replica(), check_replica(server).is_ok(), server.rank()));
            match wanted
                .to
                .as_ref()
                .map(|name| find(&servers, name))
                .transpose()
                .map(|named| named.or(best))
            {
                Ok(Some(server)) if !server.is_replica() || check_replica(server).is_ok() => {
                    return Ok(Some(server.clone()));
                }
                Ok(None) => return Ok(None),
                _ if began.elapsed() < timeout => tokio::time::sleep(POLL).await,
                found => return Ok(found?.cloned()),
            }
        }
    }

    async fn finish(
        &self,
        invocation: &Invocation<'_>,
        promotion: Option<Promotion>,
        successor: Option<ServerReport>,
        wanted: &Successor,
    ) -> Result<bool> {
        let writer = match &successor {
            Some(successor) => self.make_writer(successor, wanted).await.map(Some),
            None => Ok(None),
        };
        let replication = self.located.membership.replication.as_deref();
        let since = self.located.membership.lineage(self.located.volume).since();
        let (end, may_have_lost) = match &promotion {
            Some(promotion) => (promotion.end, promotion.loss.is_some()),
            None => (
                since,
                replication.is_some_and(|known| known.forced_at == Some(since)),
            ),
        };
        let bound = promotion
            .as_ref()
            .map_or_else(|| self.located.loss_bound(), |promotion| promotion.bound);
        let mut outcome = Outcome {
            bound: bound.map(Into::into),
            volume: self.located.volume,
            primary_since: end.to_string(),
            was_primary: promotion.is_none(),
            loss: None,
            writer: writer.as_ref().ok().cloned().flatten().map(|server| Writer {
                name: server.name,
                host: server.host,
                port: server.port,
                epoch: server.epoch,
            }),
        };
        if may_have_lost {
            outcome.loss = Some(self.loss(promotion, end).await);
        }
        match invocation.json {
            true => print_json(&outcome)?,
            false => print_text(&describe(&outcome, &label(&self.located), writer.as_ref().ok()))?,
        }
        if bound.is_some() && !invocation.json {
            let sentence = set::describe(&label(&self.located), bound);
            print_text(&format!(
                "{sentence} So quorumctl follower run must run in that region.\n"
            ))?;
        }
        writer.map(|_| true)
    }

    async fn loss(&self, promotion: Option<Promotion>, end: types::Lsn) -> Loss {
        // The relay has gone on while the source was tried.
        let located = locate_volume(&self.config)
            .await
            .unwrap_or_else(|_| self.located.clone());
        let listings = FollowerListing::newest(located.members().flat_map(|(_, status)| &status.followers));
        let relay = listings
            .iter()
            .find(|listing| listing.report.volume == located.volume && listing.report.source_vdl.is_valid());
        let last = tokio::time::timeout(SEARCH_TIMEOUT, last_transaction(&self.config, end)).await;
        let (reason, dropped_slots) = promotion
            .map(|done| (done.loss, done.dropped_slots))
            .unwrap_or_default();
        Loss {
            reason: reason.map(|reason| reason.to_string()),
            last_transaction_at: last.ok().and_then(Result::ok).map(|time| time.to_string()),
            source_end: relay.map(|relay| relay.report.source_vdl.to_string()),
            lost_bytes: relay.map(|relay| relay.report.source_vdl.bytes_since(end)),
            source_silence_seconds: relay.map(|relay| (relay.report.source_silence + relay.age).as_secs()),
            dropped_slots,
        }
    }

    /// Orders the replica to take the volume until it has. It may miss an order while it restarts, or has not learned the role.
    async fn make_writer(&self, successor: &ServerReport, wanted: &Successor) -> Result<ServerReport> {
        let timeout = wanted.timeout.0;
        let (list, began) = (ServerList::locate(&self.config).await?, Instant::now());
        let mut ordered_at: Option<Instant> = None;
        while began.elapsed() < timeout {
            let servers = list.running_servers().await.unwrap_or_default();
            // The chosen replica may have stopped, and a supervisor may have started a writer.
            if let Some(writer) = servers
                .iter()
                .find(|server| wanted.to.is_none() && !server.is_replica())
            {
                return Ok(writer.clone());
            }
            match servers
                .into_iter()
                .find(|server| server.compute == successor.compute)
            {
                Some(server) if !server.is_replica() => return Ok(server),
                Some(server)
                    if server.claim.is_none() && ordered_at.is_none_or(|at| at.elapsed() >= ORDER_EVERY) =>
                {
                    ordered_at = list
                        .order_handover(server.compute)
                        .await
                        .ok()
                        .map(|()| Instant::now());
                }
                _ => tokio::time::sleep(POLL).await,
            }
        }
        bail!(
            "{} has not become the writer within {} s: see its log, or order another replica with quorumctl failover --to",
            successor.name,
            timeout.as_secs_f64()
        )
    }
}

/// `writer` is `None` after a failure, and `Some(None)` without a running server.
fn describe(outcome: &Outcome, name: &str, writer: Option<&Option<ServerReport>>) -> String {
    let since = &outcome.primary_since;
    let mut lines = vec![match outcome.was_primary {
        true => format!("{name} has been a primary since {since}, so no role was changed."),
        false => format!("{name} is the primary, from {since} on."),
    }];
    match &outcome.loss {
        None if outcome.was_primary => lines.push(
            "If another region has been promoted since, there are two primaries: see quorumctl follower status there, and rejoin one of them.".to_owned(),
        ),
        None => lines.push("Nothing was lost, and the former primary follows it.".to_owned()),
        Some(loss) => lines.extend(describe_loss(loss)),
    }
    match writer {
        Some(Some(server)) => lines.push(format!(
            "{} ({}) is the writer, under epoch {}.",
            server.name,
            address(server),
            server.epoch
        )),
        Some(None) => lines.push(
            "No server was ordered to write. Start one; quorumctl compute create -D DIR makes its directory."
                .to_owned(),
        ),
        None => {}
    }
    lines.join("\n") + "\n"
}

fn describe_loss(loss: &Loss) -> Vec<String> {
    let mut lines = Vec::from_iter(
        loss.reason
            .iter()
            .map(|reason| format!("The source's end is not known: {reason}")),
    );
    lines.extend(
        loss.last_transaction_at
            .iter()
            .map(|time| format!("The last transaction that is kept ended at {time}.")),
    );
    lines.push("All that the source has written after that position is lost. Only a rejoin can tell how much that is.".to_owned());
    if let (Some(end), Some(lost), Some(age)) =
        (&loss.source_end, loss.lost_bytes, loss.source_silence_seconds)
    {
        lines.push(format!(
            "The source had reached {end} when it was last heard, {age} s ago: {} further.",
            bytes(lost)
        ));
    }
    if !loss.dropped_slots.is_empty() {
        lines.push(format!(
            "Dropped replication slots: {}.",
            loss.dropped_slots.join(", ")
        ));
    }
    lines.push("Subscriptions are disabled, and stock standbys must be made again.".to_owned());
    lines.push("THE OLD PRIMARY IS NOT FENCED: keep clients away from it. A supervisor fences it when its nodes answer. Then run there: quorumctl follower rejoin --source NODES".to_owned());
    lines
}
