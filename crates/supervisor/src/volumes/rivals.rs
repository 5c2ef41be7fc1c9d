//! Keeps one primary for each database: asks its followers whether they have been promoted, and a former primary whether it is back.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use client::{HeldVolume, LocatedVolume, Rivalry, Standing, known_followers};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use types::{SourceVolume, VolumeId};

use super::Volumes;
use super::survey::Survey;

/// How long to pause between two rounds, and how long to wait for another region, or for the fencing of a volume.
const INTERVAL: Duration = Duration::from_secs(1);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const FENCING_TIMEOUT: Duration = Duration::from_secs(10);
/// How old an answer, and a survey that names the followers, may be when a writer starts.
const ANSWER_VALID_FOR: Duration = Duration::from_secs(7);
const SURVEY_VALID_FOR: Duration = Duration::from_secs(10);
/// How often to repeat a survey while a writer waits for its nodes.
const SURVEY_INTERVAL: Duration = Duration::from_millis(500);
/// How often to load the followers' addresses again. That opens the volume's segments.
const RELOAD_INTERVAL: Duration = Duration::from_hours(1);

#[derive(Default)]
pub struct Followers {
    known: Mutex<BTreeMap<VolumeId, Known>>,
    /// The primaries that had no follower when their nodes last answered. Their writers start without any question.
    unfollowed: Mutex<BTreeSet<VolumeId>>,
}

impl Followers {
    fn note(&self, survey: &Survey) {
        self.known.lock().retain(|volume, _| !survey.is_gone(*volume));
        let mut unfollowed = self.unfollowed.lock();
        unfollowed.retain(|volume| !survey.is_gone(*volume));
        for located in survey
            .located
            .values()
            .filter(|located| located.has_read_quorum())
        {
            match located.membership.replication.is_none() && located.followers().is_empty() {
                true => unfollowed.insert(located.volume),
                false => unfollowed.remove(&located.volume),
            };
        }
    }
}

#[derive(Clone)]
struct Known {
    /// The followers that the nodes listed when `places` was loaded.
    listed: Vec<VolumeId>,
    places: Vec<SourceVolume>,
    loaded_at: Instant,
    /// The end of the last round, unless that found the volume superseded.
    confirmed_at: Option<Instant>,
}

/// A follower whose relay reports has not been promoted, so only the others are asked.
fn silent_followers(located: &LocatedVolume) -> Vec<VolumeId> {
    let silent = located
        .followers()
        .into_iter()
        .filter(|listing| !listing.is_current());
    silent.map(|listing| listing.report.volume).collect()
}

fn listed_followers(located: &LocatedVolume) -> Vec<VolumeId> {
    let is_primary = located.membership.source().is_none() && located.has_read_quorum();
    let followers = located.followers().into_iter().filter(|_| is_primary);
    followers.map(|listing| listing.report.volume).collect()
}

impl Volumes {
    /// Runs forever.
    pub(crate) async fn keep_one_primary(self) {
        loop {
            let survey = self.0.last_survey.lock().clone();
            if let Some(survey) = survey {
                self.0.followers.note(&survey);
                join_all(survey.located.values().map(|located| self.ask_followers(located))).await;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Whether a writer may start: the volume's nodes answer, and its followers have not been promoted or do not answer.
    pub(crate) async fn may_start_writer(&self, volume: VolumeId) -> bool {
        if self.0.followers.unfollowed.lock().contains(&volume) {
            return true;
        }
        for max_age in [SURVEY_VALID_FOR, SURVEY_INTERVAL] {
            let Ok(survey) = self.survey(max_age).await else {
                continue;
            };
            let Some(located) = survey
                .located
                .get(&volume)
                .filter(|located| located.has_read_quorum())
            else {
                continue;
            };
            // The local copy of the record may be older than a restore.
            self.take_in(&survey);
            if located.membership.source().is_some() || self.withholds_servers(volume) {
                return false;
            }
            let confirmed_at = self
                .0
                .followers
                .known
                .lock()
                .get(&volume)
                .and_then(|known| known.confirmed_at);
            return confirmed_at.is_some_and(|at| at.elapsed() < ANSWER_VALID_FOR)
                || self.ask_followers(located).await;
        }
        false
    }

    /// Returns the volume that this primary has succeeded without loss.
    pub(crate) async fn predecessor(&self, volume: VolumeId) -> Option<SourceVolume> {
        let located = self.last_located(volume)?;
        let role = located.membership.replication.as_ref()?;
        let last = role.lineage.history().entries().iter().nth_back(1);
        let last = last.filter(|_| role.forced_at != Some(role.lineage.since()))?;
        let places = timeout(ANSWER_TIMEOUT, self.places(&located)).await.ok()??;
        places
            .into_iter()
            .find(|place| place.volume.0 == last.epoch.writer)
    }

    /// Fences the superseded one of any two primaries. Returns false if that is this volume, or if its followers are not known.
    async fn ask_followers(&self, located: &LocatedVolume) -> bool {
        let (volume, silent) = (located.volume, silent_followers(located));
        if silent.is_empty() {
            return true;
        }
        let Ok(Some(mut places)) = timeout(FENCING_TIMEOUT, self.places(located)).await else {
            return false;
        };
        places.retain(|place| silent.contains(&place.volume));
        let verdicts = join_all(places.iter().map(|place| self.stays_primary(volume, place))).await;
        let stays = !verdicts.contains(&false);
        if let Some(known) = self.0.followers.known.lock().get_mut(&volume) {
            known.confirmed_at = stays.then(Instant::now);
        }
        stays
    }

    async fn places(&self, located: &LocatedVolume) -> Option<Vec<SourceVolume>> {
        let (volume, listed) = (located.volume, listed_followers(located));
        if listed.is_empty() {
            self.0.followers.known.lock().remove(&volume);
            return Some(Vec::new());
        }
        let known = self.0.followers.known.lock().get(&volume).cloned();
        if let Some(known) = known.filter(|known| known.listed == listed) {
            // A relay reports before it has entered its follower, and with a reader's token it never does.
            let is_complete = known.places.len() >= listed.len();
            if known.loaded_at.elapsed()
                < if is_complete {
                    RELOAD_INTERVAL
                } else {
                    SURVEY_VALID_FOR
                }
            {
                return Some(known.places);
            }
        }
        let loaded = known_followers(&self.config(Some(volume)).ok()?).await.ok()?;
        let places = Vec::from_iter(loaded.into_iter().map(|follower| follower.place));
        let known = Known {
            listed,
            places: places.clone(),
            loaded_at: Instant::now(),
            confirmed_at: None,
        };
        self.0.followers.known.lock().insert(volume, known);
        Some(places)
    }

    async fn stays_primary(&self, volume: VolumeId, follower: &SourceVolume) -> bool {
        let (Ok(own), Ok(other)) = (self.config(Some(volume)), self.source_config(follower)) else {
            return true;
        };
        let rivalry = match Rivalry::find(&own, &other, ANSWER_TIMEOUT).await {
            Standing::Unchallenged => return true,
            Standing::Yielded => return false,
            Standing::Contested(rivalry) => rivalry,
        };
        let winner = rivalry.winner();
        let loser = if winner == volume { follower.volume } else { volume };
        let owner = HeldVolume::owner(format!("quorum-supervisor, because {winner} has been promoted"));
        // The future is not `Send`.
        let fence = move || {
            let fencing = async { timeout(FENCING_TIMEOUT, rivalry.settle(&owner)).await };
            anyhow::Ok(Handle::current().block_on(fencing)??)
        };
        match spawn_blocking(fence)
            .await
            .unwrap_or_else(|panic| Err(panic.into()))
        {
            Ok(()) => {
                tracing::warn!(%winner, %loser, "fenced a former primary: see quorumctl doctor in its region")
            }
            Err(error) => tracing::error!(%winner, %loser, "cannot fence a former primary: {error:#}"),
        }
        winner == volume
    }
}
