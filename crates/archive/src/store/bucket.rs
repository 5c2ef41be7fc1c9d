//! The client for a bucket. It is built again when the file of credentials changes.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::{ObjectStore, RetryConfig};
use parking_lot::Mutex;
use url::Url;

use super::settings;
use super::transfer::Connector;
use crate::blocking;

/// How often and how long to repeat a request before its failure is reported. This outlasts one timeout.
const RETRIES: usize = 4;
const RETRY_TIMEOUT: Duration = Duration::from_secs(50);
/// How long a changed file must stay the same, because it may be half written.
const SETTLE_TIME: Duration = Duration::from_millis(200);

pub(super) struct Bucket {
    url: Url,
    credentials: Option<PathBuf>,
    current: Mutex<Current>,
}

struct Current {
    client: Arc<dyn ObjectStore>,
    /// The file as it was last read, and why that is not in use.
    text: String,
    rejection: Option<String>,
}

impl Bucket {
    pub fn new(url: &Url, credentials: Option<&Path>) -> Result<Bucket, Box<dyn Error>> {
        let read = |path| {
            input::read_text(path).map_err(|error| format!("could not read {}: {error}", path.display()))
        };
        let text = credentials.map(read).transpose()?.unwrap_or_default();
        if let Some(path) = credentials.filter(|_| is_blank(&text)) {
            let path = path.display();
            return Err(format!(
                "{path} has no settings: fill it in, or leave it out to use the environment's identity"
            )
            .into());
        }
        let client = build(url, &text)?;
        Ok(Bucket {
            url: url.clone(),
            credentials: credentials.map(Path::to_owned),
            current: Mutex::new(Current {
                client,
                text,
                rejection: None,
            }),
        })
    }

    /// Returns the client for the last valid content of the file.
    pub async fn client(&self) -> Arc<dyn ObjectStore> {
        if let Some(text) = self.changed_text() {
            tokio::time::sleep(SETTLE_TIME).await;
            if self.changed_text().as_ref() == Some(&text) {
                let built = blocking(|| build(&self.url, &text));
                let mut current = self.current.lock();
                current.text = text;
                match built {
                    Ok(client) => (current.client, current.rejection) = (client, None),
                    Err(error) => current.rejection = Some(error.to_string()),
                }
            }
        }
        Arc::clone(&self.current.lock().client)
    }

    /// Returns why the file's present content is not in use.
    pub fn rejection(&self) -> Option<String> {
        self.current.lock().rejection.clone()
    }

    /// A missing or empty file is being replaced. Taking it as it is would lead to the provider's default endpoint.
    fn changed_text(&self) -> Option<String> {
        let path = self.credentials.as_ref()?;
        let text = blocking(|| input::read_text(path)).ok()?;
        (!is_blank(&text) && text != self.current.lock().text).then_some(text)
    }
}

fn is_blank(file: &str) -> bool {
    input::parse_credentials(file).is_ok_and(|settings| settings.is_empty())
}

fn build(url: &Url, file: &str) -> Result<Arc<dyn ObjectStore>, Box<dyn Error>> {
    // The HTTP client uses the default provider. This fails only if it is set already.
    drop(rustls::crypto::ring::default_provider().install_default());
    let retry = RetryConfig {
        max_retries: RETRIES,
        retry_timeout: RETRY_TIMEOUT,
        ..RetryConfig::default()
    };
    // The builders have the same functions, but no common trait.
    macro_rules! build {
        ($builder:ty, $key:ty, $prefix:literal) => {{
            let mut builder = <$builder>::from_env().with_url(url.as_str()).with_retry(retry);
            for (name, value) in settings::collect::<$key>($prefix, file)? {
                builder = builder.with_config(name.parse()?, value);
            }
            Arc::new(builder.with_http_connector(Connector).build()?)
        }};
    }
    Ok(match url.scheme() {
        "gs" => build!(GoogleCloudStorageBuilder, GoogleConfigKey, "GOOGLE_"),
        "az" => build!(MicrosoftAzureBuilder, AzureConfigKey, "AZURE_"),
        _ => build!(AmazonS3Builder, AmazonS3ConfigKey, "AWS_"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_without_settings_does_not_fall_back_to_the_environment() {
        let (file, url) = (
            tempfile::NamedTempFile::new().unwrap(),
            Url::parse("s3://bucket").unwrap(),
        );
        for text in ["", "\r\n", "# to do\n[default]\n"] {
            std::fs::write(file.path(), text).unwrap();
            let error = Bucket::new(&url, Some(file.path())).err().expect("an error");
            assert!(error.to_string().contains("has no settings"), "{error}");
        }
    }
}
