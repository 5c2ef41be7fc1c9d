//! The routes for operations. The comments on the handlers are their descriptions in OpenAPI.

use agent::jobs::messages::JobRequest;
use api::{Action, Cutover, Operation, Plan, Problem, StartOperation};
use axum::Json;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Query, Request, State};
use axum::http::{StatusCode, Uri};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use uuid::Uuid;

use super::caller::Client;
use super::databases::Changer;
use super::extract::{Name, Object, read_body};
use super::failure::{Answer, Failure};
use crate::service::Service;

pub fn router() -> OpenApiRouter<Service> {
    OpenApiRouter::default()
        .routes(routes!(plan))
        .routes(routes!(start_operation))
        .routes(routes!(show_operation))
        .routes(routes!(cancel_operation))
        .routes(routes!(cut_over))
        .routes(routes!(upload_dump, download_dump, end_download))
}

fn id(path: Result<Path<Uuid>, PathRejection>) -> Result<Uuid, Problem> {
    let Path(id) = path.map_err(|_| Problem::invalid("invalid operation: expected a UUID"))?;
    Ok(id)
}

/// Check an operation, and describe its effects. This changes nothing.
#[utoipa::path(post, path = "/v1/databases/{name}/plans", params(Name),
    request_body(content = Action, example = json!({"restore": {"time": "10 minutes ago"}})),
    security(("admin" = ["operate"])), responses((status = OK, body = Plan), Failure))]
async fn plan(
    State(service): State<Service>,
    caller: Client,
    Name(name): Name,
    Object(body): Object<Action>,
) -> Answer<Plan> {
    caller.require_action(&name, &body).await?;
    Ok(Json(service.plan(&name, body).await?))
}

/// Start an operation. The answer comes when it is saved.
#[utoipa::path(post, path = "/v1/databases/{name}/operations", params(Name),
    request_body(content = StartOperation, example = json!({"action": {"reset": {}}})),
    security(("admin" = ["operate"])), responses((status = OK, body = Operation), Failure))]
async fn start_operation(
    State(service): State<Service>,
    changes: Changer,
    caller: Client,
    Name(name): Name,
    Object(body): Object<StartOperation>,
) -> Answer<Operation> {
    caller.require_action(&name, &body.action).await?;
    Ok(Json(changes.start_operation(&service, &name, body).await?))
}

/// Show a running operation, or the last one of a database.
#[utoipa::path(get, path = "/v1/operations/{id}", params(("id" = Uuid, Path)),
    security(("admin" = ["view"])), responses((status = OK, body = Operation), Failure))]
async fn show_operation(
    State(service): State<Service>,
    path: Result<Path<Uuid>, PathRejection>,
) -> Answer<Operation> {
    Ok(Json(service.operation(id(path)?).await?))
}

/// Cancel an operation, unless it has begun to switch to a new volume.
#[utoipa::path(post, path = "/v1/operations/{id}/cancel", params(("id" = Uuid, Path)),
    security(("admin" = ["operate"])), responses((status = OK, body = Operation), Failure))]
async fn cancel_operation(
    State(service): State<Service>,
    path: Result<Path<Uuid>, PathRejection>,
) -> Answer<Operation> {
    Ok(Json(service.cancel_operation(id(path)?).await?))
}

/// End an import that follows its source. If that is refused, the operation gets a `problem`, and awaits the next cutover.
#[utoipa::path(post, path = "/v1/operations/{id}/cutover", params(("id" = Uuid, Path)), request_body = Option<Cutover>,
    security(("admin" = ["operate"])), responses((status = OK, body = Operation), Failure))]
async fn cut_over(
    State(service): State<Service>,
    path: Result<Path<Uuid>, PathRejection>,
    Object(body): Object<Cutover>,
) -> Answer<Operation> {
    Ok(Json(service.cut_over(id(path)?, body).await?))
}

/// At most 1 MiB of a dump.
#[derive(ToSchema)]
#[schema(value_type = String, format = Binary)]
struct DumpPart(#[expect(dead_code, reason = "it only describes a body")] Vec<u8>);

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct UploadQuery {
    #[param(maximum = 9223372036854775807_u64)]
    offset: u64,
    /// The bytes of the whole dump.
    #[param(maximum = 9223372036854775807_u64)]
    size: u64,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct DownloadQuery {
    #[param(maximum = 9223372036854775807_u64)]
    offset: u64,
    /// The ID in the operation's `dump`.
    dump: Uuid,
}

/// Send the next part of the dump that an import awaits.
#[utoipa::path(put, path = "/v1/operations/{id}/dump", params(("id" = Uuid, Path), UploadQuery),
    request_body(content = Option<DumpPart>, content_type = "application/octet-stream"),
    security(("admin" = ["operate"])), responses((status = NO_CONTENT), Failure))]
async fn upload_dump(
    State(service): State<Service>,
    path: Result<Path<Uuid>, PathRejection>,
    request: Request,
) -> Result<StatusCode, Failure> {
    let query = Query::try_from_uri(request.uri());
    let Query(UploadQuery { offset, size }) =
        query.map_err(|_| Problem::invalid("invalid query: expected offset and size"))?;
    let part = BASE64_STANDARD.encode(read_body(request).await?);
    service
        .transfer(id(path)?, JobRequest::Upload { offset, size, part })
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Fetch a part of the dump that an export has made. It is empty at the end.
#[utoipa::path(get, path = "/v1/operations/{id}/dump", params(("id" = Uuid, Path), DownloadQuery),
    security(("admin" = ["operate"])), responses((status = OK, body = DumpPart, content_type = "application/octet-stream"), Failure))]
async fn download_dump(
    State(service): State<Service>,
    path: Result<Path<Uuid>, PathRejection>,
    uri: Uri,
) -> Result<Vec<u8>, Failure> {
    let query = Query::try_from_uri(&uri);
    let Query(DownloadQuery { offset, dump }) =
        query.map_err(|_| Problem::invalid("invalid query: expected offset and dump"))?;
    let state = service
        .transfer(id(path)?, JobRequest::Download { dump, offset })
        .await?;
    Ok(BASE64_STANDARD.decode(state.part).map_err(Problem::unavailable)?)
}

/// End an export whose dump has been fetched.
#[utoipa::path(delete, path = "/v1/operations/{id}/dump", params(("id" = Uuid, Path)),
    security(("admin" = ["operate"])), responses((status = NO_CONTENT), Failure))]
async fn end_download(
    State(service): State<Service>,
    path: Result<Path<Uuid>, PathRejection>,
) -> Result<StatusCode, Failure> {
    service.transfer(id(path)?, JobRequest::EndDownload).await?;
    Ok(StatusCode::NO_CONTENT)
}
