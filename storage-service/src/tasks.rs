//! Background tasks that are restarted after a panic, and whose failures show in the status and the metrics.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use parking_lot::Mutex;
use tokio::task::{JoinError, JoinHandle};

const PAUSE_AFTER_PANIC: Duration = Duration::from_secs(1);
/// How long to show a panic. A restarted task does not know whether it has passed the place again.
const PANIC_SHOWN_FOR: Duration = Duration::from_mins(10);
/// The number of consecutive failures from which to show them.
const FAILURES_IN_A_ROW: u32 = 3;

/// The failures of the background work of a segment or a node, by the name of the work.
#[derive(Default)]
pub struct Tasks {
    panics: Mutex<BTreeMap<&'static str, (Instant, String)>>,
    /// The number of consecutive failures, and the last error.
    failures: Mutex<BTreeMap<&'static str, (u32, String)>>,
}

impl Tasks {
    /// Spawns a task that runs until it returns or is aborted, and restarts it after a panic.
    pub fn spawn<T: Future<Output = ()> + Send>(
        self: &Arc<Self>,
        name: &'static str,
        task: impl Fn() -> T + Send + 'static,
    ) -> JoinHandle<()> {
        let tasks = Arc::clone(self);
        tokio::spawn(async move {
            while let Err(panic) = AssertUnwindSafe(task()).catch_unwind().await {
                let formatted = panic.downcast_ref::<String>().map(String::as_str);
                let message = formatted
                    .or(panic.downcast_ref::<&str>().copied())
                    .unwrap_or("see the node's log");
                tracing::error!("{name} has panicked and is being restarted: {message}");
                tasks
                    .panics
                    .lock()
                    .insert(name, (Instant::now(), message.to_owned()));
                tokio::time::sleep(PAUSE_AFTER_PANIC).await;
            }
        })
    }

    /// Notes the outcome of one attempt at work that is repeated.
    pub fn note<T>(&self, name: &'static str, outcome: &Result<T, impl Display>) {
        match outcome {
            Ok(_) => self.note_success(name),
            Err(error) => {
                let mut failures = self.failures.lock();
                let (count, last) = failures.entry(name).or_default();
                (*count, *last) = (count.saturating_add(1), error.to_string());
            }
        }
    }

    /// Notes that work has succeeded, or is no longer needed.
    pub fn note_success(&self, name: &'static str) {
        self.failures.lock().remove(name);
    }

    /// Describes the work that has panicked recently or keeps failing.
    pub fn failing(&self) -> Vec<String> {
        let (panics, failures) = (self.panics.lock(), self.failures.lock());
        let panics = panics
            .iter()
            .filter(|(_, (at, _))| at.elapsed() < PANIC_SHOWN_FOR);
        let failures = failures
            .iter()
            .filter(|(_, (count, _))| *count >= FAILURES_IN_A_ROW);
        panics
            .map(|(name, (_, message))| format!("{name} has panicked: {message}"))
            .chain(failures.map(|(name, (_, error))| format!("{name} keeps failing: {error}")))
            .collect()
    }
}

/// Continues a panic of another thread in the task that has waited for it. Returns if the runtime is stopping instead.
pub fn resume_panic(error: JoinError) {
    if let Ok(panic) = error.try_into_panic() {
        std::panic::resume_unwind(panic);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[tokio::test]
    async fn a_task_whose_thread_panics_is_restarted_and_shown() {
        static HAS_RUN: AtomicBool = AtomicBool::new(false);
        let tasks = Arc::new(Tasks::default());
        let task = tasks.spawn("counting", || async {
            let work = || assert!(HAS_RUN.swap(true, Ordering::Relaxed), "a bug");
            tokio::task::spawn_blocking(work)
                .await
                .unwrap_or_else(resume_panic);
        });
        task.await.unwrap();
        assert_eq!(tasks.failing(), ["counting has panicked: a bug"]);
    }
}
