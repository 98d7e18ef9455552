//! Converts between keys and files, with helpers for both import and export.
//!
//! A key is a file's path relative to the directory, byte for byte. A key that is absolute or contains `..`
//! or NUL has no valid path inside the directory.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use stator_client::{
    Client, ClientError, Fetched, KeyEntry, KeyStream, ObjectName, RequestOptions,
};

/// How long to keep retrying a rate-limited request.
const RATE_LIMIT_TIMEOUT: Duration = Duration::from_mins(1);

/// The content type that servers report for a value without one.
pub(crate) const DEFAULT_CONTENT_TYPE: &str = "application/octet-stream";

/// The maximum number of attempts for a refused request.
const MAX_ATTEMPTS: u32 = 6;
/// The delay before the first retry. It doubles each time.
const INITIAL_BACKOFF: Duration = Duration::from_millis(100);

/// Converts a key to a relative path, or explains why that is impossible.
pub(crate) fn key_to_path(key: &[u8]) -> Result<PathBuf, &'static str> {
    if key.contains(&0) {
        return Err("it has a NUL byte, which is not allowed in file names");
    }
    if key.starts_with(b"/") {
        return Err("it is an absolute path, which leads out of the folder");
    }
    for component in key.split(|&byte| byte == b'/') {
        match component {
            b"" => return Err("it has an empty component, which is not allowed"),
            b"." => return Err("it has the component \".\", which is not allowed"),
            b".." => return Err("it has the component \"..\", which may lead out of the folder"),
            _ if component.len() > 255 => return Err("a component is longer than 255 bytes"),
            _ => {}
        }
    }
    Ok(PathBuf::from(OsStr::from_bytes(key)))
}

/// Returns the key for a file under `dir`.
pub(crate) fn path_to_key(dir: &Path, file: &Path) -> Option<Vec<u8>> {
    let relative = file.strip_prefix(dir).ok()?;
    Some(relative.as_os_str().as_bytes().to_vec())
}

/// The digest of a file's content, as stored in manifests.
pub(crate) fn digest(content: &[u8]) -> String {
    blake3::hash(content).to_hex().to_string()
}

/// Guesses a file's content type from its name.
pub(crate) fn content_type(file: &Path, content: &[u8]) -> Option<String> {
    let mime = mime_guess::from_path(file).first()?;
    // Without a declared charset, browsers fall back to a locale-dependent one.
    let is_text = mime.type_() == mime_guess::mime::TEXT;
    if is_text && std::str::from_utf8(content).is_ok() {
        return Some(format!("{mime}; charset=utf-8"));
    }
    Some(mime.to_string())
}

/// Reads an object's metadata. If the `HEAD` request is refused, repeats it as a `GET` to obtain the error
/// details.
pub(crate) async fn head(client: &Client, name: ObjectName<'_>) -> Result<Fetched, ClientError> {
    let options = RequestOptions::default();
    match client.head(name, &options).await {
        Err(ClientError::Problem(problem)) if problem.detail.is_empty() => {
            client.get(name, &options).await
        }
        result => result,
    }
}

/// The retry state of one request.
struct Backoff {
    remaining: u32,
    delay: Duration,
}

impl Backoff {
    const INITIAL: Self = Self { remaining: MAX_ATTEMPTS, delay: INITIAL_BACKOFF };

    /// Consumes an attempt and returns whether to retry. An indeterminate request is never retried.
    fn should_retry(&mut self, error: &ClientError) -> bool {
        self.remaining -= 1;
        self.remaining > 0 && error.is_retryable()
    }

    async fn wait(&mut self) {
        tokio::time::sleep(self.delay).await;
        self.delay *= 2;
    }
}

/// Retries a request after transient refusals, but never after an indeterminate outcome.
pub async fn retry<T, Attempt>(mut attempt: impl FnMut() -> Attempt) -> Result<T, ClientError>
where
    Attempt: Future<Output = Result<T, ClientError>>,
{
    let (mut backoff, started_at) = (Backoff::INITIAL, Instant::now());
    loop {
        match attempt().await {
            Err(ClientError::Problem(problem))
                if problem.slug == "too-fast" && started_at.elapsed() < RATE_LIMIT_TIMEOUT =>
            {
                tokio::time::sleep(problem.retry_after.unwrap_or(INITIAL_BACKOFF)).await;
            }
            Err(error) if backoff.should_retry(&error) => backoff.wait().await,
            result => return result,
        }
    }
}

/// Returns the next key of a listing, retrying transient errors with backoff.
pub(crate) async fn next_key(keys: &mut KeyStream) -> Result<Option<KeyEntry>, ClientError> {
    let mut backoff = Backoff::INITIAL;
    loop {
        match keys.next().await {
            Err(error) if backoff.should_retry(&error) => backoff.wait().await,
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests;
