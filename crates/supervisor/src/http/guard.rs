//! Checks the token of a request before its body is read, and tells the audit log.
//!
//! A route's role comes from its description in OpenAPI. A route that names none, and any unknown path, needs an administrator of
//! all databases. The database or operation in the path must be in the token's scope.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result};
use api::{DatabaseName, Problem, TokenRole};
use axum::Extension;
use axum::extract::{Request, State};
use axum::http::Method;
use axum::http::header::{AUTHORIZATION, CONNECTION, WWW_AUTHENTICATE};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use serde_json::Value;

use super::audit::{AuditLog, Interest, Trail};
use super::caller::Caller;
use super::failure::Failure;
use super::tokens::{Rejection, Tokens};
use crate::service::Service;

/// A connection's client, and whether it has shown a valid token.
#[derive(Clone)]
pub struct Admission {
    address: IpAddr,
    is_granted: Arc<AtomicBool>,
}

impl Admission {
    pub fn new(address: IpAddr) -> Admission {
        Admission {
            address: address.to_canonical(),
            is_granted: Arc::default(),
        }
    }

    /// Returns the admission of the same connection, for a request that another supervisor has forwarded.
    pub fn on_behalf_of(&self, address: IpAddr) -> Admission {
        Admission {
            address,
            ..self.clone()
        }
    }

    pub fn address(&self) -> IpAddr {
        self.address
    }

    pub fn grant(&self) {
        self.is_granted.store(true, Ordering::Relaxed);
    }

    pub fn is_granted(&self) -> bool {
        self.is_granted.load(Ordering::Relaxed)
    }
}

struct Route {
    method: Method,
    template: String,
    role: Option<TokenRole>,
    interest: Interest,
}

impl Route {
    fn matches(&self, method: &Method, path: &str) -> bool {
        let is_method = *method == self.method || (method == Method::HEAD && self.method == Method::GET);
        let mut pairs = self.template.split('/').zip(path.split('/'));
        is_method
            && self.template.matches('/').count() == path.matches('/').count()
            && pairs.all(|(wanted, given)| wanted == given || wanted.starts_with('{'))
    }

    /// Returns a parameter as it was sent. No valid one needs percent-encoding.
    fn parameter<'a>(&self, placeholder: &str, path: &'a str) -> Option<&'a str> {
        let mut pairs = self.template.split('/').zip(path.split('/'));
        Some(pairs.find(|(wanted, _)| *wanted == placeholder)?.1)
    }
}

pub struct Guard {
    service: Service,
    routes: Vec<Route>,
    pub tokens: Arc<Tokens>,
    pub audit: Arc<AuditLog>,
}

impl Guard {
    pub fn new(service: Service, description: &Value, tokens: Tokens, audit: AuditLog) -> Result<Guard> {
        let mut routes = Vec::new();
        for (template, operations) in description["paths"].as_object().context("no paths")? {
            for (method, operation) in operations.as_object().context("no operations")? {
                let role = &operation["security"][0]["admin"][0];
                let interest = match (method.as_str(), operation["operationId"].as_str()) {
                    (_, Some("insight" | "logs" | "parameters" | "upload_dump" | "download_dump")) => {
                        Interest::OncePerMinute
                    }
                    (_, Some("access")) => Interest::Always,
                    ("get", _) | (_, Some("plan")) => Interest::OnlyRefusals,
                    _ => Interest::Always,
                };
                routes.push(Route {
                    method: method.to_uppercase().parse()?,
                    template: template.clone(),
                    role: serde_json::from_value(role.clone())?,
                    interest,
                });
            }
        }
        Ok(Guard {
            service,
            routes,
            tokens: Arc::new(tokens),
            audit: Arc::new(audit),
        })
    }

    /// The entry has the route and not the path, in which a client may have put a secret.
    fn begin(&self, request: &Request, admission: &Admission) -> (Option<&Route>, Trail) {
        let (method, path) = (request.method(), request.uri().path());
        let route = self.routes.iter().find(|route| route.matches(method, path));
        let (name, interest) = route.map_or(("unknown".to_owned(), Interest::OnlyRefusals), |route| {
            (format!("{} {}", route.method, route.template), route.interest)
        });
        (
            route,
            Trail::begin(Arc::clone(&self.audit), admission.address, name, interest),
        )
    }

    async fn authorize(&self, caller: &Caller, route: Option<&Route>, path: &str) -> Result<(), Failure> {
        let parameter = |placeholder| route?.parameter(placeholder, path);
        let name = match (parameter("{name}"), parameter("{id}")) {
            (Some(name), _) => Some(name.parse::<DatabaseName>().map_err(Problem::invalid)?),
            (None, Some(id)) => {
                let id = id
                    .parse()
                    .map_err(|_| Problem::invalid("invalid operation: expected a UUID"))?;
                match self.service.operation(id).await {
                    // The handler may look harder.
                    Err(_) if caller.has_all_databases() => None,
                    found => Some(found?.database),
                }
            }
            (None, None) => None,
        };
        if let Some(name) = name {
            caller.require_database(&name).await?;
        }
        match route.and_then(|route| route.role) {
            Some(role) => caller.require_role(role, "this request"),
            None => caller.require_everything(),
        }
    }
}

/// Passes on the requests that their token permits, each with its [`Caller`].
pub async fn admit(
    State(guard): State<Arc<Guard>>,
    Extension(admission): Extension<Admission>,
    mut request: Request,
    next: Next,
) -> Response {
    let (route, trail) = guard.begin(&request, &admission);
    let token = match bearer(&request).and_then(|secret| guard.tokens.admit(secret)) {
        Ok(token) => token,
        Err(rejection) => return reject(&trail, rejection),
    };
    admission.grant();
    let caller = Caller::new(guard.service.clone(), token, trail.clone());
    let path = request.uri().path().to_owned();
    let response = match guard.authorize(&caller, route, &path).await {
        Ok(()) => {
            request.extensions_mut().insert(caller);
            next.run(request).await
        }
        Err(failure) => failure.into_response(),
    };
    trail.end(response.status());
    response
}

/// Passes on the requests that have the gateways' token. Only the others are logged.
pub async fn admit_gateway(
    State(guard): State<Arc<Guard>>,
    Extension(admission): Extension<Admission>,
    request: Request,
    next: Next,
) -> Response {
    if let Err(rejection) = bearer(&request).and_then(|secret| guard.tokens.admit_gateway(secret)) {
        return reject(&guard.begin(&request, &admission).1, rejection);
    }
    admission.grant();
    next.run(request).await
}

fn reject(trail: &Trail, Rejection { name, message }: Rejection) -> Response {
    let headers = [(WWW_AUTHENTICATE, "Bearer"), (CONNECTION, "close")];
    let response = (headers, Failure::from(Problem::unauthorized(message))).into_response();
    trail.set_token(name);
    trail.end(response.status());
    response
}

pub fn bearer(request: &Request) -> Result<&str, Rejection> {
    let header = request.headers().get(AUTHORIZATION);
    match header.and_then(|header| header.to_str().ok()?.split_once(' ')) {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => Ok(token.trim()),
        _ => Err(Rejection {
            name: None,
            message: "missing token: expected the header Authorization: Bearer TOKEN",
        }),
    }
}
