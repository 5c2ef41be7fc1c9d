//! The flags that name an archive.

use std::path::PathBuf;

use archive::Location;
use clap::Args;

#[derive(Args, Clone, Debug)]
pub struct Source {
    /// The archive: a folder, s3://BUCKET/PATH, gs://BUCKET/PATH or az://CONTAINER/PATH [default: ask the volume's nodes]
    #[arg(long, value_name = "URL")]
    from: Option<Location>,
    /// A file with the store's settings, as lines such as AWS_ACCESS_KEY_ID=… [default: the environment]
    #[arg(long, env = "PG_QUORUM_ARCHIVE_CREDENTIALS", value_name = "FILE")]
    archive_credentials: Option<PathBuf>,
    /// The file with the key of an encrypted archive
    #[arg(long, env = "PG_QUORUM_ARCHIVE_KEY", value_name = "FILE")]
    archive_key: Option<PathBuf>,
}

impl Source {
    /// Whether the command line names an archive.
    pub fn is_named(&self) -> bool {
        self.from.is_some()
    }

    pub fn get(&self) -> operations::archive::source::Source {
        operations::archive::source::Source {
            from: self.from.clone(),
            archive_credentials: self.archive_credentials.clone(),
            archive_key: self.archive_key.clone(),
        }
    }
}
