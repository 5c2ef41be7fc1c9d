//! The requests that the archive makes to a store.

use std::fmt;

use async_trait::async_trait;
use bytes::Bytes;

use crate::{Result, Timestamp};

/// An object, as the store lists it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Object {
    pub bytes: u64,
    /// By the store's clock.
    pub written: Timestamp,
}

/// An object store. A request that fails may have taken effect. One that succeeds is seen by all later ones.
#[async_trait]
pub trait Objects: fmt::Debug + Send + Sync {
    /// Durably creates an object, as a whole or not at all. Returns false, and changes nothing, if the name is in use.
    async fn create(&self, name: &str, content: Bytes) -> Result<bool>;

    /// Fails with [`crate::ArchiveError::Missing`] if there is no such object, as `head` does.
    async fn get(&self, name: &str) -> Result<Bytes>;

    async fn head(&self, name: &str) -> Result<Object>;

    /// Returns all objects below a folder with their full names, in any order. It is not a view of one moment.
    async fn list(&self, folder: &str) -> Result<Vec<(String, Object)>>;

    /// Returns the names of the topmost folders.
    async fn folders(&self) -> Result<Vec<String>>;

    /// Durably deletes an object, if it exists.
    async fn delete(&self, name: &str) -> Result<()>;

    /// Removes what abandoned uploads have left below a folder, if listings do not show that. Blocks.
    fn remove_remains(&self, _folder: &str) -> Result<()> {
        Ok(())
    }

    /// Removes a folder whose objects have been deleted, if the store has real folders. Blocks.
    fn remove_folder(&self, _folder: &str) -> Result<()> {
        Ok(())
    }
}
