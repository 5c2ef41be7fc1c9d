//! The task that scrubs a segment: see `derived::scrub`.

use std::sync::Arc;

use crate::derived::Derived;
use crate::segment::Segment;

/// Runs until the task is aborted.
pub async fn run(segment: Arc<Segment>, derived: Arc<Derived>) {
    loop {
        let (derived, log_begin) = (Arc::clone(&derived), segment.log().begin());
        match tokio::task::spawn_blocking(move || derived.scrub_some(log_begin)).await {
            Ok(pause) => tokio::time::sleep(pause).await,
            Err(error) => return crate::tasks::resume_panic(error),
        }
    }
}
