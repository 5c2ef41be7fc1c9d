//! Real stores: S3 and compatible ones, Google Cloud Storage, Azure, and folders.

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;
use std::{fmt, fs};

use async_trait::async_trait;
use bytes::Bytes;
use futures::TryStreamExt;
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::path::Path as ObjectPath;
use object_store::{Error, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, RetryConfig};
use url::Url;

use crate::{ArchiveError, Object, Objects, Result, Timestamp, blocking};

/// How often and how long to repeat a request before its failure is reported.
const RETRIES: usize = 4;
const RETRY_PATIENCE: Duration = Duration::from_secs(20);

/// The place of an archive. It contains no credentials.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Location {
    Folder(PathBuf),
    Bucket(Url),
}

impl FromStr for Location {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Location, Self::Err> {
        const EXPECTED: &str = "expected a folder, s3://BUCKET/PATH, gs://BUCKET/PATH or az://CONTAINER/PATH";
        if !text.contains("://") {
            let path = std::path::absolute(text).or(Err(EXPECTED))?;
            // The store takes no path with "..". Any other keeps its links, so that it has one name whether it exists or not.
            let climbs = path
                .components()
                .any(|part| part == std::path::Component::ParentDir);
            let path = if climbs {
                path.canonicalize().or(Err("the folder does not exist"))?
            } else {
                path
            };
            return Ok(Location::Folder(path.components().collect()));
        }
        let url = Url::parse(text.trim_end_matches('/')).or(Err(EXPECTED))?;
        let is_bare = url.host_str() == Some(url.authority()) && url.query().or(url.fragment()).is_none();
        match url.scheme() {
            "file" => url.to_file_path().map(Location::Folder).or(Err(EXPECTED)),
            "s3" | "gs" | "az" if is_bare => Ok(Location::Bucket(url)),
            _ => Err(EXPECTED),
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Folder(path) => path.display().fmt(f),
            Location::Bucket(url) => url.fmt(f),
        }
    }
}

pub(crate) struct RealStore {
    location: Location,
    store: Box<dyn ObjectStore>,
    prefix: ObjectPath,
}

impl fmt::Debug for RealStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.location.fmt(f)
    }
}

/// Reads lines of the form `NAME=value`.
fn read_credentials(path: &Path) -> Result<Vec<(String, String)>> {
    let invalid =
        |problem: String| ArchiveError::Settings(format!("could not read {}: {problem}", path.display()));
    let text = fs::read_to_string(path).map_err(|error| invalid(error.to_string()))?;
    let lines = (1..)
        .zip(text.lines().map(str::trim))
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let setting = |(number, line): (u32, &str)| match line.split_once('=') {
        Some((name, value)) => Ok((name.trim().to_ascii_lowercase(), value.trim().to_owned())),
        None => Err(invalid(format!("expected NAME=value in line {number}"))),
    };
    lines.map(setting).collect()
}

fn bucket(url: &Url, settings: Vec<(String, String)>) -> Result<(Box<dyn ObjectStore>, ObjectPath), Error> {
    // The HTTP client uses the default provider. This fails only if it is set already.
    drop(rustls::crypto::ring::default_provider().install_default());
    let retry = RetryConfig {
        max_retries: RETRIES,
        retry_timeout: RETRY_PATIENCE,
        ..RetryConfig::default()
    };
    // The builders have the same functions, but no common trait.
    macro_rules! build {
        ($builder:ty) => {{
            let mut builder = <$builder>::from_env().with_url(url.as_str()).with_retry(retry);
            for (name, value) in settings {
                builder = builder.with_config(name.parse()?, value);
            }
            Box::new(builder.build()?)
        }};
    }
    let store: Box<dyn ObjectStore> = match url.scheme() {
        "gs" => build!(GoogleCloudStorageBuilder),
        "az" => build!(MicrosoftAzureBuilder),
        _ => build!(AmazonS3Builder),
    };
    Ok((store, ObjectPath::from_url_path(url.path())?))
}

fn folder(path: &Path) -> Result<(Box<dyn ObjectStore>, ObjectPath), Error> {
    Ok((
        Box::new(LocalFileSystem::new().with_fsync(true)),
        ObjectPath::from_absolute_path(path)?,
    ))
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

impl RealStore {
    /// Makes no request, so that a node starts while its archive is away.
    pub fn new(location: &Location, credentials: Option<&Path>) -> Result<RealStore> {
        let settings = credentials.map(read_credentials).transpose()?.unwrap_or_default();
        let opened = match location {
            Location::Folder(path) => folder(path),
            Location::Bucket(url) => bucket(url, settings),
        };
        let (store, prefix) = opened.map_err(|error| {
            ArchiveError::Settings(format!("invalid settings for the archive {location}: {error}"))
        })?;
        Ok(RealStore {
            location: location.clone(),
            store,
            prefix,
        })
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

    fn failure(&self, name: &str, error: &Error) -> ArchiveError {
        // The library reports the status of a failed listing only as text.
        let text = error.to_string();
        let has = |words: [&str; 2]| words.iter().any(|word| text.contains(word));
        match error {
            _ if has(["NoSuchBucket", "ContainerNotFound"]) => {
                ArchiveError::NoStore(self.location.to_string())
            }
            _ if has(["RequestTimeTooSkewed", "Request date header too old"]) => {
                ArchiveError::Request("this machine's clock is too far from the store's".to_owned())
            }
            _ if has(["401 Unauthorized", "403 Forbidden"]) => {
                ArchiveError::Denied(self.location.to_string())
            }
            Error::NotFound { .. } => ArchiveError::Missing(name.to_owned()),
            _ => ArchiveError::Request(with_cause(error)),
        }
    }
}

#[async_trait]
impl Objects for RealStore {
    async fn create(&self, name: &str, content: Bytes) -> Result<bool> {
        match self
            .store
            .put_opts(&self.path(name).await?, content.into(), PutMode::Create.into())
            .await
        {
            Ok(_) => Ok(true),
            // S3 also gives this answer while another upload is under way, which may still fail.
            Err(Error::AlreadyExists { .. }) => self.head(name).await.map(|_| false),
            Err(error) => Err(self.failure(name, &error)),
        }
    }

    async fn get(&self, name: &str) -> Result<Bytes> {
        let failure = |error| self.failure(name, &error);
        self.store
            .get(&self.path(name).await?)
            .await
            .map_err(failure)?
            .bytes()
            .await
            .map_err(failure)
    }

    async fn head(&self, name: &str) -> Result<Object> {
        let meta = self.store.head(&self.path(name).await?).await;
        Ok(object(&meta.map_err(|error| self.failure(name, &error))?))
    }

    async fn list(&self, folder: &str) -> Result<Vec<(String, Object)>> {
        let listed = self
            .store
            .list(Some(&self.path(folder).await?))
            .try_collect()
            .await;
        let listed: Vec<ObjectMeta> = listed.map_err(|error| self.failure(folder, &error))?;
        Ok(listed
            .iter()
            .filter_map(|meta| Some((self.name(&meta.location)?, object(meta))))
            .collect())
    }

    async fn folders(&self) -> Result<Vec<String>> {
        let listed = self.store.list_with_delimiter(Some(&self.path("").await?)).await;
        let listed = listed.map_err(|error| self.failure("", &error))?;
        Ok(listed
            .common_prefixes
            .iter()
            .filter_map(|path| self.name(path))
            .collect())
    }

    async fn delete(&self, name: &str) -> Result<()> {
        match self.store.delete(&self.path(name).await?).await {
            Ok(()) | Err(Error::NotFound { .. }) => {}
            Err(error) => return Err(self.failure(name, &error)),
        }
        // The library does not sync deletions. After a power failure, a snapshot must not come back without its files.
        if let Location::Folder(folder) = &self.location {
            blocking(|| fs::File::open(folder.join(name).with_file_name("."))?.sync_all())?;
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
