//! Reads the parts of a request. Unlike axum's extractors, these fail with a `Problem`, which quotes no value.

use std::time::Duration;

use api::{DatabaseName, Problem};
use axum::Json;
use axum::body::{Bytes, HttpBody};
use axum::extract::{FromRequest, FromRequestParts, Path, Request};
use axum::http::StatusCode;
use axum::http::request::Parts;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use utoipa::IntoParams;

use super::caller::Caller;
use super::failure::Failure;

pub const MAX_BODY_BYTES: usize = 1 << 20;
const _: () = assert!(api::Dump::PART_BYTES <= MAX_BODY_BYTES);
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_REASON_CHARACTERS: usize = 400;

#[derive(IntoParams)]
#[into_params(names("name"), parameter_in = Path)]
pub struct Name(pub DatabaseName);

impl<S: Send + Sync> FromRequestParts<S> for Name {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Name, Failure> {
        let path = Path::<String>::from_request_parts(parts, state).await;
        let Path(text) = path.map_err(|_| Problem::invalid("invalid database name: expected UTF-8"))?;
        Ok(Name(DatabaseName::try_from(text).map_err(Problem::invalid)?))
    }
}

/// A JSON object, whatever the content type says. An empty body or `null` counts as `{}`.
pub struct Object<T>(pub T);

impl<S: Send + Sync, T: DeserializeOwned + Serialize> FromRequest<S> for Object<T> {
    type Rejection = Failure;

    async fn from_request(request: Request, _: &S) -> Result<Object<T>, Failure> {
        let caller = request.extensions().get::<Caller>().cloned();
        let body = read_body(request).await?;
        let text: &[u8] = match body
            .strip_prefix("\u{feff}".as_bytes())
            .unwrap_or(&body)
            .trim_ascii()
        {
            b"" | b"null" => b"{}",
            text @ [b'{', ..] => text,
            _ => return Err(Problem::invalid("invalid body: expected a JSON object").into()),
        };
        let invalid = |reason: &str| Problem::invalid(format!("invalid body: {reason}"));
        let Json(value) =
            Json::<T>::from_bytes(text).map_err(|error| invalid(&reason(&error.body_text())))?;
        let sent = serde_json::from_slice(text).unwrap_or_default();
        if let Some(field) = misplaced_array(&sent, &json!(value)) {
            return Err(invalid(&format!("{field}: expected an object")).into());
        }
        if let Some(caller) = caller {
            caller.trail.set_body(&sent);
        }
        Ok(Object(value))
    }
}

/// Returns a field that was sent as an array, and read as something else. Serde takes an array's items for the fields of a struct.
/// Bounds may be sent as `[min, max]`, as in 0.2.0.
fn misplaced_array(sent: &Value, read: &Value) -> Option<String> {
    sent.as_object()?.iter().find_map(|(name, value)| match value {
        Value::Array(_) if !read[name].is_array() && read[name].get("min").is_none() => Some(name.clone()),
        _ => misplaced_array(value, &read[name]).map(|inner| format!("{name}.{inner}")),
    })
}

pub async fn read_body(request: Request) -> Result<Bytes, Failure> {
    let too_large = || {
        let message = format!("invalid body: expected at most {MAX_BODY_BYTES} bytes");
        Failure(StatusCode::PAYLOAD_TOO_LARGE, Problem::invalid(message))
    };
    if request.body().size_hint().lower() > MAX_BODY_BYTES as u64 {
        return Err(too_large());
    }
    match tokio::time::timeout(BODY_TIMEOUT, Bytes::from_request(request, &())).await {
        Ok(Ok(body)) => Ok(body),
        Ok(Err(error)) if error.status() == StatusCode::PAYLOAD_TOO_LARGE => Err(too_large()),
        Ok(Err(_)) => Err(Problem::invalid("invalid body: it is incomplete").into()),
        Err(_) => {
            let message = format!("invalid body: expected all of it within {BODY_TIMEOUT:?}");
            Err(Failure(StatusCode::REQUEST_TIMEOUT, Problem::invalid(message)))
        }
    }
}

/// Returns serde's message without axum's preface, and without the string that it quotes, which may be a secret.
fn reason(message: &str) -> String {
    let mut reason = message
        .split_once(": ")
        .map_or(message, |(_, reason)| reason)
        .to_owned();
    if let (Some(first), Some(last)) = (reason.find(" \""), reason.rfind('"')) {
        reason.replace_range(first..=last, "");
    }
    reason.chars().take(MAX_REASON_CHARACTERS).collect()
}
