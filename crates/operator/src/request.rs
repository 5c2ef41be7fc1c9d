//! Requests to the API server, with a time limit and the supervisor's kinds of errors.

use std::time::Duration;

use api::Problem;

pub const FIELD_MANAGER: &str = "quorum-operator";
const TIMEOUT: Duration = Duration::from_secs(30);

pub async fn send<T>(request: impl Future<Output = kube::Result<T>>) -> Result<T, Problem> {
    match tokio::time::timeout(TIMEOUT, request).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(kube::Error::Api(status))) => Err(match status.code {
            409 => Problem::conflict(&status.message),
            422 => Problem::invalid(&status.message),
            _ => Problem::unavailable(format!(
                "the Kubernetes API has refused a request: {}",
                status.message
            )),
        }),
        Ok(Err(error)) => Err(Problem::unavailable(format!(
            "cannot reach the Kubernetes API: {error}"
        ))),
        Err(_) => Err(Problem::unavailable("the Kubernetes API does not answer")),
    }
}
