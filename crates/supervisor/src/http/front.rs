//! The server of a supervisor that has others beside it. It answers their calls, and passes all else to the leader's API.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::Result;
use api::Problem;
use axum::extract::{Request, State};
use axum::http::header::{AUTHORIZATION, CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, TRANSFER_ENCODING};
use axum::http::{HeaderMap, HeaderValue, Method};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Extension, Router};
use tokio::net::TcpListener;
use tower::ServiceExt;

use super::audit::AuditLog;
use super::connections::{Options, accept};
use super::extract::read_body;
use super::failure::Failure;
use super::gateways::GatewayRegion;
use super::guard::{Admission, bearer};
use super::router::router;
use super::tokens::Tokens;
use crate::peers::{self, Group};
use crate::service::Service;

/// Marks a request that a standby has forwarded: `SECRET CLIENT-ADDRESS REGION`.
const FORWARDED: &str = "pg-quorum-forwarded";
/// How long a request waits for a leader. That outlasts a lost leader's lock.
const LEADER_TIMEOUT: Duration = Duration::from_secs(14);
const LEADER_POLL: Duration = Duration::from_millis(50);
/// For a part of a dump or a file of tokens in JSON.
const MAX_CALL_BYTES: usize = 16 << 20;
const NO_LEADER: &str = "no supervisor leads, as far as this one knows. It needs more than half of the storage nodes, or the \
    leader's supervisor. Try that of another region, or see this one's log";

pub(crate) struct Front {
    group: Arc<Group>,
    options: Options,
    refuses_short_tokens: bool,
    /// Set when this supervisor leads.
    api: OnceLock<Router>,
}

impl Front {
    pub fn new(group: Arc<Group>, options: Options, refuses_short_tokens: bool) -> Arc<Front> {
        Arc::new(Front {
            group,
            options,
            refuses_short_tokens,
            api: OnceLock::new(),
        })
    }

    /// Serves forever.
    pub async fn serve(self: Arc<Self>, listener: TcpListener) -> Result<()> {
        let tls = self.options.tls.clone();
        let router = Router::new()
            .route(peers::PATH, post(answer))
            .fallback(pass_on)
            .with_state(self);
        accept(listener, tls, router).await
    }

    /// Begins to answer the API's requests here.
    pub fn lead(&self, service: Service) -> Result<()> {
        let audit = AuditLog::new(service.data_dir(), false);
        let api = router(service.clone(), Arc::new(service), self.tokens(), audit)?;
        self.api.get_or_init(|| api);
        Ok(())
    }

    fn tokens(&self) -> Tokens {
        let Options {
            admin_token,
            gateway_token,
            ..
        } = &self.options;
        Tokens::new(
            admin_token.clone(),
            gateway_token.clone(),
            self.refuses_short_tokens,
            Some(self.group.clone()),
        )
    }

    /// Returns the client and the region of a request that another supervisor has forwarded.
    fn origin(&self, headers: &HeaderMap) -> Option<(IpAddr, String)> {
        let (secret, rest) = headers.get(FORWARDED)?.to_str().ok()?.split_once(' ')?;
        let (client, region) = rest.split_once(' ').filter(|_| self.group.admits(secret))?;
        Some((client.parse().ok()?, region.to_owned()))
    }

    /// The leader judges the token. Without one that is valid here, no body is read, and the connection keeps its time limit.
    fn admit(&self, request: &Request, admission: &Admission) -> Result<(), Problem> {
        let tokens = self.tokens();
        let admitted = bearer(request).and_then(|secret| {
            tokens
                .admit_gateway(secret)
                .or_else(|_| tokens.admit(secret).map(drop))
        });
        match admitted {
            Ok(()) => admission.grant(),
            Err(_) if [Method::GET, Method::HEAD].contains(request.method()) => {}
            Err(rejection) => return Err(Problem::unauthorized(rejection.message)),
        }
        Ok(())
    }

    /// Returns `None` if the request is to be tried again, because the leader has not received it or it only reads.
    async fn forward(
        &self,
        request: &mut Request,
        admission: &Admission,
    ) -> Result<Option<Response>, Failure> {
        let Some(leader) = self.group.leader() else {
            return Ok(None);
        };
        let (method, mut headers) = (request.method().clone(), HeaderMap::new());
        let path = request
            .uri()
            .path_and_query()
            .map_or("/", |it| it.as_str())
            .to_owned();
        for name in [AUTHORIZATION, CONTENT_TYPE] {
            headers.extend(request.headers().get(&name).map(|value| (name, value.clone())));
        }
        let origin = format!(
            "{} {} {}",
            self.group.secret,
            admission.address(),
            self.group.own_region()
        );
        headers.insert(
            FORWARDED,
            HeaderValue::try_from(origin).map_err(Problem::unavailable)?,
        );
        let body = match admission.is_granted() {
            true => {
                let (parts, body) = std::mem::take(request).into_parts();
                let body = read_body(Request::from_parts(parts.clone(), body)).await?;
                *request = Request::from_parts(parts, body.clone().into());
                body.into()
            }
            false => Vec::new(),
        };
        let answer = leader
            .unless_lost(leader.client.forward(method, &path, headers, body))
            .await;
        let (status, mut headers, body) = match answer.and_then(|it| it.map_err(Problem::unavailable)) {
            Ok(Some(answer)) => answer,
            Err(problem) if request.method() != Method::GET => return Err(problem.into()),
            _ => return Ok(None),
        };
        for name in [CONTENT_LENGTH, TRANSFER_ENCODING] {
            headers.remove(name);
        }
        Ok(Some((status, headers, body).into_response()))
    }
}

async fn answer(
    State(front): State<Arc<Front>>,
    Extension(admission): Extension<Admission>,
    request: Request,
) -> Response {
    if !bearer(&request).is_ok_and(|secret| front.group.admits(secret)) {
        return refuse(Problem::unauthorized(
            "invalid token: expected that of another supervisor",
        ));
    }
    admission.grant();
    let answer = match axum::body::to_bytes(request.into_body(), MAX_CALL_BYTES).await {
        Ok(body) => front.group.answer(&body).await,
        Err(error) => Err(Problem::unavailable(error)),
    };
    answer.map_err(Failure::from).into_response()
}

async fn pass_on(
    State(front): State<Arc<Front>>,
    Extension(admission): Extension<Admission>,
    mut request: Request,
) -> Response {
    let (origin, began) = (front.origin(request.headers()), Instant::now());
    loop {
        if let Some(api) = front.api.get() {
            let region = origin
                .as_ref()
                .map_or(front.group.own_region(), |(_, region)| region);
            request
                .extensions_mut()
                .insert(GatewayRegion(front.group.number_of(region)));
            if let Some((client, _)) = origin {
                request.extensions_mut().insert(admission.on_behalf_of(client));
            }
            return api.clone().oneshot(request).await.into_response();
        }
        if let Err(problem) = front.admit(&request, &admission) {
            return refuse(problem);
        }
        let is_standby = !front.group.is_leader();
        // No request is forwarded twice.
        if began.elapsed() >= LEADER_TIMEOUT || (is_standby && origin.is_some()) {
            return refuse(Problem::unavailable(NO_LEADER));
        }
        if is_standby && let Some(outcome) = front.forward(&mut request, &admission).await.transpose() {
            return outcome.into_response();
        }
        tokio::time::sleep(LEADER_POLL).await;
    }
}

fn refuse(problem: Problem) -> Response {
    ([(CONNECTION, "close")], Failure::from(problem)).into_response()
}
