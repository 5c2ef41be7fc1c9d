//! The administrator's routes for operations. The comments on the handlers are their descriptions in OpenAPI.

use api::{Action, Operation, Plan, Problem, StartOperation};
use axum::Json;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use uuid::Uuid;

use super::extract::{Name, Object};
use super::failure::{Answer, Failure};
use crate::service::Service;

pub fn router() -> OpenApiRouter<Service> {
    OpenApiRouter::default()
        .routes(routes!(plan))
        .routes(routes!(start_operation))
        .routes(routes!(show_operation))
        .routes(routes!(cancel_operation))
}

fn id(path: Result<Path<Uuid>, PathRejection>) -> Result<Uuid, Problem> {
    let Path(id) = path.map_err(|_| Problem::invalid("invalid operation: expected a UUID"))?;
    Ok(id)
}

/// Check an operation, and describe its effects. This changes nothing.
#[utoipa::path(post, path = "/v1/databases/{name}/plans", params(Name),
    request_body(content = Action, example = json!({"restore": {"time": "10 minutes ago"}})),
    responses((status = OK, body = Plan), Failure))]
async fn plan(
    State(service): State<Service>,
    Name(name): Name,
    Object(body): Object<Action>,
) -> Answer<Plan> {
    Ok(Json(service.plan(&name, body).await?))
}

/// Start an operation. The answer comes when it is saved.
#[utoipa::path(post, path = "/v1/databases/{name}/operations", params(Name),
    request_body(content = StartOperation, example = json!({"action": {"reset": {}}})),
    responses((status = OK, body = Operation), Failure))]
async fn start_operation(
    State(service): State<Service>,
    Name(name): Name,
    Object(body): Object<StartOperation>,
) -> Answer<Operation> {
    Ok(Json(service.start_operation(&name, body).await?))
}

/// Show a running operation, or the last one of a database.
#[utoipa::path(get, path = "/v1/operations/{id}", params(("id" = Uuid, Path)),
    responses((status = OK, body = Operation), Failure))]
async fn show_operation(
    State(service): State<Service>,
    path: Result<Path<Uuid>, PathRejection>,
) -> Answer<Operation> {
    Ok(Json(service.operation(id(path)?).await?))
}

/// Cancel an operation, unless it has begun to stop the database.
#[utoipa::path(post, path = "/v1/operations/{id}/cancel", params(("id" = Uuid, Path)),
    responses((status = OK, body = Operation), Failure))]
async fn cancel_operation(
    State(service): State<Service>,
    path: Result<Path<Uuid>, PathRejection>,
) -> Answer<Operation> {
    Ok(Json(service.cancel_operation(id(path)?).await?))
}
