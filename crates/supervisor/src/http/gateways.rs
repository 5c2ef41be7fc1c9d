//! The routes for gateways. The comments on the handlers are their descriptions in OpenAPI.

use api::{PoolOrders, PoolReport, Problem, RegionRoutes, Routes, Woken};
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Query, State};
use axum::http::Uri;
use axum::{Extension, Json};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use uuid::Uuid;

use super::extract::Object;
use super::failure::{Answer, Failure};
use crate::service::Service;

pub fn router() -> OpenApiRouter<Service> {
    OpenApiRouter::default()
        .routes(routes!(list_routes))
        .routes(routes!(wake))
        .routes(routes!(report_pools))
}

/// The number of the region whose supervisor has received a request.
#[derive(Clone)]
pub struct GatewayRegion(pub Option<u32>);

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct RoutesQuery {
    /// Wait up to 25 seconds while the routes have this version.
    known: Option<String>,
    /// The name by which warnings refer to this gateway.
    gateway: Option<String>,
}

/// List the routes to all databases.
#[utoipa::path(get, path = "/v1/gateway/routes", params(RoutesQuery),
    security(("gateway" = [])), responses((status = OK, body = Routes), Failure))]
async fn list_routes(
    State(service): State<Service>,
    region: Option<Extension<GatewayRegion>>,
    uri: Uri,
) -> Answer<RegionRoutes> {
    let Query(RoutesQuery { known, gateway }) =
        Query::try_from_uri(&uri).map_err(|_| Problem::invalid("invalid query: expected known=VERSION"))?;
    let routes = match gateway.filter(|name| name.len() <= 300 && !name.contains(char::is_control)) {
        Some(name) => service.routes_for(&name, known).await?,
        None => service.routes(known).await?,
    };
    Ok(Json(RegionRoutes {
        routes,
        knows_other_regions: service.knows_other_regions(),
        own_region: region.and_then(|Extension(GatewayRegion(number))| number),
        other_hosts: service.other_gateway_hosts(),
    }))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct WakeQuery {
    /// The IP address of a waiting client, for the database's events.
    client: Option<String>,
}

/// Wake a database, and wait for its writer.
#[utoipa::path(post, path = "/v1/gateway/wake/{volume}", params(("volume" = Uuid, Path), WakeQuery),
    security(("gateway" = [])), responses((status = OK, body = Woken), Failure))]
async fn wake(
    State(service): State<Service>,
    volume: Result<Path<Uuid>, PathRejection>,
    uri: Uri,
) -> Answer<Woken> {
    let Path(volume) = volume.map_err(|_| Problem::invalid("invalid volume: expected a UUID"))?;
    let query = Query::<WakeQuery>::try_from_uri(&uri).ok();
    let client = query.and_then(|Query(query)| query.client?.parse().ok());
    Ok(Json(service.wake_for(volume, client).await?))
}

/// Report a gateway's pools, and wait up to 20 seconds for an order to pause or resume some.
#[utoipa::path(post, path = "/v1/gateway/pools", request_body = PoolReport,
    security(("gateway" = [])), responses((status = OK, body = PoolOrders), Failure))]
async fn report_pools(
    State(service): State<Service>,
    Object(report): Object<PoolReport>,
) -> Json<PoolOrders> {
    Json(service.pool_orders(report).await)
}
