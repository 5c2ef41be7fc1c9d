//! Sends requests to a supervisor.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::Duration;

use reqwest::header::{CONTENT_TYPE, HeaderMap};
use reqwest::{Certificate, Method, StatusCode, Url, redirect};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Problem;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Shorter than the time after which the supervisor closes an idle connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error("{0}")]
    Config(String),
    /// The request may have taken effect.
    #[error("no valid answer from the supervisor at {url}: {reason}")]
    NoAnswer { url: String, reason: String },
    #[error(transparent)]
    Refused(Problem),
}

/// A supervisor's address and a token for it. Requests have no time limit, because a restore has none.
#[derive(Clone)]
pub struct Client {
    http: reqwest::Client,
    url: String,
    token_file: PathBuf,
}

fn read(path: &Path) -> Result<String, ClientError> {
    input::read_text(path)
        .map_err(|error| ClientError::Config(format!("cannot read {}: {error}", path.display())))
}

fn read_token(path: &Path) -> Result<String, ClientError> {
    let token = read(path)?.trim().to_owned();
    if token.is_empty() || token.contains(char::is_control) {
        return Err(ClientError::Config(format!(
            "invalid token in {}: expected one line",
            path.display()
        )));
    }
    Ok(token)
}

/// Returns the normal form of a supervisor's address. It may be given as `host:port`, or as a link to the console.
///
/// # Errors
/// The text is not such an address.
pub fn parse_url(text: &str) -> Result<String, ClientError> {
    let scheme = if text.contains("://") { "" } else { "http://" };
    match Url::parse(&format!("{scheme}{}", text.trim())) {
        Ok(url) if ["http", "https"].contains(&url.scheme()) && !url.authority().contains('@') => {
            Ok(url.origin().ascii_serialization() + url.path().trim_end_matches('/'))
        }
        _ => Err(ClientError::Config(
            "invalid address of the supervisor: expected http://HOST:PORT or https://HOST:PORT".to_owned(),
        )),
    }
}

fn root_cause(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

impl Client {
    /// The token is read for each request. For HTTPS, `authority` replaces the system's authorities.
    ///
    /// # Errors
    /// The address is invalid, or the authority cannot be read.
    pub fn new(url: &str, token_file: &Path, authority: Option<&Path>) -> Result<Client, ClientError> {
        let url = parse_url(url)?;
        // This fails only if a provider is set already.
        drop(rustls::crypto::ring::default_provider().install_default());
        let invalid = |error: reqwest::Error| ClientError::Config(root_cause(&error));
        let mut builder = reqwest::Client::builder()
            .no_proxy()
            .redirect(redirect::Policy::none())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .connect_timeout(CONNECT_TIMEOUT);
        if let Some(path) = authority {
            builder = builder
                .tls_certs_only(Certificate::from_pem_bundle(read(path)?.as_bytes()).map_err(invalid)?);
        } else if !url.starts_with("https:") {
            builder = builder.tls_certs_only([]);
        }
        Ok(Client {
            http: builder.build().map_err(invalid)?,
            url,
            token_file: token_file.to_owned(),
        })
    }

    /// Sends a request without a body to a path such as `/v1/databases`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn call<T: DeserializeOwned>(&self, method: Method, path: &str) -> Result<T, ClientError> {
        self.exchange(self.http.request(method, format!("{}{path}", self.url)))
            .await
    }

    /// Sends a request with a body.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, ClientError> {
        let body = serde_json::to_vec(body).map_err(|error| ClientError::Config(error.to_string()))?;
        let request = self.http.request(method, format!("{}{path}", self.url));
        self.exchange(request.header(CONTENT_TYPE, "application/json").body(body))
            .await
    }

    /// Sends bytes, and returns bytes.
    #[doc(hidden)]
    pub async fn transfer(&self, method: Method, path: &str, body: Vec<u8>) -> Result<Vec<u8>, ClientError> {
        let request = self.http.request(method, format!("{}{path}", self.url));
        self.exchange_with(request.body(body), |body| Some(body.to_vec()))
            .await
    }

    /// Passes on another client's request, with that client's token, and returns any answer, or `None` if there is no connection.
    #[doc(hidden)]
    pub async fn forward(
        &self,
        method: Method,
        path: &str,
        headers: HeaderMap,
        body: Vec<u8>,
    ) -> Result<Option<(StatusCode, HeaderMap, Vec<u8>)>, ClientError> {
        let exchange = async {
            let request = self.http.request(method, format!("{}{path}", self.url));
            let response = match request.headers(headers).body(body).send().await {
                Err(error) if error.is_connect() => return Ok(None),
                response => response?,
            };
            let (status, headers) = (response.status(), response.headers().clone());
            Ok(Some((status, headers, response.bytes().await?.to_vec())))
        };
        exchange
            .await
            .map_err(|error: reqwest::Error| ClientError::NoAnswer {
                url: self.url.clone(),
                reason: root_cause(&error),
            })
    }

    async fn exchange<T: DeserializeOwned>(
        &self,
        request: reqwest::RequestBuilder,
    ) -> Result<T, ClientError> {
        let parse = |body: &[u8]| serde_json::from_slice(if body.is_empty() { b"null" } else { body }).ok();
        self.exchange_with(request, parse).await
    }

    async fn exchange_with<T>(
        &self,
        request: reqwest::RequestBuilder,
        parse: impl FnOnce(&[u8]) -> Option<T>,
    ) -> Result<T, ClientError> {
        let no_answer = |reason: String| ClientError::NoAnswer {
            url: self.url.clone(),
            reason,
        };
        let request = request.bearer_auth(read_token(&self.token_file)?);
        let response = request
            .send()
            .await
            .map_err(|error| no_answer(root_cause(&error)))?;
        let status = response.status();
        let body = response
            .bytes()
            .await
            .map_err(|error| no_answer(root_cause(&error)))?;
        let unexpected = || no_answer(format!("unexpected content with status {status}"));
        if status.is_success() {
            parse(&body).ok_or_else(unexpected)
        } else {
            Err(ClientError::Refused(
                serde_json::from_slice(&body).map_err(|_| unexpected())?,
            ))
        }
    }
}
