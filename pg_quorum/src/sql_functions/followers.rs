//! The function behind `quorum.followers`.

use pgrx::iter::TableIterator;
use pgrx::{name, pg_extern};

use crate::shared;

#[pg_extern]
#[allow(clippy::type_complexity)] // a row of named columns
fn follower_states() -> TableIterator<
    'static,
    (
        name!(name, Option<String>),
        name!(volume, String),
        name!(state, String),
        name!(lag_bytes, Option<i64>),
        name!(lag_seconds, Option<f64>),
        name!(max_loss_seconds, Option<f64>),
        name!(message, String),
    ),
> {
    let followers = &shared::state().followers;
    let (rows, bound) = (followers.rows(), followers.bound());
    // Segments forget reports when they restart, but commits still wait for this follower.
    let unheard = bound.filter(|bound| rows.iter().all(|row| row.volume != bound.follower));
    let unheard = unheard.map(|bound| {
        (
            None,
            bound.follower.to_string(),
            "silent".to_owned(),
            None,
            None,
            Some(bound.max_loss.as_secs_f64()),
            "its relay has not reported".to_owned(),
        )
    });
    let reported = rows.into_iter().map(move |row| {
        let bound = bound.filter(|bound| bound.follower == row.volume);
        (
            Some(row.name).filter(|name| !name.is_empty()),
            row.volume.to_string(),
            row.state,
            Some(i64::try_from(row.lag_bytes).unwrap_or(i64::MAX)),
            Some(row.lag.as_millis() as f64 / 1000.0),
            bound.map(|bound| bound.max_loss.as_secs_f64()),
            row.message,
        )
    });
    TableIterator::new(reported.chain(unheard))
}
