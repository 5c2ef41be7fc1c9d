//! Gives every region the leader's file of API tokens, so that a revoked token stays revoked under the next leader.
//!
//! The leader offers each change before it confirms it. A supervisor that has missed one fetches it from any that has it.

use std::path::{Path, PathBuf};

use api::Problem;
use async_trait::async_trait;
use futures::future::join_all;
use parking_lot::Mutex;

use super::Group;
use super::messages::{Call, TokenFile};
use super::peer::Peer;
use crate::http::{TOKENS_FILE, TokenStore};
use crate::service::now_ms;

const VERSION_FILE: &str = "api-tokens.version";

pub struct SharedTokens {
    content: PathBuf,
    version: PathBuf,
    changing: Mutex<()>,
}

impl SharedTokens {
    pub fn beside(admin_token: &Path) -> SharedTokens {
        SharedTokens {
            content: admin_token.with_file_name(TOKENS_FILE),
            version: admin_token.with_file_name(VERSION_FILE),
            changing: Mutex::default(),
        }
    }

    pub fn version(&self) -> u64 {
        let text = input::read_text(&self.version).unwrap_or_default();
        text.trim().parse().unwrap_or(0)
    }

    fn read(&self) -> TokenFile {
        TokenFile {
            version: self.version(),
            content: input::read_text(&self.content).unwrap_or_else(|_| "[]".to_owned()),
        }
    }

    /// Keeps the newer of two files, and returns it.
    pub fn merge(&self, offered: TokenFile) -> Result<TokenFile, Problem> {
        let _changing = self.changing.lock();
        if offered.version > self.version() {
            // In this order, an interrupted change is fetched again.
            pgdata::write_durably(&self.content, offered.content.as_bytes()).map_err(Problem::unavailable)?;
            pgdata::write_durably(&self.version, offered.version.to_string().as_bytes())
                .map_err(Problem::unavailable)?;
        }
        Ok(self.read())
    }

    /// After a failure, the next poll of either side repeats this.
    pub async fn exchange(&self, peer: &Peer) {
        let own = {
            let _changing = self.changing.lock();
            self.read()
        };
        if let Err(problem) = peer
            .call(Call::Tokens(own))
            .await
            .and_then(|newer| self.merge(newer))
        {
            tracing::warn!("cannot exchange the API's tokens with {}: {problem}", peer.region);
        }
    }
}

#[async_trait]
impl TokenStore for Group {
    async fn save(&self, content: &[u8]) -> Result<(), Problem> {
        self.tokens.merge(TokenFile {
            // The time outranks a change that a former leader has made alone.
            version: now_ms().max(self.tokens.version() + 1),
            content: String::from_utf8_lossy(content).into_owned(),
        })?;
        join_all(self.peers().map(|peer| self.tokens.exchange(peer))).await;
        Ok(())
    }
}
