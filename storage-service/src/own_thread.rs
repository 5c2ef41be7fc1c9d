//! A thread with a runtime of its own, for a connection whose work blocks on the disk between its messages.

use std::io;

use tokio::sync::oneshot;

use crate::derived::background;

/// Runs `work` on a new thread, and returns its result. Commits get the processors first. Dropping the future ends `work` at its
/// next wait, with the tasks that it has started.
///
/// # Errors
/// No thread or runtime can be created, or `work` panics.
pub async fn run_in_background<T: Send + 'static>(
    name: String,
    work: impl Future<Output = T> + Send + 'static,
) -> io::Result<T> {
    let (mut done, outcome) = oneshot::channel();
    std::thread::Builder::new().name(name).spawn(move || {
        background::lower_priority();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let while_wanted = async {
            tokio::select! {
                biased;
                () = done.closed() => None,
                result = work => Some(result),
            }
        };
        if let Some(result) = runtime.map(|runtime| runtime.block_on(while_wanted)).transpose() {
            drop(done.send(result));
        }
    })?;
    outcome
        .await
        .map_err(|_| io::Error::other("a thread has panicked"))?
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn nice() -> i32 {
        rustix::process::getpriority_process(Some(rustix::thread::gettid())).unwrap()
    }

    #[tokio::test]
    async fn only_background_work_has_a_lower_priority() {
        let usual = nice();
        let in_background = run_in_background("test".to_owned(), async { nice() }).await;
        assert_eq!(in_background.unwrap(), usual.max(10));
        assert_eq!(nice(), usual);
    }

    #[tokio::test]
    async fn work_ends_when_nobody_waits_for_it() {
        let (held, released) = oneshot::channel::<()>();
        let endless = run_in_background("test".to_owned(), async move {
            let _held = held;
            std::future::pending::<()>().await;
        });
        assert!(tokio::time::timeout(Duration::ZERO, endless).await.is_err());
        let ended = tokio::time::timeout(Duration::from_secs(60), released).await;
        assert!(ended.is_ok(), "the work goes on");
    }
}
