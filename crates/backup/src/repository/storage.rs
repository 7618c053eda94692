//! The storage under a backup: named objects, some in folders.
//!
//! ```text
//! repository/storage/directory.rs    files        file:///path, /path, ./path
//! repository/storage/s3.rs           a bucket     s3://bucket/prefix
//! ```

mod directory;
pub(super) mod s3;

use directory::Directory;
use quorate_client::environment;
use s3::Bucket;
use std::fmt::{Display, Formatter};

/// A storage backend.
pub(super) enum Storage {
    Directory(Directory),
    Bucket(Box<Bucket>),
}

/// A failed storage operation.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StorageError {
    #[error(
        "invalid backup location '{0}': {1}. Use a directory (/path, ./path, file:///path) or a \
         bucket (s3://bucket/prefix)"
    )]
    Url(String, &'static str),
    #[error("{0} cannot be used: {1}")]
    Bucket(String, String),
    #[error("{0} cannot be used: AWS_SESSION_TOKEN has expired or does not match the access key")]
    Expired(String),
    #[error("{path} cannot be {doing}: {source}")]
    File { path: String, doing: &'static str, source: std::io::Error },
    #[error("{url} cannot be {doing}: {why}")]
    Request { url: String, doing: &'static str, why: String },
}

type Result<T> = std::result::Result<T, StorageError>;

impl Storage {
    /// Parses a path or URL without accessing the storage.
    pub(super) fn parse(url: &str) -> Result<Self> {
        Self::parse_with(url, &|name| environment::variable(name))
    }

    /// Parses a path or URL, looking up environment variables with `variable`.
    fn parse_with(url: &str, variable: &dyn Fn(&str) -> Option<String>) -> Result<Self> {
        let wrong = |why| StorageError::Url(url.to_owned(), why);
        let path = match environment::unquoted(url).split_once("://") {
            Some(("file", path)) if path.starts_with('/') => environment::percent_decoded(path)
                .ok_or(wrong("expected two hexadecimal digits after %"))?,
            Some(("file", _)) => return Err(wrong("a file URL has three slashes: file:///path")),
            Some(("s3", place)) => {
                let bucket = Bucket::new(place, variable);
                let bucket = bucket.map_err(|why| StorageError::Bucket(url.to_owned(), why))?;
                return Ok(Self::Bucket(Box::new(bucket)));
            }
            Some(_) => return Err(wrong("unsupported URL scheme")),
            None if environment::unquoted(url).is_empty() => return Err(wrong("it is empty")),
            None if url.starts_with("s3:") || url.starts_with("file:") => {
                return Err(wrong("expected two slashes after the colon"));
            }
            None => url.to_owned(),
        };
        let path =
            environment::path(path.into()).map_err(|_| wrong("there is no home directory"))?;
        Ok(Self::Directory(Directory::new(path)))
    }

    /// The names of all folders.
    pub(super) fn folders(&self) -> Result<Vec<String>> {
        match self {
            Self::Directory(directory) => directory.folders(),
            Self::Bucket(bucket) => bucket.folders(),
        }
    }

    /// The names of the objects outside all folders.
    pub(super) fn top_objects(&self) -> Result<Vec<String>> {
        let objects = match self {
            Self::Directory(directory) => directory.list("")?,
            Self::Bucket(bucket) => bucket.list("")?,
        };
        Ok(objects.into_iter().map(|(name, _)| name).collect())
    }

    /// Names and sizes of a folder's objects.
    pub(super) fn list(&self, folder: &str) -> Result<Vec<(String, u64)>> {
        match self {
            Self::Directory(directory) => directory.list(folder),
            Self::Bucket(bucket) => bucket.list(folder),
        }
    }

    /// An object; `None` if it does not exist.
    pub(super) fn get(&self, path: &str) -> Result<Option<Vec<u8>>> {
        match self {
            Self::Directory(directory) => directory.get(path),
            Self::Bucket(bucket) => bucket.get(path),
        }
    }

    /// Writes or replaces an object atomically and durably.
    pub(super) fn put(&self, path: &str, bytes: &[u8]) -> Result<()> {
        match self {
            Self::Directory(directory) => directory.put(path, bytes),
            Self::Bucket(bucket) => bucket.put(path, bytes),
        }
    }

    /// Like [`Self::put`], but creates the folder if necessary.
    pub(super) fn put_first(&self, path: &str, bytes: &[u8]) -> Result<()> {
        match self {
            Self::Directory(directory) => directory.put_first(path, bytes),
            Self::Bucket(bucket) => bucket.put(path, bytes),
        }
    }

    /// Writes an object outside all folders unless it exists. Of concurrent calls, one wins. A bucket
    /// without conditional writes replaces the object.
    pub(super) fn put_if_absent(&self, name: &str, bytes: &[u8]) -> Result<()> {
        match self {
            Self::Directory(directory) => directory.put_if_absent(name, bytes),
            Self::Bucket(bucket) => bucket.put_if_absent(name, bytes),
        }
    }

    /// Deletes objects, in any order, of which some may be gone already.
    pub(super) fn delete(&self, paths: &[String]) -> Result<()> {
        match self {
            Self::Directory(directory) => directory.delete(paths),
            Self::Bucket(bucket) => bucket.delete(paths),
        }
    }

    /// Removes a folder's temporary files, and the folder if it is then empty.
    pub(super) fn tidy(&self, folder: &str) {
        match self {
            Self::Directory(directory) => directory.tidy(folder),
            // Buckets have neither temporary files nor real folders.
            Self::Bucket(_) => {}
        }
    }
}

impl Display for Storage {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Directory(directory) => directory.fmt(f),
            Self::Bucket(bucket) => bucket.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_name_places_in_several_ways() {
        for (url, place) in [
            ("/backups/shop", "/backups/shop"),
            ("./backups", "./backups"),
            ("../backups/", "../backups/"),
            ("backups", "backups"),
            ("file:///my%20backups", "/my backups"),
            ("/100%", "/100%"),
        ] {
            assert_eq!(Storage::parse(url).unwrap().to_string(), place);
        }
        for (url, why) in [
            ("", "it is empty"),
            ("s3:bucket/backups", "two slashes"),
            ("file://backups", "three slashes"),
            ("file:///100%", "digits after %"),
            ("ftp://host/backups", "unsupported URL scheme"),
        ] {
            let error = Storage::parse(url).map(|_| ()).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
    }
}
