//! Error responses, and their description.

use std::collections::BTreeMap;

use api::{Problem, ProblemKind};
use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use utoipa::IntoResponses;
use utoipa::openapi::{self, Content, Ref, RefOr, ResponseBuilder};

pub type Answer<T> = Result<Json<T>, Failure>;

pub struct Failure(pub StatusCode, pub Problem);

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Failure {
        let status = match problem.kind {
            ProblemKind::Invalid => StatusCode::BAD_REQUEST,
            ProblemKind::Unauthorized => StatusCode::UNAUTHORIZED,
            ProblemKind::NotFound => StatusCode::NOT_FOUND,
            ProblemKind::Conflict => StatusCode::CONFLICT,
            ProblemKind::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        };
        Failure(status, problem)
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (self.0, Json(self.1)).into_response()
    }
}

impl IntoResponses for Failure {
    fn responses() -> BTreeMap<String, RefOr<openapi::Response>> {
        let statuses = [
            ("400", "The request is invalid."),
            ("401", "The token is missing or wrong."),
            ("403", "The token's role or databases do not permit the request."),
            ("404", "There is no such database, operation or token."),
            ("408", "The body did not arrive in time."),
            ("409", "The database's state does not permit the request."),
            ("413", "The body is too large."),
            (
                "503",
                "The request may have taken effect in part, and can be repeated.",
            ),
        ];
        BTreeMap::from(statuses.map(|(status, description)| {
            let content = Content::new(Some(Ref::from_schema_name("Problem")));
            let response = ResponseBuilder::new()
                .description(description)
                .content("application/json", content);
            (status.to_owned(), RefOr::T(response.build()))
        }))
    }
}
