//! Runs the procedures of the crate `operations` with the supervisor's credentials.
//!
//! Their futures are not `Send`, and a canceled one must leave no task. So each has a thread and a runtime of its own.

use std::path::PathBuf;

use api::Problem;
use client::{ClientConfig, Timeouts};
use operations::archive::source::Source;
use operations::heal::Outcomes;
use operations::{Caller, Context, FailureKind};
use tls::Expiry;
use tokio::sync::oneshot;
use types::VolumeId;

use super::Volumes;

/// The name of the threads whose panic fails only their operation.
pub(crate) const OPERATION_THREAD: &str = "operation";

struct Supervisor {
    config: ClientConfig,
    notes: PathBuf,
}

impl Caller for Supervisor {
    fn config(&self, volume: Option<VolumeId>) -> anyhow::Result<ClientConfig> {
        Ok(ClientConfig {
            volume,
            ..self.config.clone()
        })
    }

    fn notes(&self) -> anyhow::Result<PathBuf> {
        Ok(self.notes.clone())
    }

    fn progress(&self, text: &str) {
        tracing::debug!("{}", text.escape_debug());
    }

    fn warn(&self, text: &str) {
        tracing::warn!("{}", text.escape_debug());
    }

    /// The supervisor renews its own credentials.
    fn expires(&self, _: Expiry) {}
}

fn problem(error: anyhow::Error) -> Problem {
    let message = format!("{error:#}");
    match FailureKind::of(&error) {
        FailureKind::Conflict => Problem::conflict(message),
        FailureKind::NotKept => Problem::invalid(message),
        FailureKind::Unavailable => Problem::unavailable(message),
    }
}

/// Returns the result for the only volume of an operation.
pub(super) fn only_result(outcomes: Outcomes) -> Result<String, Problem> {
    match outcomes.each.into_iter().next() {
        Some(outcome) if outcome.is_well => Ok(outcome.result),
        Some(outcome) => Err(Problem::unavailable(outcome.result)),
        None => Err(Problem::unavailable("no node that answers has the volume")),
    }
}

impl Volumes {
    /// Runs an operation that may change one volume, or else read all. It limits its own waits, and ends if the call is canceled.
    pub(super) async fn operate<T: Send + 'static>(
        &self,
        volume: Option<VolumeId>,
        operation: impl AsyncFnOnce(Context<'_>) -> anyhow::Result<T> + Send + 'static,
    ) -> Result<T, Problem> {
        let mut config = self.config(volume)?;
        config.transport.timeouts = Timeouts::default();
        let notes = self.0.options.data_dir.join("catalog/pg_quorum");
        let (mut answer, result) = oneshot::channel();
        let span = tracing::info_span!("operation", volume = volume.map(tracing::field::display));
        let work = move || {
            let (caller, _entered) = (&Supervisor { config, notes }, span.enter());
            let unless_canceled = async {
                tokio::select! {
                    outcome = operation(Context { caller, volume }) => outcome,
                    () = answer.closed() => anyhow::bail!("canceled"),
                }
            };
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let outcome = runtime.map_err(Into::into).and_then(|runtime| {
                let outcome = runtime.block_on(unless_canceled);
                // A lookup of a host name cannot be interrupted.
                runtime.shutdown_background();
                outcome
            });
            drop(answer.send(outcome.map_err(problem)));
        };
        let thread = std::thread::Builder::new().name(OPERATION_THREAD.to_owned());
        thread.spawn(work).map_err(Problem::unavailable)?;
        result
            .await
            .map_err(|_| Problem::unavailable("the operation has panicked: see the supervisor's log"))?
    }

    /// Returns the access to the archive that the nodes name.
    pub(super) fn archive(&self) -> Source {
        Source {
            from: None,
            archive_credentials: self.0.options.archive_credentials.clone(),
            archive_key: self.0.options.archive_key.clone(),
        }
    }
}
