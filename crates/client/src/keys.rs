//! Lists a bucket's keys: NDJSON, read line by line as it arrives, page after page.
//!
//! A listing is a scan in token order. It can resume after the cursor of any key, so a long listing
//! keeps nothing open for long.

use std::collections::VecDeque;

use bytes::Bytes;
use serde::Deserialize;

use crate::error::ClientError;
use crate::lines::{Lines, key_bytes, last_problem};
use crate::outcome::Effect;
use crate::path::{Query, listing_path};
use crate::transport::Client;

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
    Key { key: String, state: String, cursor: String },
    Problem { status: Option<u16>, detail: String },
}

/// A stream of keys.
#[derive(Debug)]
pub struct KeyStream {
    client: Client,
    bucket: Bytes,
    query: KeysQuery,
    page: Option<Page>,
    ready: VecDeque<KeyEntry>,
    failed: Option<ClientError>,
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
            page: None,
            ready: VecDeque::new(),
            failed: None,
        }
    }

    fn key_entry(&self, line: &[u8]) -> Result<KeyEntry, ClientError> {
        let read: Line = serde_json::from_slice(line).map_err(|error| {
            let detail = format!("a line of the listing is invalid: {error}");
            self.not_understood(&detail, Effect::Read)
        })?;
        match read {
            Line::Key { key, state, cursor } => {
                Ok(KeyEntry { key: key_bytes(&key), state, cursor })
            }
            Line::Problem { status, detail } => {
                let mut problem = last_problem(status, line);
                problem.detail = format!("the listing was cut short: {detail}");
                Err(Box::new(problem).into())
            }
        }
    }
}

impl KeyStream {
    /// The next key; none at the end. After an error the next call goes on behind the last key.
    pub async fn next(&mut self) -> Result<Option<KeyEntry>, ClientError> {
        loop {
            if let Some(entry) = self.ready.pop_front() {
                self.query.after = Some(entry.cursor.clone());
                if let Some(limit) = &mut self.query.limit {
                    *limit -= 1;
                }
                return Ok(Some(entry));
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
            .after(&listing_path(&self.bucket));
        let lines = Lines::open(self.client.clone(), path, LINE_MAX).await?;
        self.page = Some(Page { lines, asked, seen: 0 });
        Ok(())
    }

    /// Reads one piece of the page; false at its end.
    async fn read(&mut self) -> Result<bool, ClientError> {
        let Some(page) = &mut self.page else { return Ok(false) };
        let has_more = page.lines.receive().await?;
        while let Some(line) = page.lines.take() {
            self.ready.push_back(self.client.key_entry(&line)?);
            page.seen += 1;
        }
        Ok(has_more)
    }
}

#[cfg(test)]
mod tests;
