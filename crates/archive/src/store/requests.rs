//! The requests to a real store, and the meaning of their errors.

use std::path::Path;
use std::sync::Arc;
use std::{fmt, fs};

use async_trait::async_trait;
use bytes::Bytes;
use futures::TryStreamExt;
use object_store::local::LocalFileSystem;
use object_store::path::Path as ObjectPath;
use object_store::{Error, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode};

use super::LARGE_BYTES;
use super::bucket::Bucket;
use super::folder::{remove_remains, unless_absent};
use super::transfer::in_chunks;
use crate::{ArchiveError, Location, Object, Objects, Result, Timestamp, blocking};

/// The codes with which stores refuse the credentials themselves, and not one operation.
const BAD_CREDENTIALS: [&str; 6] = [
    "InvalidAccessKeyId",
    "SignatureDoesNotMatch",
    "ExpiredToken",
    "InvalidToken",
    "AuthenticationFailed",
    "401 Unauthorized",
];

pub(crate) struct RealStore {
    location: Location,
    /// `None` for a folder.
    bucket: Option<Bucket>,
    prefix: ObjectPath,
}

impl fmt::Debug for RealStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.location.fmt(f)
    }
}

fn object(meta: &ObjectMeta) -> Object {
    Object {
        bytes: meta.size,
        written: Timestamp(meta.last_modified.timestamp_micros()),
    }
}

/// Describes an error in one line. The library's own text leaves out why a request could not be sent.
fn with_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    let cause = std::iter::successors(error.source(), |error| error.source()).last();
    if let Some(cause) = cause
        .map(ToString::to_string)
        .filter(|cause| !text.contains(cause))
    {
        text = format!("{text}: {cause}");
    }
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Returns the content of an element of the store's answer. The rest of the answer may repeat a token.
fn element<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.split_once(&format!("<{name}>"))?.1.split(['<', '\n']).next()
}

impl RealStore {
    /// Makes no request, so that a node starts while its archive is away.
    pub fn new(location: &Location, credentials: Option<&Path>) -> Result<RealStore> {
        let invalid = |error: &dyn fmt::Display| {
            let file = credentials.map(|path| format!(" in {} or the environment", path.display()));
            ArchiveError::Settings(format!(
                "invalid settings for the archive {location}{}: {error}",
                file.unwrap_or_default()
            ))
        };
        let (bucket, prefix) = match location {
            Location::Folder(path) => (None, ObjectPath::from_absolute_path(path)),
            Location::Bucket(url) => (
                Some(Bucket::new(url, credentials)),
                ObjectPath::from_url_path(url.path()),
            ),
        };
        Ok(RealStore {
            location: location.clone(),
            bucket: bucket.transpose().map_err(|error| invalid(&error))?,
            prefix: prefix.map_err(|error| invalid(&error))?,
        })
    }

    async fn client(&self) -> Arc<dyn ObjectStore> {
        match &self.bucket {
            Some(bucket) => bucket.client().await,
            None => Arc::new(LocalFileSystem::new().with_fsync(true)),
        }
    }

    /// Returns the store's path for a name. A missing folder is not created, because its disk may not be mounted.
    async fn path(&self, name: &str) -> Result<ObjectPath> {
        if let Location::Folder(folder) = &self.location
            && matches!(tokio::fs::try_exists(folder).await, Ok(false))
        {
            return Err(ArchiveError::NoStore(self.location.to_string()));
        }
        Ok(self
            .prefix
            .parts()
            .chain(ObjectPath::from(name).parts())
            .collect())
    }

    fn name(&self, path: &ObjectPath) -> Option<String> {
        Some(path.prefix_match(&self.prefix)?.collect::<ObjectPath>().into())
    }

    fn failure(&self, operation: &str, name: &str, error: &Error) -> ArchiveError {
        // The library reports the status of a failed listing only as text.
        let text = error.to_string();
        let has = |words: [&str; 2]| words.iter().any(|word| text.contains(word));
        let bad_credentials = BAD_CREDENTIALS.into_iter().find(|code| text.contains(code));
        match error {
            _ if has(["NoSuchBucket", "ContainerNotFound"]) => {
                ArchiveError::NoStore(self.location.to_string())
            }
            _ if has(["RequestTimeTooSkewed", "Request date header too old"]) => {
                ArchiveError::Request("this machine's clock is too far from the store's".to_owned())
            }
            _ if bad_credentials.is_some() => {
                let rejection = self.bucket.as_ref().and_then(Bucket::rejection);
                let hint =
                    rejection.map(|why| format!("; the changed file of credentials is invalid: {why}"));
                ArchiveError::Denied(format!(
                    "{} ({}{})",
                    self.location,
                    bad_credentials.unwrap_or_default(),
                    hint.unwrap_or_default()
                ))
            }
            _ if text.contains("403 Forbidden") => ArchiveError::Request(format!(
                "{operation} {}/{name} is forbidden: {}: {}",
                self.location,
                element(&text, "Code").unwrap_or("403"),
                element(&text, "Message").unwrap_or("check the credentials and their permissions"),
            )),
            Error::NotFound { .. } => ArchiveError::Missing(name.to_owned()),
            _ => ArchiveError::Request(with_cause(error)),
        }
    }
}

#[async_trait]
impl Objects for RealStore {
    async fn create(&self, name: &str, content: Bytes) -> Result<bool> {
        // Another member may have sent it, or an attempt whose answer was lost.
        if content.len() as u64 >= LARGE_BYTES && self.head(name).await.is_ok() {
            return Ok(false);
        }
        match self
            .client()
            .await
            .put_opts(
                &self.path(name).await?,
                in_chunks(&content),
                PutMode::Create.into(),
            )
            .await
        {
            Ok(_) => Ok(true),
            // S3 also gives this answer while another upload is under way, which may still fail.
            Err(Error::AlreadyExists { .. }) => self.head(name).await.map(|_| false),
            Err(error) => Err(self.failure("writing", name, &error)),
        }
    }

    async fn get(&self, name: &str) -> Result<Bytes> {
        let failure = |error| self.failure("reading", name, &error);
        self.client()
            .await
            .get(&self.path(name).await?)
            .await
            .map_err(failure)?
            .bytes()
            .await
            .map_err(failure)
    }

    async fn head(&self, name: &str) -> Result<Object> {
        let meta = self.client().await.head(&self.path(name).await?).await;
        Ok(object(
            &meta.map_err(|error| self.failure("reading", name, &error))?,
        ))
    }

    async fn list(&self, folder: &str) -> Result<Vec<(String, Object)>> {
        let listed = self
            .client()
            .await
            .list(Some(&self.path(folder).await?))
            .try_collect()
            .await;
        let listed: Vec<ObjectMeta> = listed.map_err(|error| self.failure("listing", folder, &error))?;
        Ok(listed
            .iter()
            .filter_map(|meta| Some((self.name(&meta.location)?, object(meta))))
            .collect())
    }

    async fn folders(&self) -> Result<Vec<String>> {
        let listed = self
            .client()
            .await
            .list_with_delimiter(Some(&self.path("").await?))
            .await;
        let listed = listed.map_err(|error| self.failure("listing", "", &error))?;
        Ok(listed
            .common_prefixes
            .iter()
            .filter_map(|path| self.name(path))
            .collect())
    }

    async fn delete(&self, name: &str) -> Result<()> {
        match self.client().await.delete(&self.path(name).await?).await {
            Ok(()) | Err(Error::NotFound { .. }) => {}
            Err(error) => return Err(self.failure("deleting", name, &error)),
        }
        // The library does not sync deletions. After a power failure, a snapshot must not come back without its files.
        if let Location::Folder(folder) = &self.location {
            unless_absent(blocking(|| {
                fs::File::open(folder.join(name).with_file_name("."))?.sync_all()
            }))?;
        }
        Ok(())
    }

    fn remove_remains(&self, folder: &str) -> Result<()> {
        if let Location::Folder(root) = &self.location {
            unless_absent(remove_remains(&root.join(folder)))?;
        }
        Ok(())
    }

    fn remove_folder(&self, folder: &str) -> Result<()> {
        if let Location::Folder(root) = &self.location {
            unless_absent(fs::remove_dir_all(root.join(folder)))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_request_that_cannot_be_sent_says_why_and_keeps_the_signature_secret() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let credentials = "AZURE_STORAGE_ACCOUNT_NAME=a\nAZURE_STORAGE_ENDPOINT=http://127.0.0.1:1\nAZURE_STORAGE_SAS_KEY=sig=secret";
        std::fs::write(&file, credentials).unwrap();
        let store = RealStore::new(&"az://backups/a".parse().unwrap(), Some(file.path())).unwrap();
        let message = store.get("name").await.unwrap_err().to_string();
        assert!(
            message.contains("URL scheme is not allowed") && !message.contains("secret"),
            "{message}"
        );
    }
}
