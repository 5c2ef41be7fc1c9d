//! The place of an archive, as users name it.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use url::Url;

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
            let scheme = text.split_once(':').or(text.split_once("//"));
            if scheme.is_some_and(|(scheme, _)| {
                ["s3", "gs", "az", "file"].contains(&scheme.to_ascii_lowercase().as_str())
            }) {
                return Err(
                    "expected :// after the scheme, as in s3://BUCKET/PATH, or ./ before a folder of this name",
                );
            }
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
        let is_named = url
            .authority()
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-._$".contains(c));
        match url.scheme() {
            "file" => url.to_file_path().map(Location::Folder).or(Err(EXPECTED)),
            "s3" | "gs" | "az" if is_bare && is_named => Ok(Location::Bucket(url)),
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
