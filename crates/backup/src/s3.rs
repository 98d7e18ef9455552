//! A backup target in an S3-compatible store.
//!
//! ```text
//! environment, profile   variables, and the files in ~/.aws
//! config, source         the store's address and options, and where credentials come from
//! credentials            fetches and renews them
//! client, transport      the HTTP client, with redirects and the store's own errors
//! error, retry           error classification and the retry policy
//! ```

mod client;
mod config;
mod credentials;
mod environment;
mod error;
mod profile;
mod retry;
mod source;
mod transport;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use object_store::aws::AmazonS3;
use object_store::path::Path as Key;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, RetryConfig};
use stator_tool::failure::Failure;

use self::client::{Connector, Signer};
use self::config::{Config, Location};
use self::credentials::Credentials;
use self::environment::Environment;
use self::error::RequestError;
use self::retry::Retries;
use crate::store::{CreateOutcome, Entry, Store};

pub(crate) struct S3 {
    client: AmazonS3,
    location: Location,
    /// Whether requests may go through a proxy. Only used for the advice in error messages.
    has_proxy: bool,
    retries: Retries,
}

impl S3 {
    /// Creates the client without sending a request. All other settings come from the standard AWS variables
    /// and files.
    pub(crate) fn open(
        location: Location,
        ca_file: Option<&Path>,
        notify: Box<dyn Fn(&str) + Send + Sync>,
    ) -> Result<Self, Failure> {
        let config = Config::new(&Environment::from_process()?, &location, ca_file)?;
        let credentials =
            Credentials::new(config.source, &config.region, &config.options, &config.cas)?;
        let credentials = Arc::new(credentials);
        let signer = Signer { credentials: Arc::clone(&credentials), region: config.region };
        // Without explicit credentials, `object_store` would query the instance metadata service.
        let builder = config.builder.with_credentials(credentials);
        let builder = builder.with_client_options(config.options);
        let builder = builder.with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() });
        let connector = Connector { cas: config.cas, signer: Some(signer) };
        let client = builder.with_http_connector(connector).build();
        let client = client.map_err(|error| config::invalid_option(&error))?;
        let retries = Retries::new(config.timeout, notify);
        Ok(Self { client, location, has_proxy: config.has_proxy, retries })
    }

    fn key(&self, name: &str) -> Key {
        self.location.prefix.parts().chain(name.split('/').map(Into::into)).collect()
    }

    fn failure(&self, verb: &str, name: &str, error: &RequestError) -> Failure {
        let failure = Failure::new(format!("can't {verb} {name} in {}: {error}", self.location));
        match error.advice(self.has_proxy) {
            Some(advice) => failure.with_advice(advice),
            None => failure,
        }
    }

    async fn get(&self, key: &Key, timeout: Duration) -> Result<Bytes, RequestError> {
        let response = with_timeout(timeout, self.client.get(key)).await??;
        Ok(collect(response.into_stream(), timeout).await?.concat().into())
    }

    async fn put(&self, name: &str, bytes: Bytes, mode: PutMode) -> Result<(), RequestError> {
        let key = self.key(name);
        let attempt = |timeout| {
            let put = self.client.put_opts(&key, bytes.clone().into(), mode.clone().into());
            async move { Ok(with_timeout(timeout, put).await?.map(drop)?) }
        };
        self.retries.run(bytes.len(), attempt).await
    }
}

#[async_trait]
impl Store for S3 {
    async fn read(&self, name: &str) -> Result<Option<Bytes>, Failure> {
        let key = self.key(name);
        match self.retries.run(0, |timeout| self.get(&key, timeout)).await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.is_missing_key() => Ok(None),
            Err(error) => Err(self.failure("read", name, &error)),
        }
    }

    async fn write(&self, name: &str, bytes: Bytes) -> Result<(), Failure> {
        let result = self.put(name, bytes, PutMode::Overwrite).await;
        result.map_err(|error| self.failure("write", name, &error))
    }

    async fn create(&self, name: &str, bytes: Bytes) -> Result<CreateOutcome, Failure> {
        match self.put(name, bytes, PutMode::Create).await {
            Ok(()) => Ok(CreateOutcome::Written),
            Err(error) if error.is_precondition_failure() => Ok(CreateOutcome::Exists),
            Err(error) if error.is_unsupported() => Ok(CreateOutcome::Unsupported),
            Err(error) => Err(self.failure("write", name, &error)),
        }
    }

    async fn list(&self, dir: &str) -> Result<Vec<Entry>, Failure> {
        let prefix = self.key(dir);
        let attempt = |timeout| collect(self.client.list(Some(&prefix)), timeout);
        let result = self.retries.run(0, attempt).await;
        let to_entry = |object: object_store::ObjectMeta| {
            let name = object.location.filename().filter(|name| {
                object.location.as_ref().strip_suffix(name) == Some(&format!("{prefix}/"))
            })?;
            let age = SystemTime::from(object.last_modified).elapsed().unwrap_or_default();
            Some(Entry { name: name.to_owned(), bytes: object.size, age })
        };
        let objects = result.map_err(|error| self.failure("list", dir, &error))?;
        Ok(objects.into_iter().filter_map(to_entry).collect())
    }

    async fn delete(&self, name: &str) -> Result<(), Failure> {
        let key = &self.key(name);
        let delete =
            |timeout| async move { Ok(with_timeout(timeout, self.client.delete(key)).await??) };
        let Err(error) = self.retries.run(0, delete).await else { return Ok(()) };
        // Check whether the file is already gone, since stores report that differently. Garage 2.2, for
        // example, returns a non-standard error.
        let head =
            |timeout| async move { Ok(with_timeout(timeout, self.client.head(key)).await??) };
        match self.retries.run(0, head).await {
            Err(error) if error.is_missing_key() => Ok(()),
            _ => Err(self.failure("delete", name, &error)),
        }
    }

    fn canonical_name(&self) -> String {
        self.location.to_string()
    }
}

async fn with_timeout<T>(
    timeout: Duration,
    future: impl Future<Output = T>,
) -> Result<T, RequestError> {
    tokio::time::timeout(timeout, future).await.map_err(|_| RequestError::Timeout(timeout))
}

/// Collects a response stream. The timeout applies per item, so that a slow link doesn't cause an error.
async fn collect<T>(
    mut stream: impl Stream<Item = object_store::Result<T>> + Unpin,
    timeout: Duration,
) -> Result<Vec<T>, RequestError> {
    let mut items = Vec::new();
    while let Some(item) = with_timeout(timeout, stream.next()).await? {
        items.push(item?);
    }
    Ok(items)
}
