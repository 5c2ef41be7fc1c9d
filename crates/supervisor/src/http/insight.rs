//! The routes for a database's work and events. The comments on the handlers are their descriptions in OpenAPI.

use api::{Event, Insight, Interrupt, Parameter, Problem, TokenRole};
use axum::Json;
use axum::extract::{Query, State};
use axum::http::{StatusCode, Uri};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::caller::Client;
use super::extract::{Name, Object};
use super::failure::{Answer, Failure};
use crate::service::Service;

pub fn router() -> OpenApiRouter<Service> {
    OpenApiRouter::default()
        .routes(routes!(insight))
        .routes(routes!(interrupt))
        .routes(routes!(events))
        .routes(routes!(parameters))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct InsightQuery {
    /// The time before the database's last work.
    #[param(minimum = 1, maximum = 60, default = 5)]
    minutes: Option<u32>,
}

/// Show a database's load by wait event, its heaviest statements and its busy sessions.
#[utoipa::path(get, path = "/v1/databases/{name}/insight", params(Name, InsightQuery),
    security(("admin" = ["view"])), responses((status = OK, body = Insight), Failure))]
async fn insight(
    State(service): State<Service>,
    caller: Client,
    Name(name): Name,
    uri: Uri,
) -> Answer<Insight> {
    let query = Query::<InsightQuery>::try_from_uri(&uri);
    let Ok(minutes @ 1..=Insight::MAX_MINUTES) =
        query.map(|query| query.minutes.unwrap_or(Insight::DEFAULT_MINUTES))
    else {
        return Err(
            Problem::invalid(format!("invalid minutes: expected 1 to {}", Insight::MAX_MINUTES)).into(),
        );
    };
    let shows_queries = caller.token.role >= TokenRole::Operate;
    Ok(Json(service.insight(&name, minutes, shows_queries).await?))
}

/// End a session, or cancel its statement.
#[utoipa::path(post, path = "/v1/databases/{name}/interruptions", params(Name),
    request_body(content = Interrupt, example = json!({"pid": 12345})),
    security(("admin" = ["operate"])), responses((status = NO_CONTENT), Failure))]
async fn interrupt(
    State(service): State<Service>,
    Name(name): Name,
    Object(body): Object<Interrupt>,
) -> Result<StatusCode, Failure> {
    service.interrupt(&name, body).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// List a database's last wakes, failovers, crashes, changes and operations, the oldest first.
#[utoipa::path(get, path = "/v1/databases/{name}/events", params(Name),
    security(("admin" = ["view"])), responses((status = OK, body = Vec<Event>), Failure))]
async fn events(State(service): State<Service>, Name(name): Name) -> Answer<Vec<Event>> {
    Ok(Json(service.events(&name).await?))
}

/// List a database's parameters, which may have passwords.
#[utoipa::path(get, path = "/v1/databases/{name}/parameters", params(Name),
    security(("admin" = ["operate"])), responses((status = OK, body = Vec<Parameter>), Failure))]
async fn parameters(State(service): State<Service>, Name(name): Name) -> Answer<Vec<Parameter>> {
    Ok(Json(service.parameters(&name).await?))
}
