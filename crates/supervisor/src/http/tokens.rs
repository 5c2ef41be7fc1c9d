//! Checks the token of a request, before its parameters or its body are read.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use api::Problem;
use axum::Extension;
use axum::extract::{Request, State};
use axum::http::header::{AUTHORIZATION, CONNECTION, WWW_AUTHENTICATE};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use ring::digest::{SHA256, digest};
use subtle::ConstantTimeEq;

use super::failure::Failure;

/// The files of the tokens. They are read for each request, so a replaced token stops working immediately.
#[derive(Clone)]
pub struct Tokens {
    pub admin: PathBuf,
    pub gateway: PathBuf,
}

/// Whether a connection has shown a valid token.
#[derive(Clone, Default)]
pub struct Admission(Arc<AtomicBool>);

impl Admission {
    pub fn is_granted(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// Passes on the requests that have the token in `file`.
pub async fn require(
    State(file): State<PathBuf>,
    Extension(admission): Extension<Admission>,
    request: Request,
    next: Next,
) -> Response {
    let message = match bearer(&request) {
        Some(token) if is_token_in(&file, token) => {
            admission.0.store(true, Ordering::Relaxed);
            return next.run(request).await;
        }
        Some(_) => "invalid token: expected the content of admin.token, or of gateway.token for a gateway",
        None => "missing token: expected the header Authorization: Bearer TOKEN",
    };
    let headers = [(WWW_AUTHENTICATE, "Bearer"), (CONNECTION, "close")];
    (headers, Failure::from(Problem::unauthorized(message))).into_response()
}

fn bearer(request: &Request) -> Option<&str> {
    let (scheme, token) = request
        .headers()
        .get(AUTHORIZATION)?
        .to_str()
        .ok()?
        .split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token.trim())
}

/// An empty or unreadable file admits nobody. Comparing digests also hides the token's length.
fn is_token_in(file: &Path, token: &str) -> bool {
    let expected = input::read_text(file).unwrap_or_default();
    let [given, wanted] = [token, expected.trim()].map(|text| digest(&SHA256, text.as_bytes()));
    !token.is_empty() && bool::from(given.as_ref().ct_eq(wanted.as_ref()))
}
