//! Loads and changes the followers that a volume remembers. Two changes at one moment may undo each other, so relays repeat theirs.

use std::convert::Infallible;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorum::follow::KnownFollower;
use quorum::values::{SavedValue, ValueKey, ValueVersion};
use types::{Lsn, SourceVolume, VolumeId};

use crate::record::{locate_quorum, next_number, save};
use crate::{ClientConfig, LocatedVolume, RecordError, VolumeValues};

/// How often a relay checks its entry, and how soon after a failure.
const INTERVAL: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_secs(3);

/// Returns the followers that the configured volume remembers.
///
/// # Errors
/// Too few of its segments answer.
#[doc(hidden)]
pub async fn known_followers(config: &ClientConfig) -> Result<Vec<KnownFollower>, RecordError> {
    Ok(load(config, &locate_quorum(config).await?).await?.1)
}

/// Makes the configured volume forget a follower. Returns whether it knew that one.
///
/// # Errors
/// See [`RecordError`].
#[doc(hidden)]
pub async fn forget_follower(config: &ClientConfig, follower: VolumeId) -> Result<bool, RecordError> {
    change(config, |known| {
        known
            .extract_if(.., |entry| entry.place.volume == follower)
            .count()
            > 0
    })
    .await
}

/// Makes the configured volume remember a follower whose log ends at `vdl`.
#[expect(
    clippy::disallowed_methods,
    reason = "people read how long a follower has been silent"
)]
pub(super) async fn remember(
    config: &ClientConfig,
    place: SourceVolume,
    name: String,
    vdl: Lsn,
) -> Result<(), RecordError> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let follower = KnownFollower {
        place,
        name,
        vdl,
        heard_at_s: now.as_secs(),
    };
    change(config, |known| follower.enter(known)).await.map(drop)
}

/// Keeps the entry of a relay's follower. Without a token that may write to the source, it has none.
pub(super) async fn keep_known(follower: &ClientConfig, source: &ClientConfig) -> Infallible {
    let mut source = source.clone();
    source.transport.timeouts.quorum = Duration::ZERO;
    let mut failures = 0;
    loop {
        let entering = async {
            let own = locate_quorum(follower).await?;
            let place = SourceVolume {
                volume: own.volume,
                nodes: Vec::from_iter(own.membership.members.iter().map(|member| member.address.clone())),
            };
            let (name, vdl) = (own.name(), own.members().map(|(_, status)| status.vdl).max());
            remember(
                &source,
                place,
                name.map(ToString::to_string).unwrap_or_default(),
                vdl.unwrap_or_default(),
            )
            .await
        };
        failures = if entering.await.is_ok() {
            0
        } else {
            (failures + 1).min(10)
        };
        tokio::time::sleep(if failures == 0 {
            INTERVAL
        } else {
            RETRY_PAUSE * failures
        })
        .await;
    }
}

async fn load(
    config: &ClientConfig,
    located: &LocatedVolume,
) -> Result<(ValueVersion, Vec<KnownFollower>), RecordError> {
    let loading = async {
        let values = VolumeValues::of(located, &config.transport)?;
        values.load_any(ValueKey::Followers, ValueVersion::NONE).await
    };
    let saved = loading
        .await
        .map_err(|error| RecordError::NoQuorum(vec![error.to_string()]))?;
    Ok((
        saved.version,
        serde_json::from_slice(&saved.content).unwrap_or_default(),
    ))
}

/// Saves the list if `change` returns true.
async fn change(
    config: &ClientConfig,
    change: impl FnOnce(&mut Vec<KnownFollower>) -> bool,
) -> Result<bool, RecordError> {
    let located = locate_quorum(config).await?;
    let (last, mut known) = load(config, &located).await?;
    if !change(&mut known) {
        return Ok(false);
    }
    let saved = SavedValue {
        version: ValueVersion {
            epoch: ValueVersion::TOOL_EPOCH,
            number: next_number(Some(last.number)),
        },
        content: serde_json::to_vec(&known).expect("the list has only strings and numbers"),
    };
    save(config, located, ValueKey::Followers, saved)
        .await
        .map(|()| true)
}
