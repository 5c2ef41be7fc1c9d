//! The routes for tokens and the audit log. The comments on the handlers are their descriptions in OpenAPI.

use std::sync::Arc;

use api::{ApiToken, AuditEntry, CreateToken, NewToken, Problem};
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Query};
use axum::http::{StatusCode, Uri};
use axum::{Extension, Json};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::caller::Client;
use super::extract::Object;
use super::failure::{Answer, Failure};
use super::guard::Guard;
use super::tokens::check_name;
use crate::service::Service;

const DEFAULT_LINES: u32 = 100;
const MAX_LINES: u32 = 1000;

type Guarded = Extension<Arc<Guard>>;

pub fn router() -> OpenApiRouter<Service> {
    OpenApiRouter::default()
        .routes(routes!(show_token))
        .routes(routes!(list_tokens, create_token))
        .routes(routes!(revoke_token))
        .routes(routes!(audit))
}

/// Show what the token of this request permits.
#[utoipa::path(get, path = "/v1/token",
    security(("admin" = ["view"])), responses((status = OK, body = ApiToken), Failure))]
async fn show_token(Extension(caller): Client) -> Json<ApiToken> {
    Json(caller.token)
}

/// List the tokens that were created and not revoked.
#[utoipa::path(get, path = "/v1/tokens",
    responses((status = OK, body = Vec<ApiToken>), Failure))]
async fn list_tokens(guard: Guarded) -> Answer<Vec<ApiToken>> {
    Ok(Json(guard.tokens.list()?))
}

/// Create a token for some databases.
#[utoipa::path(post, path = "/v1/tokens",
    request_body(content = CreateToken, example = json!({"name": "ci", "role": "operate", "databases": ["test-*"]})),
    responses((status = OK, body = NewToken), Failure))]
async fn create_token(guard: Guarded, caller: Client, Object(body): Object<CreateToken>) -> Answer<NewToken> {
    check_name(&body.name)?;
    caller.trail.add_target(&body.name);
    Ok(Json(Arc::clone(&guard.tokens).create(body).await?))
}

/// Revoke a token. The passwords that it has read stay valid.
#[utoipa::path(delete, path = "/v1/tokens/{token}", params(("token" = String, Path, description = "Its name.")),
    responses((status = NO_CONTENT), Failure))]
async fn revoke_token(
    guard: Guarded,
    caller: Client,
    path: Result<Path<String>, PathRejection>,
) -> Result<StatusCode, Failure> {
    let name = path.map(|Path(name)| name).unwrap_or_default();
    check_name(&name)?;
    caller.trail.add_target(&name);
    Arc::clone(&guard.tokens).revoke(name).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct AuditQuery {
    #[param(minimum = 1, maximum = 1000, default = 100)]
    lines: Option<u32>,
}

/// Show the last entries of the audit log, the oldest first.
#[utoipa::path(get, path = "/v1/audit", params(AuditQuery),
    responses((status = OK, body = Vec<AuditEntry>), Failure))]
async fn audit(guard: Guarded, uri: Uri) -> Answer<Vec<AuditEntry>> {
    let query = Query::<AuditQuery>::try_from_uri(&uri);
    let Ok(lines @ 1..=MAX_LINES) = query.map(|query| query.lines.unwrap_or(DEFAULT_LINES)) else {
        return Err(Problem::invalid(format!("invalid lines: expected 1 to {MAX_LINES}")).into());
    };
    Ok(Json(
        guard.audit.last(lines as usize).map_err(Problem::unavailable)?,
    ))
}
