//! The relay holds a follower's epoch, and appends the durable log of its source. It also heals the follower.
//!
//! ```text
//!  a voter of the source ══▶ LogFollower ─▶ lineage? ─▶ Appender ══▶ the follower's segments
//! ```
//! Several relays may run for one follower. Those that do not have it wait for the lease to end.

use std::time::{Duration, Instant};

use quorum::follow::{Continuation, FollowerReport, FollowerState, Taker, continuation};
use tokio::sync::watch;
use types::{Lineage, Lsn, Owner, Replication, SourceVolume};

use super::beside_log::keep_copying;
use super::hold::BACKLOG_BYTES;
use super::known::keep_known;
use super::progress::Progress;
use super::reporter::keep_reporting;
use super::{FollowedEvent, HeldVolume, LogFollower, RoleError};
use crate::locate::locate;
use crate::probe::WaitFor;
use crate::{ClientConfig, Healer, HealingEvent, TakeError};

/// How often to check the epoch, and to renew the report, when nothing happens.
const TICK: Duration = Duration::from_millis(200);
/// How long to pause after the follower could not be taken.
const PAUSE: Duration = Duration::from_millis(500);
/// How long to wait before asking a source again from which the follower has diverged.
const DIVERGED_PAUSE: Duration = Duration::from_secs(5);
/// How long the follower may lack a write quorum before it no longer counts as streaming.
const QUORUM_SILENCE: Duration = Duration::from_secs(5);
/// How often to check whether the follower still knows the addresses of its source's members.
const ADDRESSES_EVERY: Duration = Duration::from_mins(5);

/// The relay of one follower.
pub struct Relay {
    /// Both name their volume.
    pub follower: ClientConfig,
    pub source: ClientConfig,
    pub owner: Owner,
    /// How long a member of the follower may be unavailable. With `None`, members are replaced only by order.
    pub replace_after: Option<Duration>,
}

/// Why an epoch of the relay ends.
enum End {
    Contested,
    /// The next epoch settles the lineage `next`, if it still finds `own`.
    Adopt {
        own: Lineage,
        next: Lineage,
    },
    /// The next epoch settles these addresses of the source.
    Moved(Vec<String>),
}

impl Relay {
    /// Runs until `stop` is ready, or the volume no longer follows this source. `log` receives each change of the state.
    pub async fn run(&self, stop: impl Future<Output = ()>, log: &dyn Fn(&str)) {
        let mut held = None;
        tokio::select! {
            () = stop => {}
            () = self.keep_holding(&mut held, log) => {}
        }
        if let Some(held) = held {
            held.release().await;
        }
    }

    async fn keep_holding(&self, held: &mut Option<HeldVolume>, log: &dyn Fn(&str)) {
        let (mut last, mut last_problem) = (End::Contested, String::new());
        loop {
            *held = None;
            let problem = match self.take(&last).await {
                Ok(taken) if self.is_own_source(&taken) => {
                    last_problem.clear();
                    log(&format!(
                        "relaying under epoch {}, from {}",
                        taken.attachment.epoch, taken.attachment.vdl
                    ));
                    last = self.relay(held.insert(taken), log).await;
                    continue;
                }
                Ok(taken) => {
                    *held = Some(taken);
                    return;
                }
                Err(RoleError::Take(TakeError::Role(_))) => return,
                Err(RoleError::Take(TakeError::OwnerAlive { owner })) => {
                    format!("standing by: the volume is held by {owner}")
                }
                Err(error) => format!("cannot take the volume: {error}"),
            };
            if std::mem::replace(&mut last_problem, problem.clone()) != problem {
                log(&problem);
            }
            last = End::Contested;
            tokio::time::sleep(PAUSE).await;
        }
    }

    fn is_own_source(&self, held: &HeldVolume) -> bool {
        held.attachment.membership.source().map(|source| source.volume) == self.source.volume
    }

    /// Takes the follower, and settles what the last epoch has found out.
    async fn take(&self, last: &End) -> Result<HeldVolume, RoleError> {
        let mut held = HeldVolume::take(&self.follower, &self.owner, Taker::Relay, false).await?;
        let known = held.attachment.membership.replication.clone();
        let Some(known) = known.filter(|_| self.is_own_source(&held)) else {
            return Ok(held);
        };
        let next = match last {
            // Other holders may have come in between. After whole switchovers without a record, `next` is older than what they have left.
            End::Adopt { own, next }
                if known.lineage == *own && held.attachment.vdl <= own.common_end(next) =>
            {
                Replication {
                    lineage: next.clone(),
                    ..*known
                }
            }
            End::Moved(nodes) => Replication {
                source: known.source.map(|source| SourceVolume {
                    nodes: nodes.clone(),
                    ..source
                }),
                ..*known
            },
            End::Adopt { .. } | End::Contested => return Ok(held),
        };
        held.settle(next).await?;
        // The appender still has the former membership, on which its healer would build.
        drop(held);
        HeldVolume::take(&self.follower, &self.owner, Taker::Relay, false).await
    }

    async fn relay(&self, held: &HeldVolume, log: &dyn Fn(&str)) -> End {
        let known = held
            .attachment
            .membership
            .source()
            .map(|source| source.nodes.clone())
            .unwrap_or_default();
        let mut source = self.source.clone();
        source.nodes.extend(
            known
                .iter()
                .filter(|address| !self.source.nodes.contains(address))
                .cloned(),
        );
        let mut progress = self.first_progress(held).await;
        let reports = watch::Sender::new(progress.report(held.attachment.vdl, Instant::now()));
        tokio::select! {
            end = self.append(held, &source, progress, &reports, log) => end,
            nodes = moved_addresses(&source, &known) => End::Moved(nodes),
            never = keep_reporting(&self.follower, reports.subscribe()) => match never {},
            never = keep_reporting(&source, reports.subscribe()) => match never {},
            never = keep_known(&self.follower, &source) => match never {},
            never = keep_copying(&source, &held.appender, &self.follower.transport) => match never {},
        }
    }

    async fn first_progress(&self, held: &HeldVolume) -> Progress {
        let located = locate(&self.follower, None, None, WaitFor::Most).await.ok();
        let name = located.as_ref().and_then(|located| located.name());
        let volume = held.attachment.volume;
        let report = FollowerReport {
            volume,
            name: name.map(ToString::to_string).unwrap_or_default(),
            source: self.source.volume.unwrap_or(volume),
            state: FollowerState::Disconnected,
            message: "connecting to the source".to_owned(),
            vdl: held.attachment.vdl,
            source_vdl: Lsn::INVALID,
            source_silence: Duration::ZERO,
            lag: Duration::ZERO,
            writer: None,
        };
        Progress::new(
            report,
            located.and_then(|located| located.relay_report()),
            Instant::now(),
        )
    }

    async fn append(
        &self,
        held: &HeldVolume,
        source: &ClientConfig,
        mut progress: Progress,
        reports: &watch::Sender<FollowerReport>,
        log: &dyn Fn(&str),
    ) -> End {
        let (appender, start) = (&held.appender, held.attachment.vdl);
        let lineage = held.attachment.membership.lineage(held.attachment.volume);
        let mut healer = Healer::start(appender, self.replace_after, |_| Ok(()));
        let mut stream = LogFollower::start(source.clone(), start);
        let mut durability = appender.durability();
        let mut diverged_at: Option<Instant> = None;
        let mut tick = tokio::time::interval(TICK);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        while !appender.is_contested() {
            let end = appender.appended_to();
            if diverged_at.take_if(|at| at.elapsed() >= DIVERGED_PAUSE).is_some() {
                stream = LogFollower::start(source.clone(), end);
            }
            let has_room = end.bytes_since(appender.vdl().max(start)) < BACKLOG_BYTES;
            tokio::select! {
                event = stream.next(), if has_room && diverged_at.is_none() => match event {
                    FollowedEvent::Log(offered, batch) => match continuation(&lineage, end, &offered.lineage, offered.end) {
                        // The first chunk has no records, and does not show yet that the segment has the next ones.
                        Continuation::Append if batch.is_none() && end < offered.end => {}
                        Continuation::Append => {
                            progress.on_offer(&offered, batch.is_none() && end < offered.end, Instant::now());
                            batch.into_iter().for_each(|batch| appender.append(batch));
                        }
                        Continuation::Adopt(next) => return End::Adopt { own: lineage, next },
                        Continuation::Diverged(fork) => {
                            let message = format!("its log differs from its source's after {fork}: use quorumctl follower rejoin");
                            progress.on_problem(FollowerState::Diverged, message);
                            diverged_at = Some(Instant::now());
                        }
                    },
                    FollowedEvent::Interrupted(problem) => progress.on_problem(FollowerState::Disconnected, problem),
                    FollowedEvent::Gap(problem) => {
                        progress.on_problem(FollowerState::Gap, format!("{problem}: delete the follower, and create it again"));
                    }
                },
                _ = durability.changed() => appender.set_pgmrpl(appender.vdl()),
                _ = tick.tick() => {}
            }
            let mut report = progress.report(appender.vdl(), Instant::now());
            if report.state == FollowerState::Streaming
                && appender
                    .quorum_heard_at()
                    .is_some_and(|at| at.elapsed() >= QUORUM_SILENCE)
            {
                (report.state, report.writer) = (FollowerState::Disconnected, None);
                "fewer than four of the follower's own nodes answer".clone_into(&mut report.message);
            }
            if reports.borrow().state != report.state {
                log(format!("{} {}", report.state.name(), report.message).trim_end());
            }
            reports.send_replace(report);
            while let Some(HealingEvent::Step(line) | HealingEvent::Problem(line)) = healer.next_event() {
                log(&line);
            }
        }
        End::Contested
    }
}

/// Returns the addresses of the source's voters when healing has moved one of them to a node that is not among `known`.
async fn moved_addresses(source: &ClientConfig, known: &[String]) -> Vec<String> {
    loop {
        tokio::time::sleep(ADDRESSES_EVERY).await;
        if let Ok(located) = locate(source, None, None, WaitFor::All).await {
            let addresses = Vec::from_iter(located.members().map(|(address, _)| address.to_owned()));
            if addresses.len() == located.membership.members.len()
                && addresses.iter().any(|address| !known.contains(address))
            {
                return addresses;
            }
        }
    }
}
