//! Switchovers and promotions: make the follower the primary, and one of its replicas the writer.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use client::{ClientConfig, LocatedVolume, Promotion, RoleError, ServerList, Switchover, locate_volume};
use quorum::follow::{FollowerListing, LossBound};
use quorum::succession::{ServerReport, ServerState};
use serde::Serialize;
use types::VolumeId;

use super::checks::{check_archive, check_relay, check_source};
use super::{label, owner, source_config};
use crate::Context;
use crate::clone::moment::last_transaction;
use crate::failover::find;
use crate::failure::Refusal;
use crate::text::bytes;

/// How often to check whether the replica has become the writer, and to repeat its order.
const POLL: Duration = Duration::from_millis(50);
const ORDER_EVERY: Duration = Duration::from_secs(1);
/// How long a server that has just started or changed its role may take to be listed as ready.
const LISTING_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to search the log for the last transaction.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

/// The server that is to become the writer.
pub struct Successor {
    /// A running replica. The default is the best one.
    pub to: Option<String>,
    /// How long to wait until it is the writer.
    pub timeout: Duration,
}

/// The part that a replica has in a switchover.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Replica {
    Required,
    /// It becomes the writer if there is a fit one.
    IfFit,
    Ignored,
}

/// A volume that is the primary.
pub struct Outcome {
    pub volume: VolumeId,
    pub name: String,
    /// The LSN from which on it is the primary.
    pub primary_since: types::Lsn,
    /// Whether the command has found it so.
    pub was_primary: bool,
    /// `None` if nothing is lost.
    pub loss: Option<Loss>,
    /// `None` if no server was ordered to write.
    pub writer: Result<Option<ServerReport>>,
    /// The bound on loss, which now names the former primary.
    pub bound: Option<LossBound>,
}

#[derive(Serialize, Debug)]
pub struct Loss {
    /// Why the source's log is not complete here. `None` if the command was repeated.
    reason: Option<String>,
    last_transaction_at: Option<String>,
    /// The source's last known end, the log up to there that is lost, and the age of that knowledge.
    source_end: Option<String>,
    lost_bytes: Option<u64>,
    source_silence_seconds: Option<u64>,
    dropped_slots: Vec<String>,
}

/// The volume, before the command changes anything.
struct Target<'a> {
    context: Context<'a>,
    located: LocatedVolume,
    config: ClientConfig,
    /// `None` if it is the primary already.
    source: Option<ClientConfig>,
}

/// Checks what a switchover needs apart from a replica, and changes nothing.
pub async fn check(context: Context<'_>) -> Result<()> {
    Target::find(context, "switchover").await?.check(None, true).await
}

pub async fn switch_over(context: Context<'_>, wanted: &Successor, replica: Replica) -> Result<Outcome> {
    let target = Target::find(context, "switchover").await?;
    let successor = target.successor(wanted, LISTING_TIMEOUT).await?;
    target
        .check(successor.as_ref(), replica != Replica::Required)
        .await?;
    let mut promotion = None;
    if let Some(source) = &target.source {
        let outcome = target
            .switchover(source, "switchover", &|line| context.warn(line))
            .run()
            .await;
        if let Err(obstacle @ RoleError::Obstacle(_)) = outcome {
            bail!(Refusal(format!(
                "{obstacle}. If a switchover to its source was interrupted, repeat that one"
            )));
        }
        promotion = Some(outcome.context(
            "the switchover is not complete, and the database may have no writer; repeat the command",
        )?);
    }
    let successor = successor.filter(|server| match replica {
        Replica::Required => true,
        Replica::IfFit => check_replica(server).is_ok(),
        Replica::Ignored => false,
    });
    Ok(target.finish(promotion, successor, wanted).await)
}

/// Describes what the promotion of this follower would lose.
pub fn describe_risk(follower: &LocatedVolume) -> String {
    let lag = follower
        .relay_report()
        .map(|relay| match relay.report.source_vdl.is_valid() {
            true => format!(", which is {:.1} s behind", relay.lag().as_secs_f64()),
            false => ", whose lag is unknown because its relay has not reached the source since it started"
                .to_owned(),
        });
    format!(
        "the commits that have not reached the follower{}",
        lag.unwrap_or_default()
    )
}

pub async fn promote(
    context: Context<'_>,
    wanted: &Successor,
    accept_loss: bool,
    skip_archive: bool,
) -> Result<Outcome> {
    let target = Target::find(context, "promote").await?;
    // No replica streams while the source is lost.
    let successor = target.successor(wanted, Duration::ZERO).await?;
    let mut promotion = None;
    if let Some(source) = &target.source {
        ensure!(
            accept_loss,
            "a promotion loses {}. If you want this, add --accept-loss. If the source is running, use quorumctl follower switchover",
            describe_risk(&target.located)
        );
        promotion = Some(
            target
                .switchover(source, "promote", &|line| context.warn(line))
                .promote_with(!skip_archive)
                .await
                .context("the promotion is not complete; repeat the command")?,
        );
    }
    Ok(target.finish(promotion, successor, wanted).await)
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

impl<'c> Target<'c> {
    async fn find(context: Context<'c>, command: &str) -> Result<Target<'c>> {
        let mut located = locate_volume(&context.config()?).await?;
        let config = context.with_volume(located.volume).config()?;
        ensure!(
            located.membership.replication.is_some(),
            "{} is a primary, and has never been a follower: give the follower's nodes with --nodes",
            label(&located)
        );
        let mut source = None;
        if !Switchover::is_primary(&config, &owner(context, command)).await? {
            if located.membership.source().is_none() {
                located = locate_volume(&config).await?;
            }
            let followed = located
                .membership
                .source()
                .context("the volume's role is changing: repeat the command")?;
            source = Some(source_config(context, followed)?);
        }
        Ok(Target {
            context,
            located,
            config,
            source,
        })
    }

    async fn check(&self, successor: Option<&ServerReport>, without_replica: bool) -> Result<()> {
        let Some(source) = &self.source else {
            return Ok(());
        };
        let located = locate_volume(source)
            .await
            .context("the source cannot be reached; if it is lost, use quorumctl follower promote")?;
        // An interrupted switchover has left no writer, so nothing may hold it up.
        if located.membership.source().is_some() {
            return Ok(());
        }
        let checks =
            async {
                check_relay(&self.located)?;
                if !without_replica {
                    check_replica(successor.context(
                        "the follower has no running replica: start one, or add --without-replica",
                    )?)?;
                }
                check_archive(self.context, &self.located)?;
                check_source(&located, source, &self.config).await
            };
        checks
            .await
            .context(Refusal("the switchover has not begun".to_owned()))
    }

    fn switchover<'a>(
        &'a self,
        source: &'a ClientConfig,
        command: &str,
        progress: &'a dyn Fn(&str),
    ) -> Switchover<'a> {
        Switchover {
            follower: &self.config,
            source,
            owner: owner(self.context, command),
            progress,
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
        promotion: Option<Promotion>,
        successor: Option<ServerReport>,
        wanted: &Successor,
    ) -> Outcome {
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
        Outcome {
            bound,
            volume: self.located.volume,
            name: label(&self.located),
            primary_since: end,
            was_primary: promotion.is_none(),
            loss: match may_have_lost {
                true => Some(self.loss(promotion, end).await),
                false => None,
            },
            writer,
        }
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
        let timeout = wanted.timeout;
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

pub fn describe_loss(loss: &Loss, rejoin: &str) -> Vec<String> {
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
    lines.push(format!("THE OLD PRIMARY IS NOT FENCED: keep clients away from it. A supervisor fences it when its nodes answer. Then run there: {rejoin}"));
    lines
}
