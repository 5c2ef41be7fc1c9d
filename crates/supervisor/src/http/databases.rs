//! The administrator's routes. The comments on the handlers are their descriptions in OpenAPI.

use std::sync::Arc;

use api::{
    Access, Adopt, ArchivedDatabase, Branch, Change, CreateRequest, Database, DatabaseDetails, Diagnosis,
    Failover, LifecycleChange, Logs, Problem, Sample, Storage,
};
use axum::extract::{Query, State};
use axum::http::{StatusCode, Uri};
use axum::{Extension, Json};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::Changes;
use super::extract::{Name, Object};
use super::failure::{Answer, Failure};
use crate::service::Service;

pub(super) type Changer = Extension<Arc<dyn Changes>>;

pub fn router() -> OpenApiRouter<Service> {
    OpenApiRouter::default()
        .routes(routes!(list, create))
        .routes(routes!(show, change, delete))
        .routes(routes!(change_lifecycle))
        .routes(routes!(list_archived))
        .routes(routes!(adopt))
        .routes(routes!(branch))
        .routes(routes!(start))
        .routes(routes!(stop))
        .routes(routes!(failover))
        .routes(routes!(reset_password))
        .routes(routes!(access))
        .routes(routes!(logs))
        .routes(routes!(samples))
        .routes(routes!(storage))
        .routes(routes!(doctor))
}

/// List the databases.
#[utoipa::path(get, path = "/v1/databases",
    responses((status = OK, body = Vec<Database>), Failure))]
async fn list(State(service): State<Service>) -> Answer<Vec<DatabaseDetails>> {
    let databases = service.list().await?.into_iter();
    Ok(Json(
        databases.map(|database| service.details(database)).collect(),
    ))
}

/// List the deleted and the lost databases that the archive has, the last one of each name.
#[utoipa::path(get, path = "/v1/archived-databases",
    responses((status = OK, body = Vec<ArchivedDatabase>), Failure))]
async fn list_archived(State(service): State<Service>) -> Answer<Vec<ArchivedDatabase>> {
    Ok(Json(service.list_archived().await?))
}

/// Create a database.
#[utoipa::path(post, path = "/v1/databases", request_body = CreateRequest,
    responses((status = OK, body = Access), Failure))]
async fn create(changes: Changer, Object(body): Object<CreateRequest>) -> Answer<Access> {
    let (request, locale) = body.split();
    Ok(Json(changes.create_with_locale(request, locale).await?))
}

/// Make an existing volume a database.
#[utoipa::path(post, path = "/v1/adoptions", request_body = Adopt,
    responses((status = OK, body = Access), Failure))]
async fn adopt(changes: Changer, Object(body): Object<Adopt>) -> Answer<Access> {
    Ok(Json(changes.adopt(body).await?))
}

/// Show a database.
#[utoipa::path(get, path = "/v1/databases/{name}", params(Name),
    responses((status = OK, body = Database), Failure))]
async fn show(State(service): State<Service>, Name(name): Name) -> Answer<DatabaseDetails> {
    Ok(Json(service.details(service.show(&name).await?)))
}

/// Change a database's policy, parameters, access rules, quota or shares.
#[utoipa::path(patch, path = "/v1/databases/{name}", params(Name),
    request_body(content = Option<Change>, example = json!({"parameters": {"work_mem": "64MB"}})),
    responses((status = OK, body = Database), Failure))]
async fn change(
    State(service): State<Service>,
    changes: Changer,
    Name(name): Name,
    Object(body): Object<Change>,
) -> Answer<DatabaseDetails> {
    Ok(Json(service.details(changes.change(&name, body).await?)))
}

/// Change a database's protection or expiry.
#[utoipa::path(patch, path = "/v1/databases/{name}/lifecycle", params(Name),
    request_body(content = Option<LifecycleChange>, example = json!({"is_protected": true})),
    responses((status = OK, body = Database), Failure))]
async fn change_lifecycle(
    State(service): State<Service>,
    changes: Changer,
    Name(name): Name,
    Object(body): Object<LifecycleChange>,
) -> Answer<DatabaseDetails> {
    Ok(Json(
        service.details(changes.change_lifecycle(&service, &name, body).await?),
    ))
}

/// Copy a database as it is now, or as it was at a time.
#[utoipa::path(post, path = "/v1/databases/{name}/branches", params(Name),
    request_body(content = Branch, example = json!({"name": "staging"})),
    responses((status = OK, body = Access), Failure))]
async fn branch(changes: Changer, Name(name): Name, Object(body): Object<Branch>) -> Answer<Access> {
    Ok(Json(changes.branch(&name, body).await?))
}

/// Start a stopped database, or wake a sleeping one.
#[utoipa::path(post, path = "/v1/databases/{name}/start", params(Name),
    responses((status = OK, body = Database), Failure))]
async fn start(
    State(service): State<Service>,
    changes: Changer,
    Name(name): Name,
) -> Answer<DatabaseDetails> {
    Ok(Json(service.details(changes.start(&name).await?)))
}

/// End a database's sessions, and refuse connections until it is started.
#[utoipa::path(post, path = "/v1/databases/{name}/stop", params(Name),
    responses((status = OK, body = Database), Failure))]
async fn stop(State(service): State<Service>, changes: Changer, Name(name): Name) -> Answer<DatabaseDetails> {
    Ok(Json(service.details(changes.stop(&name).await?)))
}

/// Make another compute the writer.
#[utoipa::path(post, path = "/v1/databases/{name}/failover", params(Name), request_body = Option<Failover>,
    responses((status = OK, body = Database), Failure))]
async fn failover(
    State(service): State<Service>,
    Name(name): Name,
    Object(body): Object<Failover>,
) -> Answer<DatabaseDetails> {
    Ok(Json(service.details(service.failover(&name, body).await?)))
}

/// Replace the password of a database's URI.
#[utoipa::path(post, path = "/v1/databases/{name}/password", params(Name),
    responses((status = OK, body = Access), Failure))]
async fn reset_password(State(service): State<Service>, Name(name): Name) -> Answer<Access> {
    Ok(Json(service.reset_password(&name).await?))
}

/// Show a database's URIs with the password.
#[utoipa::path(get, path = "/v1/databases/{name}/access", params(Name),
    responses((status = OK, body = Access), Failure))]
async fn access(State(service): State<Service>, Name(name): Name) -> Answer<Access> {
    Ok(Json(service.access(&name).await?))
}

/// Show a database's recent load, the oldest sample first.
#[utoipa::path(get, path = "/v1/databases/{name}/samples", params(Name),
    responses((status = OK, body = Vec<Sample>), Failure))]
async fn samples(State(service): State<Service>, Name(name): Name) -> Answer<Vec<Sample>> {
    Ok(Json(service.samples(&name).await?))
}

/// Show the copies of a database's volume.
#[utoipa::path(get, path = "/v1/databases/{name}/storage", params(Name),
    responses((status = OK, body = Storage), Failure))]
async fn storage(State(service): State<Service>, Name(name): Name) -> Answer<Storage> {
    Ok(Json(service.storage(&name).await?))
}

/// Check whether the databases would survive a failure now.
#[utoipa::path(get, path = "/v1/doctor",
    responses((status = OK, body = Diagnosis), Failure))]
async fn doctor(State(service): State<Service>) -> Answer<Diagnosis> {
    Ok(Json(service.doctor().await?))
}

/// Delete a database and its data. Its branches stay.
#[utoipa::path(delete, path = "/v1/databases/{name}", params(Name),
    responses((status = NO_CONTENT), Failure))]
async fn delete(changes: Changer, Name(name): Name) -> Result<StatusCode, Failure> {
    changes.delete(&name).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct LogsQuery {
    #[param(minimum = 1, maximum = 10000, default = 100)]
    lines: Option<u32>,
}

/// Show the last lines of the logs of a database's computes.
#[utoipa::path(get, path = "/v1/databases/{name}/logs", params(Name, LogsQuery),
    responses((status = OK, body = Logs), Failure))]
async fn logs(State(service): State<Service>, Name(name): Name, uri: Uri) -> Answer<Logs> {
    let query = Query::<LogsQuery>::try_from_uri(&uri);
    let Ok(lines @ 1..=Logs::MAX_LINES) = query.map(|query| query.lines.unwrap_or(Logs::DEFAULT_LINES))
    else {
        return Err(Problem::invalid(format!("invalid lines: expected 1 to {}", Logs::MAX_LINES)).into());
    };
    Ok(Json(service.logs(&name, lines as usize).await?))
}
