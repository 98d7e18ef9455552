//! Converts between keys and files, with helpers for both import and export.
//!
//! A key is a file's path relative to the folder, byte by byte. Not every key can be a path: if it is
//! absolute, climbs with `..` or has a NUL, it would be somewhere else or nowhere.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use stator_client::{
    Client, ClientError, Fetched, KeyEntry, KeyStream, ObjectName, RequestOptions,
};

/// How long a request waits for its turn under a rate limit.
const RATE_LIMITED: Duration = Duration::from_mins(1);

/// The content type that servers report for a value without one.
pub(crate) const UNTYPED: &str = "application/octet-stream";

/// How often a refused request is tried in total.
const ATTEMPTS: u32 = 6;
/// The first wait between tries; each further one is twice as long.
const FIRST_WAIT: Duration = Duration::from_millis(100);

/// The path below the folder for a key, or why there is none.
pub(crate) fn path_of(key: &[u8]) -> Result<PathBuf, &'static str> {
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

/// The key for a file below the folder.
pub(crate) fn key_of(folder: &Path, file: &Path) -> Option<Vec<u8>> {
    let relative = file.strip_prefix(folder).ok()?;
    Some(relative.as_os_str().as_bytes().to_vec())
}

/// The digest of a file's content, as manifests have it.
pub(crate) fn digest(content: &[u8]) -> String {
    blake3::hash(content).to_hex().to_string()
}

/// The content type for a file, derived from its name, if the name has a known one.
pub(crate) fn content_type(file: &Path, content: &[u8]) -> Option<String> {
    let named = mime_guess::from_path(file).first()?;
    // Browsers decode text without a declared encoding with a default for their country.
    let is_text = named.type_() == mime_guess::mime::TEXT;
    if is_text && std::str::from_utf8(content).is_ok() {
        return Some(format!("{named}; charset=utf-8"));
    }
    Some(named.to_string())
}

/// Reads an object's metadata. The answer to a HEAD can't give the reason for a refusal, so the object
/// itself is asked for then.
pub(crate) async fn head(client: &Client, name: ObjectName<'_>) -> Result<Fetched, ClientError> {
    let options = RequestOptions::default();
    match client.head(name, &options).await {
        Err(ClientError::Problem(problem)) if problem.detail.is_empty() => {
            client.get(name, &options).await
        }
        found => found,
    }
}

/// The tries that a request has left.
struct Tries {
    left: u32,
    wait: Duration,
}

impl Tries {
    const ALL: Self = Self { left: ATTEMPTS, wait: FIRST_WAIT };

    /// Whether to try again after this error: never if the outcome is unknown.
    fn go_on(&mut self, error: &ClientError) -> bool {
        self.left -= 1;
        self.left > 0 && error.is_retryable()
    }

    async fn pause(&mut self) {
        tokio::time::sleep(self.wait).await;
        self.wait *= 2;
    }
}

/// Retries requests that were refused for the moment, but never those with an unknown outcome.
pub async fn retried<T, Attempt>(mut attempt: impl FnMut() -> Attempt) -> Result<T, ClientError>
where
    Attempt: Future<Output = Result<T, ClientError>>,
{
    let (mut tries, began) = (Tries::ALL, Instant::now());
    loop {
        match attempt().await {
            Err(ClientError::Problem(problem))
                if problem.slug == "too-fast" && began.elapsed() < RATE_LIMITED =>
            {
                tokio::time::sleep(problem.retry_after.unwrap_or(FIRST_WAIT)).await;
            }
            Err(error) if tries.go_on(&error) => tries.pause().await,
            result => return result,
        }
    }
}

/// The next key of a listing, which goes on after an error in the same way.
pub(crate) async fn next_key(keys: &mut KeyStream) -> Result<Option<KeyEntry>, ClientError> {
    let mut tries = Tries::ALL;
    loop {
        match keys.next().await {
            Err(error) if tries.go_on(&error) => tries.pause().await,
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests;
