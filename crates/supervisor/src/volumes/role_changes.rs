//! Creates followers, and changes the roles of volumes.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use api::{DatabaseName, Problem, Rejoin, RelayState};
use archive::Target;
use client::LocatedVolume;
use operations::Context;
use operations::archive::restore::Request;
use operations::archive::source::flush;
use operations::clone::moment::last_transaction;
use operations::followed::Followed;
use operations::follower::rejoin::{self, Lost};
use operations::follower::seed::RestoredSeed;
use operations::follower::switchover::{self, Replica, Successor};
use operations::follower::system_identifier;
use types::{PgMajor, SourceVolume, VolumeId, VolumeName};

use super::Volumes;
use super::archived::FLUSH_TIMEOUT;
use crate::record::Record;

/// How long to wait until a relay streams, and how often to check.
const RELAY_TIMEOUT: Duration = Duration::from_secs(30);
const RELAY_POLL: Duration = Duration::from_millis(200);
/// How long a replica gets to become the writer. After that, the usual decisions start one.
const WRITER_TIMEOUT: Duration = Duration::from_secs(20);

async fn locate_source(context: Context<'_>, source: &SourceVolume) -> anyhow::Result<Followed> {
    let caller = &*context.caller.elsewhere(&source.nodes);
    Followed::locate(Context {
        caller,
        volume: Some(source.volume),
    })
    .await
}
/// How long to wait for another region's list of volumes.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

impl Volumes {
    #[doc(hidden)]
    pub fn name_regions(&self, regions: impl IntoIterator<Item = (String, Vec<String>)>) {
        self.0.regions.lock().extend(regions);
    }

    pub(crate) fn knows_other_regions(&self) -> bool {
        !self.0.regions.lock().is_empty()
    }

    fn region(&self, name: Option<&str>) -> Result<Vec<String>, Problem> {
        let regions = self.0.regions.lock();
        let names = Vec::from_iter(regions.keys().map(String::as_str)).join(", ");
        let found = match name {
            Some(name) => regions.get(name),
            None => regions.values().next().filter(|_| regions.len() == 1),
        };
        found.cloned().ok_or_else(|| match regions.is_empty() {
            true => Problem::conflict(
                "the supervisor knows no other region: start it with --region NAME=HOST:PORT,…",
            ),
            false => Problem::conflict(format!(
                "choose one of the supervisor's regions with --region: {names}"
            )),
        })
    }

    /// Returns the volumes of the other regions that answer.
    pub(super) async fn volumes_elsewhere(&self) -> BTreeSet<VolumeId> {
        let regions = Vec::from_iter(self.0.regions.lock().values().cloned());
        let lists = regions
            .iter()
            .map(|nodes| tokio::time::timeout(LIST_TIMEOUT, self.foreign_volumes(nodes)));
        let found = futures::future::join_all(lists)
            .await
            .into_iter()
            .flatten()
            .flatten()
            .flatten();
        found
            .filter(LocatedVolume::has_read_quorum)
            .map(|located| located.volume)
            .collect()
    }

    async fn find_elsewhere(
        &self,
        region: Option<&str>,
        (what, remedy): (&str, &str),
        is_meant: impl Fn(&LocatedVolume) -> bool,
    ) -> Result<(SourceVolume, LocatedVolume), Problem> {
        let nodes = self.region(region)?;
        let mut found = self.foreign_volumes(&nodes).await?;
        found.retain(|located| located.has_read_quorum() && is_meant(located));
        match <[LocatedVolume; 1]>::try_from(found) {
            Ok([only]) if self.last_located(only.volume).is_some() => Err(Problem::conflict(
                "that region is this one: correct the supervisor's --region",
            )),
            Ok([only]) => Ok((
                SourceVolume {
                    volume: only.volume,
                    nodes,
                },
                only,
            )),
            Err(found) if found.is_empty() => Err(Problem::conflict(format!(
                "the other region has no {what}: {remedy}"
            ))),
            Err(_) => Err(Problem::conflict(format!("that region has more than one {what}"))),
        }
    }

    pub(crate) async fn find_source(
        &self,
        region: Option<&str>,
        name: &DatabaseName,
    ) -> Result<(SourceVolume, PgMajor), Problem> {
        let is_named =
            |located: &LocatedVolume| located.name().is_some_and(|it| it.to_string() == name.as_str());
        let missing = (&*format!("database {name}"), "check the name that it has there");
        let (source, located) = self.find_elsewhere(region, missing, is_named).await?;
        let facts = located.members().find_map(|(_, status)| status.facts);
        let facts =
            facts.ok_or_else(|| Problem::conflict(format!("database {name} has no data there yet")))?;
        Ok((source, facts.pg_major))
    }

    /// Returns the primary that this volume may rejoin.
    pub(crate) async fn find_primary(
        &self,
        volume: VolumeId,
        request: &Rejoin,
    ) -> Result<SourceVolume, Problem> {
        self.current_layout(volume).await?;
        let cluster = self.last_located(volume).as_ref().and_then(system_identifier);
        let is_related = |it: &LocatedVolume| {
            it.membership.source().is_none() && cluster.is_some() && system_identifier(it) == cluster
        };
        let missing = (
            "primary of this database",
            "run this in the region that is to follow",
        );
        let (source, _) = self
            .find_elsewhere(request.region.as_deref(), missing, is_related)
            .await?;
        let (request, found) = (self.rejoin_request(request.undo_promotion), source.clone());
        let check = async move |context: Context<'_>| {
            rejoin::check(context, &request, &locate_source(context, &found).await?).await
        };
        self.operate(Some(volume), check).await.map(|()| source)
    }

    fn rejoin_request(&self, undo_promotion: bool) -> rejoin::Request {
        rejoin::Request {
            undo_promotion,
            archive: self.archive(),
            ..Default::default()
        }
    }

    /// Returns the successor, the clone, and the time of the last transaction that both have. That is 0 if it is unknown.
    pub(crate) async fn prepare_rejoin(
        &self,
        volume: VolumeId,
        source: SourceVolume,
        undo_promotion: bool,
    ) -> Result<Option<(VolumeId, Lost, u64)>, Problem> {
        let request = self.rejoin_request(undo_promotion);
        let prepare = async move |context: Context<'_>| {
            let source = locate_source(context, &source).await?;
            let Some((successor, lost)) = rejoin::prepare(context, &request, &source).await? else {
                return Ok(None);
            };
            let last = last_transaction(&context.config()?, lost.fork_lsn.parse()?).await;
            let last_ms = last.map_or(0, |time| time.0.unsigned_abs() / 1000);
            Ok(Some((successor, lost, last_ms)))
        };
        let prepared = self.operate(Some(volume), prepare).await?;
        self.refresh().await.map(|_| prepared)
    }

    pub(super) async fn make_follower(
        &self,
        volume: VolumeId,
        name: &VolumeName,
        source: SourceVolume,
    ) -> Result<(), Problem> {
        let (token, name, store) = (
            self.config(Some(volume))?.transport.token,
            name.clone(),
            self.archive(),
        );
        let make = async move |context: Context<'_>| {
            let caller = &*context.caller.elsewhere(&source.nodes);
            let there = Context {
                caller,
                volume: Some(source.volume),
            };
            let (followed, store) = (Followed::locate(there).await?, store);
            let seed = RestoredSeed::open(context, &followed, Some(name), Some(volume))?;
            // The restore says what is missing.
            drop(flush(there, FLUSH_TIMEOUT).await);
            let archive = store.open(there).await.map_err(|error| {
                Problem::conflict(error.context("a follower begins as a restore of its source's archive"))
            })?;
            let request = Request {
                target: Target::End,
                new_token: token.as_ref().map(|token| token.path().to_owned()),
                shares: Some(followed.located.membership.share_count).filter(|count| !count.is_one()),
                without_archive: false,
                is_temporary: false,
            };
            seed.restore(archive, &request, token.is_none().then_some(volume.0))
                .await
                .map(drop)
        };
        self.operate(Some(volume), make).await
    }

    /// Returns when the relay streams, or has had its time. Its state shows in the database's description.
    pub(crate) async fn await_relay(&self, volume: VolumeId) {
        let (began, state) = (Instant::now(), || {
            self.regions(volume).source.map(|source| source.relay.state)
        });
        while began.elapsed() < RELAY_TIMEOUT
            && (self.refresh().await.is_err() || state() != Some(RelayState::Streaming))
        {
            tokio::time::sleep(RELAY_POLL).await;
        }
    }

    pub(crate) async fn check_switchover(&self, record: &Record) -> Result<(), Problem> {
        let check = async |context: Context<'_>| {
            // A young follower has no snapshot yet. If this does not help, the check says so.
            drop(flush(context, FLUSH_TIMEOUT).await);
            switchover::check(context).await
        };
        self.operate(Some(record.volume), check)
            .await
            .map_err(|mut problem| {
                advise(&mut problem.message, &record.name);
                problem
            })
    }

    pub(crate) fn risk_of_promotion(&self, volume: VolumeId) -> String {
        let located = self.last_located(volume);
        located
            .as_ref()
            .map_or("commits".to_owned(), switchover::describe_risk)
    }

    /// With `skip_archive`, this is a promotion, and otherwise a switchover. Returns sentences about what is lost.
    pub(crate) async fn promote(
        &self,
        record: &Record,
        skip_archive: Option<bool>,
    ) -> Result<Vec<String>, Problem> {
        let rejoin = format!("quorumctl database rejoin {}", record.name);
        let promote = async move |context: Context<'_>| {
            let wanted = Successor {
                to: None,
                timeout: WRITER_TIMEOUT,
            };
            let outcome = match skip_archive {
                Some(skip_archive) => switchover::promote(context, &wanted, true, skip_archive).await?,
                None => switchover::switch_over(context, &wanted, Replica::IfFit).await?,
            };
            Ok(outcome
                .loss
                .map_or(Vec::new(), |loss| switchover::describe_loss(&loss, &rejoin)))
        };
        let notes = self.operate(Some(record.volume), promote).await?;
        self.refresh().await.map(|_| notes)
    }
}

/// Adds the command for databases to a remedy that names one for volumes.
pub(super) fn advise(remedy: &mut String, name: &DatabaseName) {
    let mut verbs = ["switchover", "promote", "rejoin"].into_iter();
    if let Some(verb) = verbs.find(|verb| remedy.contains(&format!("follower {verb}"))) {
        *remedy += &format!(". For a database, that command is: quorumctl database {verb} {name}");
    }
}
