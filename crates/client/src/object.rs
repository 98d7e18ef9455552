//! Single-object get, put and delete (section 4.1 of the paper), with typed responses.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_TYPE, ETAG, LAST_MODIFIED};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};
use serde::{Deserialize, Serialize};
use stator_core::quorum::{QuorumMode, QuorumOptions};

use crate::error::ClientError;
use crate::outcome::Effect;
use crate::path::{Query, direct_path};
use crate::transport::{Call, Client, SERVER_TIMEOUT, problem};

const CONTEXT: HeaderName = HeaderName::from_static("stator-context");
const REPLICAS: HeaderName = HeaderName::from_static("stator-replicas");
const VERSIONS: HeaderName = HeaderName::from_static("stator-versions");
pub(crate) const TTL: HeaderName = HeaderName::from_static("stator-ttl");
const META_PREFIX: &str = "stator-meta-";
/// The maximum number of metadata entries. Any more would exceed a node's 16 KiB limit and could make
/// `HeaderMap` panic.
const MAX_META_ENTRIES: usize = 16_384;

/// An object's bucket and key. Both are arbitrary bytes, subject to the server's length limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObjectName<'a> {
    /// The bucket.
    pub bucket: &'a [u8],
    /// The key.
    pub key: &'a [u8],
}

/// An opaque record of the versions that a client has seen. Pass it to the next put.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Context(pub String);

/// Per-request options.
#[derive(Clone, Debug, Default)]
pub struct RequestOptions {
    /// Quorums that override the bucket's.
    pub quorum: QuorumOptions,
    /// The server-side timeout, at most 10 s. If `None`, the server's default of 2 s applies.
    pub timeout: Option<Duration>,
}

/// The result of a get.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fetched {
    /// One value.
    Object(Object),
    /// Several values, which only the application can merge.
    Siblings(Siblings),
    /// The object has no value. It has a context if it was ever written.
    NotFound {
        /// Covers the deletion. Pass it to the next put.
        context: Option<Context>,
    },
}

/// One value and its metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    /// The bytes.
    pub value: Bytes,
    /// The value's metadata.
    pub head: Head,
}

/// An object's metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Head {
    /// The context to pass to the next put.
    pub context: Option<Context>,
    /// The content type set by the writer.
    pub content_type: Option<String>,
    /// The digest of the object's state.
    pub etag: Option<String>,
    /// The time of the write, as formatted by the server.
    pub written_at: Option<String>,
    /// `Stator-Meta-*` headers: lower-case names without the prefix.
    pub meta: Vec<(String, String)>,
    /// The number of deletions that are concurrent with the value. The context covers them.
    pub deletions: u32,
}

/// An object's version counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Versions {
    /// Distinct values.
    pub values: u32,
    /// Deletions, and values that have expired.
    pub deletions: u32,
}

/// A put or a delete.
#[derive(Clone, Debug)]
pub enum Change {
    /// Stores an object.
    Put(NewObject),
    /// Deletes the object.
    Delete,
}

/// Concurrent versions of one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Siblings {
    /// Covers all siblings, so a put with it replaces them with one version.
    pub context: Option<Context>,
    /// The versions.
    pub siblings: Vec<Sibling>,
}

/// One of several concurrent versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sibling {
    /// The bytes; empty for a deletion.
    pub value: Bytes,
    /// The content type set by the writer.
    pub content_type: Option<String>,
    /// The entity tag of this version.
    pub etag: Option<String>,
    /// The time of the write, as formatted by the server.
    pub written_at: Option<String>,
    /// Whether it is a deletion that was concurrent with a write.
    pub deleted: bool,
    /// `Stator-Meta-*` headers: names without the prefix.
    pub meta: BTreeMap<String, String>,
}

/// An object to store.
#[derive(Clone, Debug, Default)]
pub struct NewObject {
    /// The bytes.
    pub value: Bytes,
    /// The content type. The server defaults to `application/octet-stream`.
    pub content_type: Option<String>,
    /// Stored as `Stator-Meta-*` headers; names without the prefix.
    pub meta: Vec<(String, String)>,
    /// The time to live: at least a second, and rounded up to whole seconds.
    pub ttl: Option<Duration>,
}

/// The result of a put or a delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// The context that covers the new version, or `None` if there was nothing to delete.
    pub context: Option<Context>,
    /// The replicas that acknowledged the write.
    pub replicas: ReplicaCounts,
}

/// The replicas that acknowledged a write, from the `Stator-Replicas` header.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ReplicaCounts {
    /// All acknowledgements.
    pub acked: u32,
    /// Acknowledgements from primaries.
    pub primaries: u32,
    /// Acknowledgements from fallbacks.
    pub fallbacks: u32,
    /// Replicas that have the write on disk.
    pub durable: u32,
}

#[derive(Deserialize)]
struct SiblingsDocument {
    context: Option<Context>,
    siblings: Vec<SiblingDocument>,
}

#[derive(Deserialize)]
pub(crate) struct SiblingDocument {
    #[serde(default)]
    value: Option<String>,
    #[serde(default)]
    content_type: Option<String>,
    #[serde(default)]
    etag: Option<String>,
    #[serde(default)]
    written_at: Option<serde_json::Value>,
    #[serde(default)]
    deleted: bool,
    #[serde(default)]
    meta: BTreeMap<String, String>,
}

impl Client {
    /// Reads an object: one value, several, or none.
    pub async fn get(
        &self,
        name: ObjectName<'_>,
        options: &RequestOptions,
    ) -> Result<Fetched, ClientError> {
        self.parse_fetched(self.send_get(name, options).await?)
    }

    pub(crate) async fn send_get(
        &self,
        name: ObjectName<'_>,
        options: &RequestOptions,
    ) -> Result<Response<Bytes>, ClientError> {
        let mut call = Call::get(path(name, options)).with_timeout(options.server_timeout());
        call.headers.insert(ACCEPT, HeaderValue::from_static("application/json, */*;q=0.9"));
        self.send_checked(call).await
    }

    pub(crate) fn parse_fetched(&self, response: Response<Bytes>) -> Result<Fetched, ClientError> {
        match response.status() {
            StatusCode::OK => Ok(Fetched::Object(Object {
                head: parse_head(response.headers()),
                value: response.into_body(),
            })),
            StatusCode::MULTIPLE_CHOICES => {
                let etag = header_text(response.headers(), &ETAG);
                Ok(dedup_siblings(self.parse_siblings(&response)?, etag))
            }
            StatusCode::NOT_FOUND => {
                Ok(Fetched::NotFound { context: parse_context(response.headers()) })
            }
            _ => Err(problem(&response, Effect::Read)),
        }
    }

    /// Reads an object's metadata; the values are left empty.
    pub async fn head(
        &self,
        name: ObjectName<'_>,
        options: &RequestOptions,
    ) -> Result<Fetched, ClientError> {
        let call = Call { method: Method::HEAD, ..Call::get(path(name, options)) };
        let response = self.send_checked(call.with_timeout(options.server_timeout())).await?;
        let context = parse_context(response.headers());
        match response.status() {
            StatusCode::OK => Ok(Fetched::Object(Object {
                head: parse_head(response.headers()),
                value: Bytes::new(),
            })),
            StatusCode::MULTIPLE_CHOICES => {
                Ok(Fetched::Siblings(Siblings { context, siblings: Vec::new() }))
            }
            StatusCode::NOT_FOUND => Ok(Fetched::NotFound { context }),
            _ => Err(problem(&response, Effect::Read)),
        }
    }

    /// Stores an object, replacing the versions covered by `context`. Without a context, nothing is replaced
    /// and the value may become a sibling.
    pub async fn put(
        &self,
        name: ObjectName<'_>,
        object: NewObject,
        context: Option<&Context>,
        options: &RequestOptions,
    ) -> Result<Written, ClientError> {
        Ok(self.write(name, Change::Put(object), context, options).await?.0)
    }

    /// Deletes the versions covered by `context`. Without a context, the coordinator reads the object and
    /// deletes the versions it finds.
    pub async fn delete(
        &self,
        name: ObjectName<'_>,
        context: Option<&Context>,
        options: &RequestOptions,
    ) -> Result<Written, ClientError> {
        Ok(self.write(name, Change::Delete, context, options).await?.0)
    }

    /// Stores or deletes an object. Also returns the version counts if the write leaves siblings that
    /// `context` didn't cover.
    pub async fn write(
        &self,
        name: ObjectName<'_>,
        change: Change,
        context: Option<&Context>,
        options: &RequestOptions,
    ) -> Result<(Written, Option<Versions>), ClientError> {
        let Change::Put(object) = change else {
            let call = Call::write(Method::DELETE, path(name, options), Bytes::new());
            return self.send_write(call.with_timeout(options.server_timeout()), context).await;
        };
        self.put_with_headers(name, object, HeaderMap::new(), context, options).await
    }

    /// Stores an object, sending `extra_headers` with the request.
    pub(crate) async fn put_with_headers(
        &self,
        name: ObjectName<'_>,
        object: NewObject,
        extra_headers: HeaderMap,
        context: Option<&Context>,
        options: &RequestOptions,
    ) -> Result<(Written, Option<Versions>), ClientError> {
        let mut headers = put_headers(&object)?;
        headers.extend(extra_headers);
        let mut call = Call::write(Method::PUT, path(name, options), object.value)
            .with_timeout(options.server_timeout());
        call.headers = headers;
        self.send_write(call, context).await
    }

    async fn send_write(
        &self,
        mut call: Call,
        context: Option<&Context>,
    ) -> Result<(Written, Option<Versions>), ClientError> {
        if let Some(context) = context {
            call.headers.insert(CONTEXT, header_value("the context", &context.0)?);
        }
        let response = self.send_checked(call).await?;
        if !response.status().is_success() {
            return Err(problem(&response, Effect::Write));
        }
        let replicas = response.headers().get(REPLICAS).and_then(|value| value.to_str().ok());
        let written = Written {
            context: parse_context(response.headers()),
            replicas: replicas.map(ReplicaCounts::parse).unwrap_or_default(),
        };
        Ok((written, parse_versions(response.headers())))
    }

    /// Sends an object request, buffers the response, and checks that it came from a node.
    async fn send_checked(&self, call: Call) -> Result<Response<Bytes>, ClientError> {
        let effect = call.effect;
        let response = self.fetch(call).await?;
        self.check_node(response.status(), response.headers(), effect)?;
        Ok(response)
    }

    fn parse_siblings(&self, response: &Response<Bytes>) -> Result<Siblings, ClientError> {
        let document: SiblingsDocument = serde_json::from_slice(response.body())
            .map_err(|error| self.protocol_error(&format!("siblings: {error}"), Effect::Read))?;
        let siblings = document.siblings.into_iter().map(|sibling| self.parse_sibling(sibling));
        let siblings = siblings.collect::<Result<_, _>>()?;
        let context = document.context.or_else(|| parse_context(response.headers()));
        Ok(Siblings { context, siblings })
    }

    pub(crate) fn parse_sibling(&self, sibling: SiblingDocument) -> Result<Sibling, ClientError> {
        let value = STANDARD.decode(sibling.value.unwrap_or_default()).map_err(|error| {
            self.protocol_error(&format!("a sibling's value: {error}"), Effect::Read)
        })?;
        Ok(Sibling {
            value: value.into(),
            content_type: sibling.content_type,
            etag: sibling.etag,
            written_at: sibling.written_at.map(|at| match at {
                serde_json::Value::String(text) => text,
                other => other.to_string(),
            }),
            deleted: sibling.deleted,
            meta: sibling.meta,
        })
    }
}

/// Parses named counts such as `acked=3; primaries=3`, skipping non-numeric entries.
fn parse_counts(text: &str) -> impl Iterator<Item = (&str, u32)> {
    text.split(';').filter_map(|entry| {
        let (name, number) = entry.split_once('=')?;
        Some((name.trim(), number.trim().parse().ok()?))
    })
}

fn parse_versions(headers: &HeaderMap) -> Option<Versions> {
    let mut versions = Versions::default();
    for (name, number) in parse_counts(headers.get(VERSIONS)?.to_str().ok()?) {
        match name {
            "values" => versions.values = number,
            "deletions" => versions.deletions = number,
            _ => {}
        }
    }
    Some(versions)
}

/// Collapses equal values, and treats a single value with concurrent deletions as a plain object. Needed
/// because 0.1.0 nodes return every version.
pub(crate) fn dedup_siblings(raw: Siblings, etag: Option<String>) -> Fetched {
    let Siblings { context, siblings } = raw;
    let mut visible: Vec<Sibling> = Vec::with_capacity(siblings.len());
    for sibling in siblings {
        let is_same = |other: &Sibling| {
            !other.deleted
                && (&other.value, &other.content_type, &other.meta)
                    == (&sibling.value, &sibling.content_type, &sibling.meta)
        };
        if sibling.deleted || !visible.iter().any(is_same) {
            visible.push(sibling);
        }
    }
    let mut values = visible.iter().enumerate().filter(|(_, sibling)| !sibling.deleted);
    let (Some((index, _)), None) = (values.next(), values.next()) else {
        return Fetched::Siblings(Siblings { context, siblings: visible });
    };
    let deletions = visible.len() as u32 - 1;
    let Sibling { value, content_type, written_at, meta, .. } = visible.swap_remove(index);
    let meta = meta.into_iter().collect();
    let head = Head { context, content_type, etag, written_at, meta, deletions };
    Fetched::Object(Object { value, head })
}

impl ReplicaCounts {
    /// Parses `acked=3; primaries=3; fallbacks=0; durable=3`; unknown names are skipped.
    fn parse(text: &str) -> Self {
        let mut counts = Self::default();
        for (name, number) in parse_counts(text) {
            match name {
                "acked" => counts.acked = number,
                "primaries" => counts.primaries = number,
                "fallbacks" => counts.fallbacks = number,
                "durable" => counts.durable = number,
                _ => {}
            }
        }
        counts
    }
}

fn path(name: ObjectName<'_>, options: &RequestOptions) -> String {
    options.query().append_to(&direct_path(name.bucket, name.key))
}

impl RequestOptions {
    pub(crate) fn query(&self) -> Query {
        let quorum = &self.quorum;
        let level =
            |level: Option<stator_core::quorum::Level>| level.map(|level| level.to_string());
        let mode = quorum.mode.map(|mode| match mode {
            QuorumMode::Sloppy => "sloppy".to_owned(),
            QuorumMode::Strict => "strict".to_owned(),
        });
        Query::default()
            .with("r", level(quorum.r))
            .with("pr", level(quorum.pr))
            .with("w", level(quorum.w))
            .with("pw", level(quorum.pw))
            .with("dw", level(quorum.dw))
            .with("node_confirms", level(quorum.node_confirms))
            .with("quorum", mode)
            .with("timeout", self.timeout.map(|timeout| timeout.as_millis().to_string()))
    }

    pub(crate) fn server_timeout(&self) -> Duration {
        self.timeout.unwrap_or(SERVER_TIMEOUT)
    }
}

/// Nodes count whole seconds. Rounding up never lets a value or a lease end early. Less than a second becomes
/// 0, which they refuse.
pub(crate) fn whole_seconds(ttl: Duration) -> u64 {
    match ttl.as_secs() {
        0 => 0,
        seconds => seconds.saturating_add((ttl.subsec_nanos() > 0).into()),
    }
}

/// Builds the content type, TTL and metadata headers for a put.
pub(crate) fn put_headers(object: &NewObject) -> Result<HeaderMap, ClientError> {
    let mut headers = HeaderMap::new();
    if let Some(content_type) = &object.content_type {
        headers.insert(CONTENT_TYPE, header_value("the content type", content_type)?);
    }
    if let Some(ttl) = object.ttl {
        headers.insert(TTL, HeaderValue::from(whole_seconds(ttl)));
    }
    if object.meta.len() > MAX_META_ENTRIES {
        let count = object.meta.len();
        return Err(ClientError::Invalid(format!(
            "{count} metadata entries are more than a node accepts"
        )));
    }
    for (name, value) in &object.meta {
        let header = HeaderName::try_from(format!("{META_PREFIX}{name}"))
            .map_err(|_| ClientError::Invalid(format!("{name:?} is not a metadata name")))?;
        headers.append(header, header_value("a metadata value", value)?);
    }
    Ok(headers)
}

pub(crate) fn header_value(label: &str, text: &str) -> Result<HeaderValue, ClientError> {
    HeaderValue::try_from(text)
        .map_err(|_| ClientError::Invalid(format!("{label} {text:?} is not allowed in a header")))
}

pub(crate) fn header_text(headers: &HeaderMap, name: &HeaderName) -> Option<String> {
    Some(String::from_utf8_lossy(headers.get(name)?.as_bytes()).into_owned())
}

pub(crate) fn parse_context(headers: &HeaderMap) -> Option<Context> {
    header_text(headers, &CONTEXT).map(Context)
}

fn parse_head(headers: &HeaderMap) -> Head {
    let meta = headers.iter().filter_map(|(name, value)| {
        let name = name.as_str().strip_prefix(META_PREFIX)?;
        Some((name.to_owned(), String::from_utf8_lossy(value.as_bytes()).into_owned()))
    });
    Head {
        context: parse_context(headers),
        content_type: header_text(headers, &CONTENT_TYPE),
        etag: header_text(headers, &ETAG),
        written_at: header_text(headers, &LAST_MODIFIED),
        meta: meta.collect(),
        deletions: parse_versions(headers).unwrap_or_default().deletions,
    }
}

#[cfg(test)]
mod tests;
