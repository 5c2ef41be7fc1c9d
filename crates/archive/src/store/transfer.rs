//! Timeouts that suit slow links. The library's own limits a whole request, whatever its size.
//!
//! A download fails when it makes no progress. The progress of an upload cannot be seen, so its limit grows with its size. The
//! kernel ends one whose bytes are not accepted for 30 seconds (`TCP_USER_TIMEOUT`, which reqwest 0.13 sets).

use std::io;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::{BodyExt, StreamBody};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody,
    HttpService, ReqwestConnector,
};
use object_store::{ClientConfigKey, ClientOptions, PutPayload};
use tokio::time::timeout;

/// A connection sends all chunks that it has taken, even if the request is abandoned. It takes only a few of this size.
const CHUNK_BYTES: usize = 64 << 10;
/// An upload gets the timeout once more for this many bytes.
const BYTES_PER_TIMEOUT: usize = 1 << 20;

/// Prepares the body of an upload, without copying it.
pub(super) fn in_chunks(content: &Bytes) -> PutPayload {
    content
        .chunks(CHUNK_BYTES)
        .map(|chunk| content.slice_ref(chunk))
        .collect()
}

#[derive(Debug)]
pub(super) struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let limit = options
            .get_config_value(&ClientConfigKey::Timeout)
            .unwrap_or_default();
        let limit: input::Seconds = limit.parse().map_err(|error| object_store::Error::Generic {
            store: "timeout",
            source: Box::new(error),
        })?;
        Ok(HttpClient::new(Service {
            client: ReqwestConnector::default().connect(&options.clone().with_timeout_disabled())?,
            limit: limit.0,
        }))
    }
}

#[derive(Debug)]
struct Service {
    client: HttpClient,
    limit: Duration,
}

fn stalled(limit: Duration) -> HttpError {
    let message = format!("no answer for {} seconds", limit.as_secs());
    HttpError::new(
        HttpErrorKind::Timeout,
        io::Error::new(io::ErrorKind::TimedOut, message),
    )
}

#[async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let limit = self.limit;
        let next = move |mut body: HttpResponseBody| async move {
            let frame = timeout(limit, body.frame()).await.map_err(|_| stalled(limit))?;
            Ok::<_, HttpError>(frame.transpose()?.map(|frame| (frame, body)))
        };
        let scaled = limit.saturating_mul(1 + (request.body().content_length() / BYTES_PER_TIMEOUT) as u32);
        let response = timeout(scaled, self.client.execute(request))
            .await
            .map_err(|_| stalled(scaled))??;
        Ok(response
            .map(|body| HttpResponseBody::new(StreamBody::new(futures::stream::try_unfold(body, next)))))
    }
}
