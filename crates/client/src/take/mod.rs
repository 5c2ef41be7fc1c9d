//! Taking a volume for writing: promise, choose, start.
//!
//! ```text
//!  survey ─▶ lease of another owner? ─▶ promise on all ─▶ choose ─▶ start on all ─▶ Attachment
//!    ▲  ▲        wait, watch it              │  │                      │
//!    │  └── fewer than four: wait, say why ──┘  └─ a higher epoch: ask above it
//!    └────────────── a segment went away in between ──────────────────┘
//! ```
//!
//! The rules are in `quorum::writer`. This module carries the messages, waits, and reports progress to people.

mod lease;
mod promises;
mod renew;
mod starts;
mod survey;

use std::time::{Duration, Instant};

use quorum::follow::{Taker, WrongRole};
use quorum::writer::{Attempt, ChooseError, Takeover, Tenure, Verdict};
use types::{Base, Lsn, Membership, Owner, PgMajor, VolumeId};
use uuid::Uuid;

use self::lease::LeaseWatch;
pub use self::renew::renew_volume;
pub(crate) use self::starts::start_on_all;
pub(crate) use self::survey::Roster;
use self::survey::{SilentSegments, Survey, survey};
use crate::{Attachment, ClientConfig, ConfigError, Fenced, LocateError};

/// How often to check again while waiting.
const POLL: Duration = Duration::from_millis(500);
/// How often to repeat the same bad news.
const REPEAT_NEWS: Duration = Duration::from_mins(1);
/// How many attempts to make, if each one meets a higher epoch, before concluding that there is another contender.
const MAX_ATTEMPTS: u32 = 20;
/// How long a relay gives way to a contender that has reached only some segments.
const RELAY_YIELDS_FOR: Duration = Duration::from_secs(5);

/// A request to take a volume.
#[derive(Clone, Debug)]
pub struct TakeRequest {
    pub owner: Owner,
    /// The highest epoch number under which this owner has held the volume, 0 for none.
    pub last_held_epoch: u64,
    /// Take the volume even from a live owner, or take it back after having been fenced.
    pub force: bool,
    /// Refuse the volume of another cluster.
    pub expected_system_identifier: Option<u64>,
    pub files: OwnFiles,
}

/// The kind of the requester's own files. Taking a volume replaces them with its content.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OwnFiles {
    /// A cache, or no files: any volume may replace them.
    Cache,
    /// A cluster that may exist nowhere else. The volume must be empty, or hold exactly this state and nothing more.
    Cluster {
        /// The base under which this state was being imported into the volume when the import ended halfway.
        import: Option<Base>,
    },
}

impl OwnFiles {
    /// Whether a volume whose log grew from `base` to `end` has everything that the files have.
    fn may_be_replaced_by(self, base: Base, end: Lsn) -> bool {
        match self {
            OwnFiles::Cache => true,
            OwnFiles::Cluster { import } => import == Some(base) && end == base.lsn,
        }
    }
}

/// A volume that has been taken.
#[derive(Clone, Debug)]
pub enum Taken {
    /// The volume's log continues.
    Ready(Box<ReadyVolume>),
    /// The volume has no content: see [`crate::import_base`].
    Empty(Box<EmptyVolume>),
}

/// A volume whose epoch has been started on a write quorum.
#[derive(Clone, Debug)]
pub struct ReadyVolume {
    pub attachment: Attachment,
    /// Bytes of log that were never durable and that Start has cut, over all segments.
    pub cut_bytes: u64,
    /// The number of segments on which Start has cut something.
    pub cut_segments: usize,
}

/// A volume whose epoch a write quorum has promised, but which has no log to continue.
#[derive(Clone, Debug)]
pub struct EmptyVolume {
    pub(crate) takeover: Takeover,
    pub(crate) roster: Roster,
    pub(crate) owner: Owner,
}

impl EmptyVolume {
    pub fn volume(&self) -> VolumeId {
        self.roster.volume
    }

    pub fn membership(&self) -> &Membership {
        &self.roster.membership
    }
}

/// Why the volume was not taken.
#[derive(Debug, Clone, thiserror::Error)]
pub enum TakeError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The nodes keep no volume at all, or the creation of the wanted one was interrupted: see [`crate::create_volume`].
    #[error("the nodes keep no volume yet")]
    NoVolume { unfinished: Option<VolumeId> },
    /// The nodes keep volumes, but not the configured one, or none is configured.
    #[error(transparent)]
    WhichVolume(LocateError),
    #[error(
        "volume {volume} belongs to another cluster: its system identifier is {found}, this directory's is {expected}"
    )]
    OtherCluster {
        volume: VolumeId,
        expected: u64,
        found: u64,
        /// The volume's major version, if it has content.
        pg_major: Option<PgMajor>,
    },
    #[error(
        "volume {volume} has content up to {vdl} that did not come from the requester: taking the volume would discard the requester's files"
    )]
    OtherContent { volume: VolumeId, vdl: Lsn },
    #[error("fewer than four of the six segments can take part:\n{}", lines(.problems))]
    NoQuorum { problems: Vec<String> },
    #[error(
        "the volume is in use by {owner}, which is alive; stop that server, or take the volume from it by force"
    )]
    OwnerAlive { owner: Owner },
    #[error(
        "another compute has taken the volume since this one held it: {by}; taking it back requires force"
    )]
    Superseded { by: Fenced },
    #[error("another compute keeps asking for the volume: {by}")]
    Contended { by: String },
    #[error("the segments' answers contradict each other: {0}")]
    Contradiction(#[from] ChooseError),
    #[error(transparent)]
    Role(#[from] WrongRole),
}

fn lines(problems: &[String]) -> String {
    problems.join("\n")
}

/// Takes the volume that the nodes keep, under a new epoch. Only a maintainer gets a follower.
///
/// `progress` receives log messages about what the call is waiting for.
///
/// # Errors
/// See [`TakeError`]. Waiting for nodes ends after `config.transport.timeouts.quorum`. Waiting for a dead owner's lease
/// ends when the lease has expired or has been renewed.
pub async fn take_volume(
    config: &ClientConfig,
    request: TakeRequest,
    progress: &dyn Fn(&str),
) -> Result<Taken, TakeError> {
    let taker = match request.owner.is_maintainer() {
        true => Taker::Tool,
        false => Taker::Server,
    };
    take_volume_as(config, request, taker, progress).await
}

/// Like [`take_volume`], for any kind of taker.
///
/// # Errors
/// As for [`take_volume`].
pub async fn take_volume_as(
    config: &ClientConfig,
    request: TakeRequest,
    taker: Taker,
    progress: &dyn Fn(&str),
) -> Result<Taken, TakeError> {
    let mut taking = Taking {
        config,
        request,
        taker,
        renews: None,
        progress,
        began: Instant::now(),
        deadline: Instant::now() + config.transport.timeouts.quorum,
        news: News::default(),
        lease: LeaseWatch::default(),
        seen_number: 0,
        told: None,
        attempts: 0,
    };
    taking.run().await
}

struct Taking<'a> {
    config: &'a ClientConfig,
    request: TakeRequest,
    taker: Taker,
    /// The requester's attachment, which is continued if no other compute has written since.
    renews: Option<&'a Attachment>,
    progress: &'a dyn Fn(&str),
    began: Instant,
    deadline: Instant,
    news: News,
    lease: LeaseWatch,
    /// The highest epoch number in any answer.
    seen_number: u64,
    /// The highest membership in any promise. The survey may miss the one segment that has it.
    told: Option<Membership>,
    attempts: u32,
}

impl Taking<'_> {
    async fn run(&mut self) -> Result<Taken, TakeError> {
        loop {
            let roster = self.wait_for_voters().await?;
            // A higher membership in any promise leads back to this place.
            self.taker.check(&roster.membership)?;
            if !self.is_lease_over(&roster).await? {
                continue;
            }
            if let Some(taken) = self.attempt(roster).await? {
                return Ok(taken);
            }
        }
    }

    /// Surveys the nodes until a write quorum can vote.
    async fn wait_for_voters(&mut self) -> Result<Roster, TakeError> {
        loop {
            let problems = match survey(
                self.config,
                self.request.expected_system_identifier,
                self.told.as_ref(),
            )
            .await?
            {
                Survey::Voters(roster) => {
                    self.seen_number = self.seen_number.max(roster.number_to_pass());
                    return Ok(*roster);
                }
                Survey::TooFew(problems) => problems,
            };
            if Instant::now() >= self.deadline {
                return Err(TakeError::NoQuorum { problems });
            }
            self.report("waiting for storage nodes, four of six are needed", &problems);
            tokio::time::sleep(POLL).await;
        }
    }

    /// Whether no other owner can be alive. This does not request anything, because a promise would already take a
    /// segment away from a living writer.
    async fn is_lease_over(&mut self, roster: &Roster) -> Result<bool, TakeError> {
        self.refuse_other_content(roster)?;
        if self.request.force {
            return Ok(true);
        }
        if !self.is_tenure_unbroken(roster).await? {
            return Ok(false);
        }
        let compute = self.request.owner.compute;
        if let Some((owner, remaining)) = roster.living_owner(compute) {
            self.wait_for_lease(owner, remaining).await?;
            return Ok(false);
        }
        // A writer that has not requested anything yet still writes, so it lets every contender's claim expire.
        // A relay asks again as soon as it is contested, and would outrun a command whose promises are still on their way to the
        // other segments.
        let relay_yields = self.taker == Taker::Relay && self.began.elapsed() < RELAY_YIELDS_FOR;
        let yields = self.attempts == 0 && (self.renews.is_some() || relay_yields);
        match roster.longest_lease(compute).filter(|_| yields) {
            Some((_, remaining)) => tokio::time::sleep(remaining.min(POLL)).await,
            None => return Ok(true),
        }
        Ok(false)
    }

    /// Refuses a volume with other content before anything is requested, so that the volume stays with its owner.
    fn refuse_other_content(&self, roster: &Roster) -> Result<(), TakeError> {
        match roster.content() {
            Some(content) if !self.request.files.may_be_replaced_by(content.base, content.end) => {
                Err(TakeError::OtherContent {
                    volume: roster.volume,
                    vdl: content.vdl,
                })
            }
            _ => Ok(()),
        }
    }

    /// Whether no other owner can have held the volume since this one did. As long as that depends on silent segments,
    /// they get time to answer.
    async fn is_tenure_unbroken(&mut self, roster: &Roster) -> Result<bool, TakeError> {
        if let Some(current) = self.renews {
            // Start from the current epoch again: an attempt that had reached few segments may have reached more since.
            self.request.last_held_epoch = current.epoch.number;
        }
        if self.request.last_held_epoch == 0 {
            return Ok(true);
        }
        let holder = match roster.tenure(&self.request, SilentSegments::MayHaveStarted) {
            Tenure::Unbroken { until } => {
                // Segments that a failed attempt has reached know its epoch as the last one held.
                self.request.last_held_epoch = until;
                return Ok(true);
            }
            Tenure::Superseded(holder) => holder,
        };
        let by = Fenced {
            epoch: holder.epoch.number,
            owner: Some(holder.owner),
        };
        let is_certain = matches!(
            roster.tenure(&self.request, SilentSegments::Ignored),
            Tenure::Superseded(_)
        );
        if is_certain || Instant::now() >= self.deadline {
            return Err(TakeError::Superseded { by });
        }
        self.report(
            &format!("waiting for more storage nodes to find out whether the volume was taken: {by}"),
            &[],
        );
        tokio::time::sleep(POLL).await;
        Ok(false)
    }

    async fn wait_for_lease(&mut self, owner: Owner, remaining: Duration) -> Result<(), TakeError> {
        if self.lease.is_renewed(&owner, remaining, Instant::now()) {
            return Err(TakeError::OwnerAlive { owner });
        }
        self.report(
            &format!("waiting for the lease of {owner} to expire, unless it is renewed"),
            &[],
        );
        // Waiting for a dead owner's lease must not use up the time for finding enough nodes.
        let pause = remaining.min(POLL) + Duration::from_millis(10);
        self.deadline = self
            .deadline
            .max(Instant::now() + self.config.transport.timeouts.quorum / 2);
        tokio::time::sleep(pause).await;
        Ok(())
    }

    /// Makes an attempt with one epoch. `None` means to survey again and make another attempt.
    async fn attempt(&mut self, roster: Roster) -> Result<Option<Taken>, TakeError> {
        self.attempts += 1;
        let attempt = Attempt {
            volume: roster.volume,
            membership: roster.reachable_membership(),
            owner: self.request.owner.clone(),
            last_held_epoch: self.request.last_held_epoch,
            force: self.request.force,
        };
        let writer = self
            .renews
            .map_or_else(Uuid::new_v4, |current| current.epoch.writer);
        let mut takeover = Takeover::new(attempt, self.seen_number, writer);
        self.seen_number = takeover.epoch().number;
        promises::promise_on_all(&mut takeover, &roster, &self.config.transport.timeouts).await?;
        let mut chosen = match takeover.promise_verdict()? {
            Verdict::Chosen(chosen) => chosen,
            Verdict::Empty => {
                return Ok(Some(Taken::Empty(Box::new(EmptyVolume {
                    takeover,
                    roster,
                    owner: self.request.owner.clone(),
                }))));
            }
            verdict => return self.on_setback(verdict, &roster).await.map(|()| None),
        };
        if let Some(current) = self.renews
            && !chosen.is_of(&current.history)
        {
            return Err(TakeError::Superseded {
                by: roster.writer_after(current, &chosen.history),
            });
        }
        if let Some(expected) = self.request.expected_system_identifier
            && expected != chosen.facts.system_identifier
        {
            return Err(TakeError::OtherCluster {
                volume: roster.volume,
                expected,
                found: chosen.facts.system_identifier,
                pg_major: Some(chosen.facts.pg_major),
            });
        }
        // Another compute may have written since the nodes reported their content.
        if !self
            .request
            .files
            .may_be_replaced_by(chosen.base, chosen.start_lsn)
        {
            return Err(TakeError::OtherContent {
                volume: roster.volume,
                vdl: chosen.start_lsn,
            });
        }
        if let Some(history) = roster.shortened(&chosen.history) {
            chosen.history = history;
        }
        takeover.start_with_log(&chosen)?;
        let deadline = Instant::now() + self.config.transport.timeouts.stall;
        let cuts = start_on_all(
            &mut takeover,
            &roster,
            &self.config.transport.timeouts,
            deadline,
            self.progress,
        )
        .await;
        match takeover.start_verdict() {
            Verdict::Held => {}
            verdict => return self.on_setback(verdict, &roster).await.map(|()| None),
        }
        let attachment = Attachment {
            volume: roster.volume,
            membership: takeover.membership(),
            epoch: takeover.epoch(),
            history: takeover.history().cloned().unwrap_or_default(),
            facts: chosen.facts,
            base: chosen.base,
            vdl: chosen.start_lsn,
            owner: self.request.owner.clone(),
        };
        Ok(Some(Taken::Ready(Box::new(ReadyVolume {
            attachment,
            cut_bytes: cuts.bytes,
            cut_segments: cuts.segments,
        }))))
    }

    /// Handles an attempt that did not succeed: returns an error, or pauses before the next attempt.
    async fn on_setback(&mut self, verdict: Verdict, roster: &Roster) -> Result<(), TakeError> {
        match verdict {
            Verdict::AskAgain { above } => {
                self.seen_number = self.seen_number.max(above);
                if self.attempts >= MAX_ATTEMPTS {
                    return Err(TakeError::Contended {
                        by: format!("epoch {above} was promised after {MAX_ATTEMPTS} attempts"),
                    });
                }
                // The pauses are random, so that one of two contenders gets through.
                tokio::time::sleep(Duration::from_millis(rand::random_range(20..300))).await;
            }
            Verdict::NewerMembership(membership) => self.told = Some(*membership),
            Verdict::OwnerAlive { owner, remaining } => self.wait_for_lease(owner, remaining).await?,
            Verdict::Superseded { refused } => {
                return Err(TakeError::Superseded {
                    by: Fenced {
                        epoch: refused.promised.number,
                        owner: refused.owner.clone(),
                    },
                });
            }
            // `Wait` also means that there is no quorum if no more answers can come.
            Verdict::NoQuorum { .. } | Verdict::Wait => {
                let problems = match verdict {
                    Verdict::NoQuorum { obstacles } => roster.describe(&obstacles),
                    _ => Vec::new(),
                };
                if Instant::now() >= self.deadline {
                    return Err(TakeError::NoQuorum { problems });
                }
                self.report("fewer than four segments took part, trying again", &problems);
                tokio::time::sleep(POLL).await;
            }
            Verdict::Empty | Verdict::Chosen(_) | Verdict::Held => {}
        }
        Ok(())
    }

    fn report(&mut self, headline: &str, details: &[String]) {
        if self.news.is_news(headline, details, Instant::now()) {
            (self.progress)(headline);
            for detail in details {
                (self.progress)(detail);
            }
        }
    }
}

/// The last message, so that a wait does not fill the log.
#[derive(Default)]
struct News {
    last: Option<(String, Instant)>,
}

impl News {
    fn is_news(&mut self, headline: &str, details: &[String], now: Instant) -> bool {
        let text = format!("{headline}\n{}", details.join("\n"));
        if let Some((last, at)) = &self.last
            && *last == text
            && now.saturating_duration_since(*at) < REPEAT_NEWS
        {
            return false;
        }
        self.last = Some((text, now));
        true
    }
}
