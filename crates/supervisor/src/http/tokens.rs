//! The tokens of the API. Their files are read for each request, so a replaced or revoked token stops working immediately.
//!
//! `api-tokens.json`, among the keys, has the digest of each token that was created through the API.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use api::{ApiToken, CreateToken, NamePattern, NewToken, Problem, TokenRole};
use async_trait::async_trait;
use ring::digest::{SHA256, digest};
use ring::rand::{SystemRandom, generate};
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;
use tokio::sync::Mutex;

use crate::service::now_ms;

#[doc(hidden)]
pub const TOKENS_FILE: &str = "api-tokens.json";
/// The names under which the audit log has the tokens in files of their own.
const ADMIN: &str = "admin";
const GATEWAY: &str = "gateway";
/// Lets scanners for secrets recognize a token.
const PREFIX: &str = "pgq_";
const DAY_MS: u64 = 86_400_000;
const DEFAULT_LIFETIME_MS: u64 = 90 * DAY_MS;
const MAX_LIFETIME_MS: u64 = 3650 * DAY_MS;
const MIN_TOKEN_BYTES: usize = 16;
const MAX_NAME_BYTES: usize = 40;
const MAX_PATTERNS: usize = 100;
/// With long scopes, fewer tokens fit. A Secret of Kubernetes holds 1 MB.
const MAX_FILE_BYTES: usize = 512 << 10;

/// Keeps the content of [`TOKENS_FILE`] for a supervisor whose disk does not last.
#[doc(hidden)]
#[async_trait]
pub trait TokenStore: Send + Sync {
    async fn save(&self, content: &[u8]) -> Result<(), Problem>;
}

#[derive(Serialize, Deserialize)]
struct Stored {
    #[serde(flatten)]
    token: ApiToken,
    sha256: String,
}

pub struct Tokens {
    admin: PathBuf,
    gateway: PathBuf,
    refuses_short: bool,
    /// Locked during a change.
    store: Mutex<Option<Arc<dyn TokenStore>>>,
}

/// A token that admits nobody.
pub struct Rejection {
    pub name: Option<String>,
    pub message: &'static str,
}

const UNKNOWN: Rejection = Rejection {
    name: None,
    message: "invalid token: expected the content of admin.token, a token that is not revoked, or gateway.token for a gateway",
};

impl Tokens {
    pub fn new(
        admin: PathBuf,
        gateway: PathBuf,
        refuses_short: bool,
        store: Option<Arc<dyn TokenStore>>,
    ) -> Tokens {
        let store = Mutex::new(store);
        Tokens {
            admin,
            gateway,
            refuses_short,
            store,
        }
    }

    fn check_length(&self, secret: &str) -> Result<(), Rejection> {
        match self.refuses_short && secret.len() < MIN_TOKEN_BYTES {
            true => Err(Rejection {
                name: None,
                message: "invalid token: expected at least 16 characters",
            }),
            false => Ok(()),
        }
    }

    pub fn admit_gateway(&self, secret: &str) -> Result<(), Rejection> {
        self.check_length(secret)?;
        is_in(&self.gateway, secret).then_some(()).ok_or(UNKNOWN)
    }

    pub fn admit(&self, secret: &str) -> Result<ApiToken, Rejection> {
        self.check_length(secret)?;
        if is_in(&self.admin, secret) {
            return Ok(ApiToken {
                name: ADMIN.to_owned(),
                role: TokenRole::Admin,
                databases: vec![NamePattern::all()],
                created_at_ms: None,
                expires_at_ms: None,
            });
        }
        let (given, mut all) = (sha256(secret), self.read().into_iter().flatten());
        let found = all.find(|it| it.sha256.as_bytes().ct_eq(given.as_bytes()).into());
        let token = found.ok_or(UNKNOWN)?.token;
        match token.expires_at_ms.is_some_and(|end| end <= now_ms()) {
            true => Err(Rejection {
                name: Some(token.name),
                message: "invalid token: it has expired",
            }),
            false => Ok(token),
        }
    }

    pub fn list(&self) -> Result<Vec<ApiToken>, Problem> {
        Ok(Vec::from_iter(self.read()?.into_iter().map(|it| it.token)))
    }

    pub async fn create(self: Arc<Self>, request: CreateToken) -> Result<NewToken, Problem> {
        let CreateToken {
            name,
            role,
            databases,
            lasts_ms,
        } = request;
        check_name(&name)?;
        if !(1..=MAX_PATTERNS).contains(&databases.len()) {
            return Err(Problem::invalid(format!(
                "invalid databases: expected 1 to {MAX_PATTERNS} names or patterns, such as team-*"
            )));
        }
        let (lasts_ms, now_ms) = (lasts_ms.unwrap_or(DEFAULT_LIFETIME_MS), now_ms());
        if lasts_ms > MAX_LIFETIME_MS {
            return Err(Problem::invalid("invalid lifetime: expected at most 3650 days"));
        }
        let random = generate::<[u8; 32]>(&SystemRandom::new());
        let random = random.map_err(|_| Problem::unavailable("the system provides no random bytes"))?;
        let secret = format!("{PREFIX}{}", hex::encode(random.expose()));
        let token = ApiToken {
            name,
            role,
            databases,
            created_at_ms: Some(now_ms),
            expires_at_ms: (lasts_ms > 0).then_some(now_ms + lasts_ms),
        };
        let stored = Stored {
            token: token.clone(),
            sha256: sha256(&secret),
        };
        let add = |all: &mut Vec<Stored>| {
            let name = &stored.token.name;
            let Err(place) = all.binary_search_by(|it| it.token.name.cmp(name)) else {
                return Err(Problem::conflict(format!(
                    "token {name} already exists, and cannot be shown again: revoke it, or choose another name"
                )));
            };
            all.insert(place, stored);
            Ok(())
        };
        self.change(add).await.map(|()| NewToken { token, secret })
    }

    pub async fn revoke(self: Arc<Self>, name: String) -> Result<(), Problem> {
        check_name(&name)?;
        let remove = move |all: &mut Vec<Stored>| {
            let place = all.iter().position(|it| it.token.name == name);
            let place = place.ok_or_else(|| Problem::not_found(format!("there is no token {name}")))?;
            all.remove(place);
            Ok(())
        };
        self.change(remove).await
    }

    fn file(&self) -> PathBuf {
        self.admin.with_file_name(TOKENS_FILE)
    }

    fn read(&self) -> Result<Vec<Stored>, Problem> {
        let file = self.file();
        let parsed = match input::read_text(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            text => text.and_then(|text| Ok(serde_json::from_str(&text)?)),
        };
        parsed.map_err(|error| {
            Problem::conflict(format!(
                "cannot read {}: {error}: restore it, or remove it to revoke all its tokens",
                file.display()
            ))
        })
    }

    /// Runs in a task, so that a client that leaves does not set the store and the file apart.
    async fn change(
        self: Arc<Self>,
        edit: impl FnOnce(&mut Vec<Stored>) -> Result<(), Problem> + Send + 'static,
    ) -> Result<(), Problem> {
        let task = tokio::spawn(async move {
            let store = self.store.lock().await;
            let mut all = self.read()?;
            edit(&mut all)?;
            let content = serde_json::to_vec(&all).map_err(Problem::unavailable)?;
            if content.len() > MAX_FILE_BYTES {
                return Err(Problem::conflict("there are too many tokens: revoke some"));
            }
            if let Some(store) = &*store {
                store.save(&content).await?;
            }
            pgdata::write_durably(&self.file(), &content).map_err(Problem::unavailable)
        });
        task.await.map_err(Problem::unavailable)?
    }
}

/// The message leaves the name out, which may be a token's secret.
pub fn check_name(name: &str) -> Result<(), Problem> {
    let is_plain = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
    if !(1..=MAX_NAME_BYTES).contains(&name.len())
        || !name.bytes().all(is_plain)
        || name.starts_with(['-', '_'])
    {
        return Err(Problem::invalid(format!(
            "invalid name of a token: expected 1 to {MAX_NAME_BYTES} lower-case letters, digits, '_' or '-', and a letter or digit first"
        )));
    }
    match [ADMIN, GATEWAY].contains(&name) {
        true => Err(Problem::conflict(format!(
            "{name} is the token in {name}.token, which is revoked by replacing that file"
        ))),
        false => Ok(()),
    }
}

pub(crate) fn has_short_token(file: &Path) -> bool {
    input::read_text(file).is_ok_and(|text| (1..MIN_TOKEN_BYTES).contains(&text.trim().len()))
}

fn sha256(text: &str) -> String {
    hex::encode(digest(&SHA256, text.as_bytes()))
}

/// An empty or unreadable file admits nobody. Comparing digests also hides the token's length.
fn is_in(file: &Path, secret: &str) -> bool {
    let expected = input::read_text(file).unwrap_or_default();
    let [given, wanted] = [secret, expected.trim()].map(sha256);
    !secret.is_empty() && bool::from(given.as_bytes().ct_eq(wanted.as_bytes()))
}
