//! A local path or an S3 URL.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::Context;

/// The address of a snapshot, or of a directory of snapshots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// A path on this machine.
    Local(PathBuf),
    /// `s3://BUCKET/KEY`.
    S3 {
        /// Name of the bucket.
        bucket: String,
        /// An object's key or a prefix, without a slash at either end. May be empty.
        key: String,
    },
}

impl Location {
    /// Returns the location of a file in this directory.
    #[must_use]
    pub fn join(&self, name: &str) -> Self {
        match self {
            Self::Local(path) => Self::Local(path.join(name)),
            Self::S3 { bucket, key } => {
                Self::S3 { bucket: bucket.clone(), key: format!("{key}/{name}").trim_start_matches('/').to_owned() }
            }
        }
    }

    /// Splits the location of a file into its directory and its name.
    pub fn split(&self) -> anyhow::Result<(Self, String)> {
        let parts = match self {
            Self::Local(path) => {
                let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
                let name = path.file_name().and_then(|name| name.to_str());
                name.filter(|_| !path.to_string_lossy().ends_with('/')).map(|name| (Self::Local(parent.into()), name))
            }
            Self::S3 { bucket, key } => {
                let (prefix, name) = key.rsplit_once('/').unwrap_or(("", key));
                (!name.is_empty()).then(|| (Self::S3 { bucket: bucket.clone(), key: prefix.to_owned() }, name))
            }
        };
        let (directory, name) = parts.with_context(|| format!("{self} has no file name: add one"))?;
        Ok((directory, name.to_owned()))
    }
}

impl Default for Location {
    fn default() -> Self {
        Self::Local(PathBuf::new())
    }
}

impl FromStr for Location {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once("://") {
            None if !text.is_empty() => Ok(Self::Local(text.into())),
            Some(("s3", rest)) => {
                let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
                if bucket.is_empty() || !bucket.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c)) {
                    return Err(format!("{bucket:?} is not a bucket name: expected s3://BUCKET/PATH"));
                }
                let key = object_store::path::Path::parse(key).map_err(|error| error.to_string())?;
                Ok(Self::S3 { bucket: bucket.to_owned(), key: key.into() })
            }
            _ => Err("expected a path or s3://BUCKET/PATH".to_owned()),
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local(path) => path.display().fmt(formatter),
            Self::S3 { bucket, key } => write!(formatter, "s3://{bucket}/{key}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_split_into_directory_and_name() {
        for (text, directory) in [("a", "."), ("/d/a", "/d"), ("s3://b/a", "s3://b/"), ("s3://b/p/q/a", "s3://b/p/q")] {
            let (parent, name) = text.parse::<Location>().unwrap().split().unwrap();
            assert_eq!((&*parent.to_string(), &*name), (directory, "a"));
            assert_eq!(parent.join("a").to_string().trim_start_matches("./"), text);
        }
        for text in ["/", "d/", "..", "s3://b", "s3://b/"] {
            assert!(text.parse::<Location>().unwrap().split().is_err(), "{text}");
        }
        for text in ["", "s3://", "s3:///a", "s3://b/../a", "s3://user:secret@b/a", "https://b/a"] {
            assert!(text.parse::<Location>().is_err(), "{text}");
        }
    }
}
