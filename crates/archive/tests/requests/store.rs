//! A store in memory. Each request is one atomic step, before which its client yields.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex};
use std::task::Poll;

use archive::{ArchiveError, Object, Objects, Result, Timestamp};
use async_trait::async_trait;
use bytes::Bytes;

pub type Content = BTreeMap<String, (Bytes, Timestamp)>;

/// The failure of the request with this number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fault {
    pub request: usize,
    pub takes_effect: bool,
}

/// One client's connection.
#[derive(Debug, Default)]
pub struct Client {
    pub content: Arc<Mutex<Content>>,
    pub now: Timestamp,
    pub fault: Option<Fault>,
    /// Each request, with a hash of its answer. They determine the client's state.
    pub requests: Mutex<Vec<(String, u64)>>,
}

pub fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl Client {
    async fn request<T: Hash>(
        &self,
        verb: &str,
        name: &str,
        effect: impl FnOnce(&mut Content) -> T,
    ) -> Result<T> {
        let mut has_yielded = false;
        std::future::poll_fn(|context| {
            context.waker().wake_by_ref();
            if std::mem::replace(&mut has_yielded, true) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
        let mut requests = self.requests.lock().unwrap();
        let fault = self.fault.filter(|fault| fault.request == requests.len());
        let answer = fault
            .is_none_or(|fault| fault.takes_effect)
            .then(|| effect(&mut self.content.lock().unwrap()));
        requests.push((format!("{verb} {name}"), hash(&answer)));
        answer
            .filter(|_| fault.is_none())
            .ok_or_else(|| ArchiveError::Request("the connection broke".to_owned()))
    }

    async fn read(&self, verb: &str, name: &str) -> Result<(Bytes, Timestamp)> {
        self.request(verb, name, |all| all.get(name).cloned())
            .await?
            .ok_or_else(|| ArchiveError::Missing(name.to_owned()))
    }
}

#[async_trait]
impl Objects for Client {
    async fn create(&self, name: &str, content: Bytes) -> Result<bool> {
        self.request("create", name, |all| {
            !all.contains_key(name) && all.insert(name.to_owned(), (content, self.now)).is_none()
        })
        .await
    }

    async fn get(&self, name: &str) -> Result<Bytes> {
        Ok(self.read("get", name).await?.0)
    }

    async fn head(&self, name: &str) -> Result<Object> {
        let (content, written) = self.read("head", name).await?;
        Ok(Object {
            bytes: content.len() as u64,
            written,
        })
    }

    async fn list(&self, folder: &str) -> Result<Vec<(String, Object)>> {
        let list = |all: &mut Content| -> Vec<_> {
            let below = all.iter().rev().filter(|(name, _)| name.starts_with(folder));
            below
                .map(|(name, (content, written))| (name.clone(), content.len() as u64, *written))
                .collect()
        };
        let listed = self.request("list", folder, list).await?;
        Ok(listed
            .into_iter()
            .map(|(name, bytes, written)| (name, Object { bytes, written }))
            .collect())
    }

    async fn folders(&self) -> Result<Vec<String>> {
        let listed = self.list("").await?;
        let mut folders: Vec<String> = listed
            .iter()
            .filter_map(|(name, _)| Some(name.split_once('/')?.0.to_owned()))
            .collect();
        folders.dedup();
        Ok(folders)
    }

    async fn delete(&self, name: &str) -> Result<()> {
        self.request("delete", name, |all| drop(all.remove(name))).await
    }
}
