//! Runs the procedures of the crate `operations` with the supervisor's credentials.
//!
//! Their futures are not `Send`, and a canceled one must leave no task. So each has a thread and a runtime of its own.

use std::path::PathBuf;
use std::sync::Arc;

use api::Problem;
use client::{ClientConfig, Timeouts};
use operations::archive::source::Source;
use operations::heal::Outcomes;
use operations::{Caller, Context, FailureKind};
use parking_lot::Mutex;
use tls::Expiry;
use tokio::sync::oneshot;
use types::{SourceVolume, VolumeId};

use super::Volumes;

/// The name of the threads whose panic fails only their operation.
pub(crate) const OPERATION_THREAD: &str = "operation";

tokio::task_local! {
    static PROGRESS: Progress;
}

/// The latest line about some work, for its user.
#[derive(Clone, Default)]
pub(crate) struct Progress(Arc<Mutex<Option<String>>>);

impl Progress {
    pub fn get(&self) -> Option<String> {
        self.0.lock().clone()
    }

    pub fn set(&self, text: String) {
        *self.0.lock() = Some(text);
    }

    /// Receives the progress of the procedures that `work` runs.
    pub async fn scope<T>(&self, work: impl Future<Output = T>) -> T {
        PROGRESS.scope(self.clone(), work).await
    }
}

#[derive(Clone)]
struct Supervisor {
    volumes: Volumes,
    /// The volume of the operation, whose credentials also serve where none is named.
    own: Option<VolumeId>,
    /// The nodes of another region.
    nodes: Option<Vec<String>>,
    progress: Progress,
}

impl Caller for Supervisor {
    fn config(&self, volume: Option<VolumeId>) -> anyhow::Result<ClientConfig> {
        let mut config = match (self.nodes.clone(), volume.or(self.own)) {
            (Some(nodes), Some(volume)) => self.volumes.source_config(&SourceVolume { volume, nodes })?,
            (_, volume) => self.volumes.config(volume)?,
        };
        (config.volume, config.transport.timeouts) = (volume, Timeouts::default());
        Ok(config)
    }

    fn elsewhere(&self, nodes: &[String]) -> Box<dyn Caller + '_> {
        Box::new(Supervisor {
            nodes: Some(nodes.to_vec()),
            ..self.clone()
        })
    }

    fn program(&self) -> &'static str {
        "quorum-supervisor"
    }

    fn notes(&self) -> anyhow::Result<PathBuf> {
        Ok(self.volumes.0.options.data_dir.join("catalog/pg_quorum"))
    }

    fn progress(&self, text: &str) {
        tracing::debug!("{}", text.escape_debug());
        self.progress.set(text.to_owned());
    }

    fn warn(&self, text: &str) {
        tracing::warn!("{}", text.escape_debug());
    }

    /// The supervisor renews its own credentials.
    fn expires(&self, _: Expiry) {}
}

fn problem(error: anyhow::Error) -> Problem {
    let message = format!("{error:#}");
    if let Some(Problem { kind, .. }) = error.downcast_ref() {
        return Problem { kind: *kind, message };
    }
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
        let supervisor = Supervisor {
            volumes: self.clone(),
            own: volume,
            nodes: None,
            progress: PROGRESS.try_with(Progress::clone).unwrap_or_default(),
        };
        let (mut answer, result) = oneshot::channel();
        let span = tracing::info_span!("operation", volume = volume.map(tracing::field::display));
        let work = move || {
            let (caller, _entered) = (&supervisor, span.enter());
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
        let file = |flag: &Option<PathBuf>, variable| {
            let named = std::env::var_os(variable).filter(|path| !path.is_empty());
            flag.clone().or(named.map(PathBuf::from))
        };
        let options = &self.0.options;
        Source {
            from: None,
            archive_credentials: file(&options.archive_credentials, "PG_QUORUM_ARCHIVE_CREDENTIALS"),
            archive_key: file(&options.archive_key, "PG_QUORUM_ARCHIVE_KEY"),
        }
    }
}
