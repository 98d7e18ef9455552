//! Lists a bucket's keys page by page. Each page is streamed as NDJSON.
//!
//! A listing is in token order or key order. It can resume after any key's cursor, so even a long listing
//! needs no long-lived request.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use stator_core::time::Deadline;

use crate::error::ClientError;
use crate::lines::{Lines, MAX_OBJECT_LINE_BYTES, key_bytes, trailing_problem};
use crate::object::{Context, ObjectName};
use crate::outcome::Effect;
use crate::path::{Query, listing_path};
use crate::route::{Route, is_node_failure};
use crate::stored_object::{ObjectFields, StoredObject, Version};
use crate::transport::{Call, Client};
use http::Method;

/// Keys per page.
const PAGE_SIZE: u32 = 1000;
/// The maximum length of a line without values. Keys are at most 64 KiB, so a longer line is invalid.
const MAX_KEY_LINE_BYTES: usize = 512 * 1024;

/// Which keys to list.
#[derive(Clone, Debug, Default)]
pub struct KeysQuery {
    /// The maximum number of keys to list, or `None` for no limit.
    pub limit: Option<u64>,
    /// The cursor after which to resume.
    pub after: Option<String>,
    /// A comma-separated list of the states to include: `live`, `tombstone` or `conflict`. If `None`, the
    /// server's default applies.
    pub include: Option<String>,
}

/// One key of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyEntry {
    /// The key.
    pub key: Bytes,
    /// `live`, `tombstone` or `conflict`.
    pub state: String,
    /// Resumes the listing after this key.
    pub cursor: String,
}

/// A key of a listing. It is a flat struct, since serde buffers and copies a line to tell variants or flattened fields apart.
#[derive(Deserialize)]
struct KeyLine {
    key: String,
    state: String,
    cursor: String,
    #[serde(default)]
    values: Vec<Version>,
    context: Option<Context>,
    etag: Option<String>,
    paged: Option<String>,
}

#[derive(Deserialize)]
struct ProgressLine {
    deleted: u64,
    #[serde(default)]
    spared: u64,
    done: bool,
}

#[derive(Deserialize)]
struct ProblemLine {
    status: Option<u16>,
    detail: String,
}

/// The result of a deletion by prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PrefixDeletion {
    /// The number of deleted keys.
    pub deleted: u64,
    /// The number of keys that were kept, because they were written after the deletion began.
    pub spared: u64,
}

/// A stream of keys.
#[derive(Debug)]
pub struct KeyStream {
    client: Client,
    /// If set, it chooses the node for each request.
    route: Option<Arc<Route>>,
    bucket: Bytes,
    query: KeysQuery,
    /// If set, the listing is in key order.
    prefix: Option<Bytes>,
    start: Option<Bytes>,
    end: Option<Bytes>,
    is_descending: bool,
    with_values: bool,
    page: Option<Page>,
    ready: VecDeque<ListItem>,
    pending_error: Option<ClientError>,
}

/// A stream of keys with their values.
#[derive(Debug)]
#[non_exhaustive]
pub struct ObjectStream(KeyStream);

#[derive(Debug)]
struct ListItem {
    entry: KeyEntry,
    /// `None` for a collection that is too large to be sent inline.
    object: Option<StoredObject>,
}

#[derive(Debug)]
struct Page {
    lines: Lines,
    limit: u64,
    received: u64,
}

impl Client {
    /// Lists a bucket's keys. No request is sent until the first call to [`KeyStream::next`].
    pub fn keys(&self, bucket: &[u8], query: KeysQuery) -> KeyStream {
        KeyStream {
            client: self.clone(),
            route: None,
            bucket: Bytes::copy_from_slice(bucket),
            query,
            prefix: None,
            start: None,
            end: None,
            is_descending: false,
            with_values: false,
            page: None,
            ready: VecDeque::new(),
            pending_error: None,
        }
    }

    /// Whether the user may list only some of the keys with `prefix`. Older nodes always report `false`.
    pub async fn is_listing_filtered(
        &self,
        bucket: &[u8],
        prefix: &[u8],
    ) -> Result<bool, ClientError> {
        let is_filtered = async |prefix| {
            let query =
                Query::default().with("limit", Some("1".to_owned())).with_bytes("prefix", prefix);
            let call = Call::get(query.append_to(&listing_path(bucket)))
                .with_timeout(Deadline::MAX_TIMEOUT);
            let response = self.fetch_ok(call).await?;
            Ok::<_, ClientError>(response.headers().contains_key("stator-filtered"))
        };
        // Try the whole bucket first, since a listing by prefix builds an index.
        Ok(is_filtered(None).await? && (prefix.is_empty() || is_filtered(Some(prefix)).await?))
    }

    /// Deletes all keys that start with `prefix`, which must not be empty, and returns how many were deleted.
    /// `progress` receives the running count. After an error, call this again to delete the remaining keys.
    pub async fn delete_prefix(
        &self,
        bucket: &[u8],
        prefix: &[u8],
        progress: impl FnMut(u64),
    ) -> Result<u64, ClientError> {
        Ok(self.delete_prefix_detailed(bucket, prefix, progress).await?.deleted)
    }

    /// Like [`Self::delete_prefix`], but also reports the spared keys.
    pub async fn delete_prefix_detailed(
        &self,
        bucket: &[u8],
        prefix: &[u8],
        mut progress: impl FnMut(u64),
    ) -> Result<PrefixDeletion, ClientError> {
        let path =
            Query::default().with_bytes("prefix", Some(prefix)).append_to(&listing_path(bucket));
        let mut lines = Lines::open(
            self.clone(),
            Call::write(Method::DELETE, path, Bytes::new()),
            MAX_KEY_LINE_BYTES,
        )
        .await?;
        while lines.receive_while_alive().await? {
            while let Some(line) = lines.take() {
                let ProgressLine { deleted, spared, done } = self.line(&line, Effect::Write)?;
                if done {
                    return Ok(PrefixDeletion { deleted, spared });
                }
                progress(deleted);
            }
        }
        Err(self.protocol_error("the deletion has no last line", Effect::Write))
    }

    fn line<T: DeserializeOwned>(&self, line: &[u8], effect: Effect) -> Result<T, ClientError> {
        let error = match serde_json::from_slice(line) {
            Ok(parsed) => return Ok(parsed),
            Err(error) => error,
        };
        let operation = if effect == Effect::Read { "listing" } else { "deletion" };
        let Ok(ProblemLine { status, detail }) = serde_json::from_slice(line) else {
            let detail = format!("a line of the {operation} is invalid: {error}");
            return Err(self.protocol_error(&detail, effect));
        };
        let mut problem = trailing_problem(status, line, effect);
        problem.detail = format!("the {operation} was cut short: {detail}");
        Err(Box::new(problem).into())
    }

    fn parse_list_item(&self, line: &[u8]) -> Result<ListItem, ClientError> {
        let KeyLine { key, state, cursor, values, context, etag, paged } =
            self.line(line, Effect::Read)?;
        let fields = ObjectFields { values, context, etag, paged };
        let object = fields.paged().is_none().then(|| self.stored_object(fields)).transpose()?;
        Ok(ListItem { entry: KeyEntry { key: key_bytes(&key), state, cursor }, object })
    }
}

impl ObjectStream {
    /// Like [`KeyStream::next`], but also returns the key's values.
    pub async fn next(&mut self) -> Result<Option<(KeyEntry, StoredObject)>, ClientError> {
        let Some(ListItem { entry, object }) = self.0.peek().await? else { return Ok(None) };
        let (entry, object) = (entry.clone(), object.take());
        // The key stays queued until its values are read, so that a retry doesn't skip it.
        let name = ObjectName { bucket: &self.0.bucket, key: &entry.key };
        let object = match object {
            Some(object) => object,
            None => self.0.execute(|node| async move { node.get_stored(name).await }).await?,
        };
        self.0.advance();
        Ok(Some((entry, object)))
    }
}

impl KeyStream {
    pub(crate) fn with_route(self, route: &Arc<Route>) -> Self {
        Self { route: Some(Arc::clone(route)), ..self }
    }

    /// Lists only the keys with this prefix, in key order. An empty prefix lists all keys in that order.
    #[must_use]
    pub fn with_prefix(self, prefix: impl Into<Bytes>) -> Self {
        Self { prefix: Some(prefix.into()), ..self }
    }

    /// Lists only the keys from `start` on, in key order.
    #[must_use]
    pub fn with_start(self, start: impl Into<Bytes>) -> Self {
        Self { start: Some(start.into()), ..self }
    }

    /// Lists only the keys below `end`, in key order.
    #[must_use]
    pub fn with_end(self, end: impl Into<Bytes>) -> Self {
        Self { end: Some(end.into()), ..self }
    }

    /// Lists the highest key first. The start remains the lower bound.
    #[must_use]
    pub fn descending(self) -> Self {
        Self { is_descending: true, ..self }
    }

    /// Lists the values too.
    pub fn with_values(self) -> ObjectStream {
        ObjectStream(Self { with_values: true, ..self })
    }

    /// Returns the next key, or `None` at the end. After an error, the next call resumes after the last key.
    pub async fn next(&mut self) -> Result<Option<KeyEntry>, ClientError> {
        self.peek().await?;
        Ok(self.advance())
    }

    /// Consumes the key that [`Self::peek`] returned.
    fn advance(&mut self) -> Option<KeyEntry> {
        let ListItem { entry, .. } = self.ready.pop_front()?;
        self.query.after = Some(entry.cursor.clone());
        if let Some(limit) = &mut self.query.limit {
            *limit -= 1;
        }
        Some(entry)
    }

    async fn peek(&mut self) -> Result<Option<&mut ListItem>, ClientError> {
        loop {
            if !self.ready.is_empty() {
                return Ok(self.ready.front_mut());
            }
            if let Some(error) = self.pending_error.take() {
                return Err(error);
            }
            if self.query.limit == Some(0) {
                return Ok(None);
            }
            let Some(page) = &mut self.page else {
                self.open().await?;
                continue;
            };
            let (is_full, node) = (page.received >= page.limit, page.lines.client.clone());
            let result = self.read().await;
            if matches!(result, Ok(true)) {
                continue;
            }
            self.page = None;
            if let Err(error) = result {
                if let Some(route) = self.route.as_ref().filter(|_| is_node_failure(&error)) {
                    route.demote(&node);
                }
                // Defer the error until the keys already received have been returned.
                self.pending_error = Some(error);
                continue;
            }
            if !is_full {
                return Ok(None);
            }
        }
    }

    async fn open(&mut self) -> Result<(), ClientError> {
        let page_size =
            self.query.limit.map_or(u64::from(PAGE_SIZE), |limit| limit.min(PAGE_SIZE.into()));
        let path = Query::default()
            .with("limit", Some(page_size.to_string()))
            .with("after", self.query.after.clone())
            .with("include", self.query.include.clone())
            .with_bytes("prefix", self.prefix.as_deref())
            .with_bytes("start", self.start.as_deref())
            .with_bytes("end", self.end.as_deref())
            .with("order", self.is_descending.then(|| "desc".to_owned()))
            .with("values", self.with_values.then(|| "true".to_owned()))
            .append_to(&listing_path(&self.bucket));
        let max_line_bytes =
            if self.with_values { MAX_OBJECT_LINE_BYTES } else { MAX_KEY_LINE_BYTES };
        let lines =
            self.execute(|node| Lines::open(node, Call::get(path.clone()), max_line_bytes)).await?;
        self.page = Some(Page { lines, limit: page_size, received: 0 });
        Ok(())
    }

    async fn execute<T, F>(&self, request: impl Fn(Client) -> F) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        match &self.route {
            Some(route) => route.execute(request).await,
            None => request(self.client.clone()).await,
        }
    }

    /// Reads one chunk of the page. Returns `false` at its end.
    async fn read(&mut self) -> Result<bool, ClientError> {
        let Some(page) = &mut self.page else { return Ok(false) };
        let has_more = page.lines.receive_while_alive().await?;
        while let Some(line) = page.lines.take() {
            self.ready.push_back(self.client.parse_list_item(&line)?);
            page.received += 1;
        }
        Ok(has_more)
    }
}

#[cfg(test)]
mod tests;
