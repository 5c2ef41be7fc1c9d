//! Keeps the digests of the API's tokens in a Secret, from which the next operator unpacks them.

use std::path::Path;

use anyhow::Result;
use api::Problem;
use async_trait::async_trait;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::Api;
use supervisor::http::{TOKENS_FILE, TokenStore};

use super::certificates::store;
use super::objects::{TOKENS_SECRET, secret};
use crate::request::send;

pub struct ApiTokens(Api<Secret>);

impl ApiTokens {
    /// Unpacks the Secret into the directory of the keys, which may have the file of an earlier container.
    pub async fn unpack(secrets: Api<Secret>, directory: &Path) -> Result<ApiTokens> {
        let stored = send(secrets.get_opt(TOKENS_SECRET)).await?;
        let content = stored.and_then(|stored| stored.data?.remove(TOKENS_FILE));
        let content = content.map_or_else(|| b"[]".to_vec(), |content| content.0);
        pgdata::write_atomically(&directory.join(TOKENS_FILE), &content)?;
        Ok(ApiTokens(secrets))
    }
}

#[async_trait]
impl TokenStore for ApiTokens {
    async fn save(&self, content: &[u8]) -> Result<(), Problem> {
        let entries = [(TOKENS_FILE.to_owned(), ByteString(content.to_vec()))];
        let stored = send(self.0.get_opt(TOKENS_SECRET))
            .await
            .map_err(Problem::unavailable)?;
        let storing = store(&self.0, stored, secret(TOKENS_SECRET, entries.into()));
        storing.await.map_err(Problem::unavailable)
    }
}
