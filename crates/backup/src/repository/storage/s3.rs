//! Stores objects in an S3-compatible bucket. `object_store` speaks the protocol: it signs requests,
//! pages through listings and retries.
//!
//! ```text
//! repository/storage/s3/settings.rs     reads variables and profiles, and derives the endpoints
//! repository/storage/s3/credentials.rs  chooses the source of credentials
//! repository/storage/s3/transport.rs    sends the library's requests
//! repository/storage/s3/failure.rs      sorts and explains errors
//! ```

mod credentials;
mod failure;
#[cfg(test)]
mod request_tests;
mod settings;
#[cfg(test)]
pub(in super::super) mod tests;
mod transport;

use super::{Result, StorageError};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use credentials::Credentials;
use failure::{Failure, Refusal};
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::path::Path;
use object_store::{
    ClientOptions, ListResult, ObjectStore as _, ObjectStoreExt as _, PutMode, PutPayload,
};
use settings::{Settings, Variable};
use std::fmt::{Display, Formatter};
use std::sync::Mutex;
use transport::{CONNECTIONS_MAX, Transport};
use ureq::http::{HeaderMap, HeaderValue};

pub(in super::super) struct Bucket {
    /// Each request builds its client from this, which shares connections and credentials.
    client: AmazonS3Builder,
    credentials: Credentials,
    region: String,
    bucket: String,
    /// The prefix of all object names.
    prefix: Path,
}

impl Bucket {
    /// `place` is the URL after `s3://`. Sends nothing yet.
    pub(super) fn new(place: &str, variable: &Variable<'_>) -> std::result::Result<Self, String> {
        let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
        let is_name = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
        if bucket.is_empty() || !bucket.chars().all(is_name) {
            return Err("invalid bucket name: expected s3://bucket/prefix".into());
        }
        let prefix = Path::parse(prefix.trim_matches('/')).map_err(|_| {
            "a prefix cannot contain //, a part . or .., or control characters. Copy backups that \
             have such a prefix to another one"
        })?;
        let settings = Settings::new(variable);
        let (endpoint, region) = (settings.bucket_url(bucket)?, settings.region());
        let credentials = Credentials::choose(&settings)?;
        let client = Transport::to_storage(&endpoint, &settings)?
            .client()
            .with_bucket_name(bucket)
            .with_region(&region)
            // This takes the endpoint as it is, with the bucket in its host or its path.
            .with_virtual_hosted_style_request(true)
            .with_endpoint(endpoint)
            // Not every provider has it.
            .with_disable_bulk_delete(true)
            .with_credentials(credentials.provider());
        Ok(Self { client, credentials, region, bucket: bucket.into(), prefix })
    }

    pub(super) fn folders(&self) -> Result<Vec<String>> {
        let folders = self.listing("")?.common_prefixes;
        Ok(folders.iter().filter_map(Path::filename).map(str::to_owned).collect())
    }

    pub(super) fn list(&self, folder: &str) -> Result<Vec<(String, u64)>> {
        let (objects, folder) = (self.listing(folder)?.objects, self.path(folder));
        // Consoles create an empty object with the name of a folder.
        let objects = objects.iter().filter(|it| it.location != folder);
        Ok(objects.filter_map(|it| Some((it.location.filename()?.to_owned(), it.size))).collect())
    }

    pub(super) fn get(&self, name: &str) -> Result<Option<Vec<u8>>> {
        let path = self.path(name);
        match self.run(HeaderMap::new(), async |store| store.get(&path).await?.bytes().await) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(error) if is_refusal(&error, Refusal::is_missing) => Ok(None),
            Err(error) => Err(self.explain("read", name, &error)),
        }
    }

    pub(super) fn put(&self, name: &str, bytes: &[u8]) -> Result<()> {
        let sent = self.upload(name, bytes, &PutMode::Overwrite);
        sent.map_err(|error| self.explain("written", name, &error))
    }

    pub(super) fn put_if_absent(&self, name: &str, bytes: &[u8]) -> Result<()> {
        match self.upload(name, bytes, &PutMode::Create) {
            Err(error) if is_refusal(&error, Refusal::is_precondition_failed) => Ok(()),
            Err(error) if is_refusal(&error, Refusal::is_unsupported) => self.put(name, bytes),
            sent => sent.map_err(|error| self.explain("written", name, &error)),
        }
    }

    pub(super) fn delete(&self, names: &[String]) -> Result<()> {
        let waiting = Mutex::new(names.iter());
        let next = || waiting.lock().ok()?.next();
        let work = || {
            while let Some(name) = next() {
                let path = self.path(name);
                match self.run(HeaderMap::new(), async |store| store.delete(&path).await) {
                    Err(error) if is_refusal(&error, Refusal::is_missing) => {}
                    sent => sent.map_err(|error| self.explain("deleted", name, &error))?,
                }
            }
            Ok(())
        };
        std::thread::scope(|scope| {
            let workers = names.len().min(CONNECTIONS_MAX);
            let workers: Vec<_> = (0..workers).map(|_| scope.spawn(work)).collect();
            workers.into_iter().try_for_each(|worker| worker.join().expect("it does not panic"))
        })
    }

    fn listing(&self, folder: &str) -> Result<ListResult> {
        let path = self.path(folder);
        self.run(HeaderMap::new(), async |store| store.list_with_delimiter(Some(&path)).await)
            .map_err(|error| self.explain("listed", folder, &error))
    }

    fn upload(&self, name: &str, bytes: &[u8], mode: &PutMode) -> object_store::Result<()> {
        // Object Lock requires a checksum, and this is the one that all providers know.
        let md5 = HeaderValue::try_from(BASE64_STANDARD.encode(md5::compute(bytes).0));
        let mut headers = HeaderMap::new();
        headers.insert("content-md5", md5.expect("Base64 is ASCII"));
        let (path, payload) = (self.path(name), PutPayload::from(bytes.to_vec()));
        self.run(headers, async |store| {
            store.put_opts(&path, payload.clone(), mode.clone().into()).await.map(drop)
        })
    }

    /// Makes a request with signed `headers`, and once more if other credentials may help.
    fn run<T>(
        &self,
        headers: HeaderMap,
        request: impl AsyncFn(&AmazonS3) -> object_store::Result<T>,
    ) -> object_store::Result<T> {
        let options = ClientOptions::new().with_default_headers(headers);
        let store = self.client.clone().with_client_options(options).build()?;
        // The transport blocks, so a shared runtime would stall the timers of other threads.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        let runtime = runtime.expect("a runtime without I/O takes nothing from the system");
        let send = move || runtime.block_on(request(&store));
        let result = send();
        let is_rejected = |error| is_refusal(error, Refusal::rejects_credentials);
        if result.as_ref().is_err_and(is_rejected) && self.credentials.forget() {
            return send();
        }
        result
    }

    fn explain(
        &self,
        doing: &'static str,
        name: &str,
        error: &object_store::Error,
    ) -> StorageError {
        let why = match Failure::behind(error) {
            Some(Failure::Refused(refusal))
                if refusal.is_expired() && self.credentials.is_fixed() =>
            {
                return StorageError::Expired(self.to_string());
            }
            Some(Failure::Refused(refusal)) => refusal.explain(&self.bucket, &self.region),
            Some(failure) => failure.to_string(),
            None => error.to_string(),
        };
        StorageError::Request { url: format!("{self}/{name}"), doing, why }
    }

    fn path(&self, name: &str) -> Path {
        self.prefix.parts().chain(Path::from(name).parts()).collect()
    }
}

fn is_refusal(error: &object_store::Error, is_kind: fn(&Refusal) -> bool) -> bool {
    matches!(Failure::behind(error), Some(Failure::Refused(refusal)) if is_kind(refusal))
}

impl Display for Bucket {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        f.write_str(format!("s3://{}/{}", self.bucket, self.prefix).trim_end_matches('/'))
    }
}
