//! Lists a bucket's keys: NDJSON, read line by line as it arrives, page after page.
//!
//! A listing is in token order or in key order. It can resume after the cursor of any key, so a long listing
//! keeps nothing open for long.

use std::collections::VecDeque;

use bytes::Bytes;
use serde::Deserialize;

use crate::error::ClientError;
use crate::lines::{Lines, MAX_OBJECT_LINE_BYTES, key_bytes, last_problem};
use crate::object::ObjectName;
use crate::outcome::Effect;
use crate::path::{Query, listing_path};
use crate::transport::{Call, Client};
use crate::whole::{Current, StoredObject};
use http::Method;

/// Keys per page.
const PAGE: u32 = 1000;
/// Longer lines are invalid: a key has at most 64 KiB.
const LINE_MAX: usize = 512 * 1024;

/// Which keys to list.
#[derive(Clone, Debug, Default)]
pub struct KeysQuery {
    /// The maximum number of keys; all keys if absent.
    pub limit: Option<u64>,
    /// The cursor after which to resume.
    pub after: Option<String>,
    /// Which keys to list: `live`, `tombstone`, `conflict`, separated by commas; the server's default
    /// if absent.
    pub include: Option<String>,
}

/// One key of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyEntry {
    /// Its bytes.
    pub key: Bytes,
    /// `live`, `tombstone` or `conflict`.
    pub state: String,
    /// Resumes the listing after this key.
    pub cursor: String,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Line {
    Key {
        key: String,
        state: String,
        cursor: String,
        #[serde(flatten)]
        current: Current,
    },
    Progress {
        deleted: u64,
        done: bool,
    },
    Problem {
        status: Option<u16>,
        detail: String,
    },
}

/// A stream of keys.
#[derive(Debug)]
pub struct KeyStream {
    client: Client,
    bucket: Bytes,
    query: KeysQuery,
    /// Given for key order.
    prefix: Option<Bytes>,
    with_values: bool,
    page: Option<Page>,
    ready: VecDeque<Listed>,
    failed: Option<ClientError>,
}

/// A stream of keys with their values.
#[derive(Debug)]
#[non_exhaustive]
pub struct ObjectStream(KeyStream);

#[derive(Debug)]
struct Listed {
    entry: KeyEntry,
    /// None for a collection that is too large for a line.
    object: Option<StoredObject>,
}

#[derive(Debug)]
struct Page {
    lines: Lines,
    asked: u64,
    seen: u64,
}

impl Client {
    /// Lists a bucket's keys. Nothing is sent before the first [`KeyStream::next`].
    pub fn keys(&self, bucket: &[u8], query: KeysQuery) -> KeyStream {
        KeyStream {
            client: self.clone(),
            bucket: Bytes::copy_from_slice(bucket),
            query,
            prefix: None,
            with_values: false,
            page: None,
            ready: VecDeque::new(),
            failed: None,
        }
    }

    /// Deletes the keys that begin with a prefix, which must not be empty, and returns their number. `progress` gets that
    /// number so far. After an error, call it again: it continues with the keys that are left.
    pub async fn delete_prefix(
        &self,
        bucket: &[u8],
        prefix: &[u8],
        mut progress: impl FnMut(u64),
    ) -> Result<u64, ClientError> {
        let path = Query::default().with_bytes("prefix", Some(prefix)).after(&listing_path(bucket));
        let mut lines =
            Lines::open(self.clone(), Call::write(Method::DELETE, path, Bytes::new()), LINE_MAX)
                .await?;
        while lines.receive().await? {
            while let Some(line) = lines.take() {
                match self.line(&line, Effect::Write)? {
                    Line::Progress { deleted, done: true } => return Ok(deleted),
                    Line::Progress { deleted, .. } => progress(deleted),
                    _ => {}
                }
            }
        }
        Err(self.not_understood("the deletion has no last line", Effect::Write))
    }

    fn line(&self, line: &[u8], effect: Effect) -> Result<Line, ClientError> {
        let what = if effect == Effect::Read { "listing" } else { "deletion" };
        let read: Line = serde_json::from_slice(line).map_err(|error| {
            self.not_understood(&format!("a line of the {what} is invalid: {error}"), effect)
        })?;
        let Line::Problem { status, detail } = read else { return Ok(read) };
        let mut problem = last_problem(status, line, effect);
        problem.detail = format!("the {what} was cut short: {detail}");
        Err(Box::new(problem).into())
    }

    fn listed(&self, line: &[u8]) -> Result<Listed, ClientError> {
        let Line::Key { key, state, cursor, current } = self.line(line, Effect::Read)? else {
            return Err(self
                .not_understood("a line of the listing is invalid: it has no key", Effect::Read));
        };
        let object = current.paged().is_none().then(|| self.stored_object(current)).transpose()?;
        Ok(Listed { entry: KeyEntry { key: key_bytes(&key), state, cursor }, object })
    }
}

impl ObjectStream {
    /// As [`KeyStream::next`], with the key's values.
    pub async fn next(&mut self) -> Result<Option<(KeyEntry, StoredObject)>, ClientError> {
        let Some(Listed { entry, object }) = self.0.peek().await? else { return Ok(None) };
        let (entry, object) = (entry.clone(), object.take());
        // The key stays queued until its values are read, so that a retry doesn't skip it.
        let name = ObjectName { bucket: &self.0.bucket, key: &entry.key };
        let object = match object {
            Some(object) => object,
            None => self.0.client.get_stored(name).await?,
        };
        self.0.advance();
        Ok(Some((entry, object)))
    }
}

impl KeyStream {
    /// Lists only the keys that begin like this, in key order. An empty prefix lists all keys in that order.
    #[must_use]
    pub fn with_prefix(self, prefix: impl Into<Bytes>) -> Self {
        Self { prefix: Some(prefix.into()), ..self }
    }

    /// Lists the values too.
    pub fn with_values(self) -> ObjectStream {
        ObjectStream(Self { with_values: true, ..self })
    }

    /// The next key; none at the end. After an error the next call goes on behind the last key.
    pub async fn next(&mut self) -> Result<Option<KeyEntry>, ClientError> {
        self.peek().await?;
        Ok(self.advance())
    }

    /// Takes the key that [`Self::peek`] has found.
    fn advance(&mut self) -> Option<KeyEntry> {
        let Listed { entry, .. } = self.ready.pop_front()?;
        self.query.after = Some(entry.cursor.clone());
        if let Some(limit) = &mut self.query.limit {
            *limit -= 1;
        }
        Some(entry)
    }

    async fn peek(&mut self) -> Result<Option<&mut Listed>, ClientError> {
        loop {
            if !self.ready.is_empty() {
                return Ok(self.ready.front_mut());
            }
            if let Some(error) = self.failed.take() {
                return Err(error);
            }
            if self.query.limit == Some(0) {
                return Ok(None);
            }
            let Some(page) = &mut self.page else {
                self.open().await?;
                continue;
            };
            let full = page.seen >= page.asked;
            let read = self.read().await;
            if matches!(read, Ok(true)) {
                continue;
            }
            self.page = None;
            if let Err(error) = read {
                // Keys that came before it are returned first.
                self.failed = Some(error);
                continue;
            }
            if !full {
                return Ok(None);
            }
        }
    }

    async fn open(&mut self) -> Result<(), ClientError> {
        let asked = self.query.limit.map_or(u64::from(PAGE), |limit| limit.min(PAGE.into()));
        let path = Query::default()
            .with("limit", Some(asked.to_string()))
            .with("after", self.query.after.clone())
            .with("include", self.query.include.clone())
            .with_bytes("prefix", self.prefix.as_deref())
            .with("values", self.with_values.then(|| "true".to_owned()))
            .after(&listing_path(&self.bucket));
        let longest = if self.with_values { MAX_OBJECT_LINE_BYTES } else { LINE_MAX };
        let lines = Lines::open(self.client.clone(), Call::get(path), longest).await?;
        self.page = Some(Page { lines, asked, seen: 0 });
        Ok(())
    }

    /// Reads one piece of the page; false at its end.
    async fn read(&mut self) -> Result<bool, ClientError> {
        let Some(page) = &mut self.page else { return Ok(false) };
        let has_more = page.lines.receive().await?;
        while let Some(line) = page.lines.take() {
            self.ready.push_back(self.client.listed(&line)?);
            page.seen += 1;
        }
        Ok(has_more)
    }
}

#[cfg(test)]
mod tests;
