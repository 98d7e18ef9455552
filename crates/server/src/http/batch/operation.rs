//! Parses and executes one batch operation. Its JSON fields correspond to the headers of a standalone
//! request, and are validated by the same code.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue};
use serde::Deserialize;
use serde::de::{Deserializer, Error, Visitor};
use serde_json::value::RawValue;
use stator_core::object::ObjectKey;
use stator_core::object::context::SealedContext;
use stator_core::strong::Condition;
use stator_db::{Db, Mutation, MutationOutcome, Preconditions, Put, Yield};

use super::outcome::Outcome;
use crate::http::api_state::ApiState;
use crate::http::kv::{headers, put};
use crate::http::path;
use crate::http::problem::{Intent, Problem, kind};
use crate::http::query::{DbOptions, QueryParams};

/// Metadata is limited to 16 KiB, and each entry takes at least one byte.
const MAX_META_ENTRIES: usize = 16 * 1024;

/// What an operation does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
enum Verb {
    Get,
    Put,
    Delete,
}

/// An operation of a batch.
#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = BatchOperation))]
#[serde(deny_unknown_fields)]
pub(in crate::http) struct Written<'a> {
    op: Verb,
    /// Percent-encoded as in a URL; `default` if missing.
    #[serde(borrow, default = "default_bucket")]
    bucket: Cow<'a, str>,
    /// Percent-encoded as in a URL, or as it is in a listing.
    #[serde(borrow)]
    key: Cow<'a, str>,
    /// The value of a put, as text.
    text: Option<String>,
    /// The value of a put, as JSON. It is stored exactly as it is written here.
    #[serde(borrow, default, deserialize_with = "raw")]
    #[cfg_attr(feature = "schema", schema(value_type = Option<serde_json::Value>))]
    json: Option<&'a RawValue>,
    /// The value of a put, as any bytes in padded standard base64.
    #[cfg_attr(feature = "schema", schema(value_type = Option<String>, content_encoding = "base64"))]
    value: Option<Base64Bytes>,
    /// The `Content-Type` of a put. If it is missing, text and JSON have their own types.
    content_type: Option<String>,
    /// The `Stator-Meta-*` headers of a put, by name without that prefix.
    meta: Option<BTreeMap<String, String>>,
    /// The time to live of a put's value: seconds, or a time such as `1h`.
    ttl: Option<Amount>,
    /// When a put's value expires: a time in RFC 3339, or `never`.
    expires: Option<String>,
    /// As `Stator-Yield`: a put loses to the writes of this many seconds, unless its context covers them.
    #[serde(rename = "yield")]
    yield_seconds: Option<u32>,
    /// As `Stator-Exclusive`: with `yield`, a put fails beside a version that its context doesn't cover.
    exclusive: Option<bool>,
    /// For the put of a strong key: the version that it must have, or 0 if it must have no value.
    if_version: Option<u64>,
    /// For the put of a strong key, its `Stator-Fence`.
    fence: Option<u64>,
    /// The context of a put or a delete, from an earlier answer.
    context: Option<String>,
    r: Option<Amount>,
    pr: Option<Amount>,
    w: Option<Amount>,
    pw: Option<Amount>,
    dw: Option<Amount>,
    node_confirms: Option<Amount>,
    region_confirms: Option<Amount>,
    /// `sloppy` or `strict`.
    quorum: Option<String>,
    /// The time limit: milliseconds, or a time such as `2s`; at most 10 s.
    timeout: Option<Amount>,
}

fn default_bucket() -> Cow<'static, str> {
    "default".into()
}

/// Accepts JSON of any kind, even `null`.
fn raw<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<&'de RawValue>, D::Error> {
    <&RawValue>::deserialize(deserializer).map(Some)
}

/// A quorum level or a time: a number or a string.
#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Amount))]
#[serde(untagged)]
enum Amount {
    #[cfg_attr(feature = "schema", schema(value_type = u64))]
    Number(serde_json::Number),
    Word(String),
}

impl Amount {
    fn text(self) -> String {
        match self {
            Self::Number(number) => number.to_string(),
            Self::Word(word) => word,
        }
    }
}

/// Bytes decoded from base64 during deserialisation, to avoid allocating a copy of the encoded text.
#[derive(Debug)]
struct Base64Bytes(Bytes);

impl<'de> Deserialize<'de> for Base64Bytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Base64;
        impl Visitor<'_> for Base64 {
            type Value = Base64Bytes;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("bytes in padded standard base64")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Base64Bytes, E> {
                let decoded = STANDARD.decode(text);
                decoded.map(|bytes| Base64Bytes(bytes.into())).map_err(|error| {
                    E::custom(format_args!(
                        "value is not padded standard base64 ({error}); for text, use the member \
                         text instead"
                    ))
                })
            }
        }
        deserializer.deserialize_str(Base64)
    }
}

/// An operation to execute, or the error to return instead.
#[derive(Debug)]
pub(super) struct ParsedOperation {
    intent: Intent,
    request: Result<ObjectRequest, Problem>,
}

/// The request to the node.
#[derive(Debug)]
struct ObjectRequest {
    key: ObjectKey,
    action: Action,
    options: DbOptions,
}

#[derive(Debug)]
enum Action {
    Get { confirms_reads: bool },
    Put(Box<Put>),
    ConditionalPut(Box<Put>, PutConditions),
    Delete(Option<SealedContext>),
}

/// What a put demands of its object, beyond its context.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct PutConditions {
    version: Option<u64>,
    fence: Option<u64>,
    yield_seconds: Option<u32>,
    is_exclusive: bool,
}

impl PutConditions {
    async fn write(self, db: &Db<'_>, put: Put) -> Result<Outcome, Problem> {
        let Put { key, context, value, expiry, .. } = put;
        let condition = self.version.map_or(Condition::None, Condition::version);
        let guard = Preconditions { context, condition, fence: self.fence, ..Default::default() };
        let mutation = Mutation::Put(value, expiry);
        let yielding = self.yield_seconds.map(|seconds| Yield {
            period: Duration::from_secs(seconds.into()),
            is_exclusive: self.is_exclusive,
        });
        match put::write(db, key, mutation, guard, yielding).await? {
            MutationOutcome::Object(reply) => Ok(Outcome::Written(reply)),
            MutationOutcome::Strong(reply) => Ok(Outcome::from_strong(reply)),
            MutationOutcome::Typed(_) => unreachable!("a put is no update"),
        }
    }
}

impl ParsedOperation {
    /// Parses an operation, taking missing options from the batch's `params`. A malformed operation returns
    /// an error. An oversized or unsatisfiable operation parses successfully, and reports the error in its
    /// outcome.
    pub(super) fn parse(
        api: &ApiState,
        params: &QueryParams,
        line: &str,
        confirms_reads: bool,
    ) -> Result<Self, Problem> {
        let raw_operation: Written<'_> = serde_json::from_str(line).map_err(|error| {
            Problem::new(kind::BATCH_MALFORMED, format!("the operation is invalid: {error}"))
        })?;
        let intent = if raw_operation.op == Verb::Get { Intent::Read } else { Intent::Write };
        let request = match raw_operation.into_request(api, params, confirms_reads) {
            Err(problem) if problem.status() == 400 => return Err(problem),
            request => request,
        };
        Ok(Self { intent, request })
    }

    /// The operation's key, unless the operation is invalid.
    pub(super) fn key(&self) -> Option<&ObjectKey> {
        self.request.as_ref().ok().map(|request| &request.key)
    }

    pub(super) async fn execute(self, api: &ApiState) -> Outcome {
        let Self { intent, request } = self;
        let ObjectRequest { key, action, options } = match request {
            Ok(request) => request,
            Err(problem) => return Outcome::problem(problem, intent),
        };
        let db = api.db(options);
        let outcome = match action {
            Action::Get { confirms_reads } => {
                let reply = if confirms_reads {
                    Box::pin(db.get_confirmed(&key)).await
                } else {
                    db.get(&key).await
                };
                reply.map(|reply| Outcome::Read { key, reply }).map_err(Problem::from_read)
            }
            Action::Put(put) => {
                db.put(*put).await.map(Outcome::Written).map_err(Problem::from_write)
            }
            Action::ConditionalPut(put, conditions) => Box::pin(conditions.write(&db, *put)).await,
            Action::Delete(context) => {
                db.delete(key, context).await.map(Outcome::Written).map_err(Problem::from_write)
            }
        };
        outcome.unwrap_or_else(|problem| Outcome::problem(problem, intent))
    }
}

impl Written<'_> {
    fn into_request(
        mut self,
        api: &ApiState,
        params: &QueryParams,
        confirms_reads: bool,
    ) -> Result<ObjectRequest, Problem> {
        let value = self.take_value()?;
        let header_map = self.take_headers()?;
        self.reject_unused_fields(&header_map, value.as_ref())?;
        let max_key = api.config.max_key_bytes;
        let key = path::parse_object_key(self.bucket.as_bytes(), self.key.as_bytes(), max_key)?;
        let verb = self.op;
        let conditions = self.conditions();
        if conditions.version.is_some() && header_map.contains_key(headers::CONTEXT) {
            return Err(malformed("a put takes either context or if_version, not both"));
        }
        if conditions.is_exclusive && conditions.yield_seconds.is_none() {
            return Err(malformed("exclusive needs yield"));
        }
        let params = QueryParams::with_defaults(self.into_params(), params);
        let options = params.db_options()?;
        let action = match (verb, value) {
            (Verb::Get, _) => Action::Get { confirms_reads },
            (Verb::Delete, _) => Action::Delete(headers::context(&header_map)?),
            (Verb::Put, None) => {
                return Err(malformed("a put requires text, json or value (any bytes in base64)"));
            }
            (Verb::Put, Some(bytes)) => {
                let (value, expiry) = put::value(&header_map, bytes)?;
                let context = headers::context(&header_map)?;
                let put = Box::new(Put::new(key.clone(), context, value, expiry));
                if conditions == PutConditions::default() {
                    Action::Put(put)
                } else {
                    Action::ConditionalPut(put, conditions)
                }
            }
        };
        Ok(ObjectRequest { key, action, options })
    }

    const fn conditions(&self) -> PutConditions {
        PutConditions {
            version: self.if_version,
            fence: self.fence,
            yield_seconds: self.yield_seconds,
            is_exclusive: matches!(self.exclusive, Some(true)),
        }
    }

    /// Takes the value to store. Text and JSON values also set the content type, unless it was given
    /// explicitly.
    fn take_value(&mut self) -> Result<Option<Bytes>, Problem> {
        let text = self.text.take().map(|text| ("text/plain; charset=utf-8", text.into()));
        let json = self
            .json
            .take()
            .map(|json| ("application/json", Bytes::copy_from_slice(json.get().as_bytes())));
        let bytes = self.value.take().map(|Base64Bytes(bytes)| ("", bytes));
        let mut values = [text, json, bytes].into_iter().flatten();
        let Some((kind, value)) = values.next() else { return Ok(None) };
        if values.next().is_some() {
            return Err(malformed("a put takes only one of text, json and value"));
        }
        if !kind.is_empty() {
            self.content_type.get_or_insert_with(|| kind.to_owned());
        }
        Ok(Some(value))
    }

    /// Converts the metadata and context into the headers that a standalone request would have.
    fn take_headers(&mut self) -> Result<HeaderMap, Problem> {
        let mut header_map = HeaderMap::new();
        if let Some(text) = self.content_type.take() {
            header_map.insert(CONTENT_TYPE, header_value("content_type", &text)?);
        }
        for (name, text) in self.meta.take().unwrap_or_default() {
            // A `HeaderMap` can't hold many more entries, and the metadata is already over its size limit.
            if header_map.len() > MAX_META_ENTRIES {
                break;
            }
            let header = HeaderName::from_bytes(format!("{}{name}", headers::META).as_bytes());
            let header = header.map_err(|_| {
                let detail =
                    format!("meta {name:?} is not a valid name: use letters, digits and dashes");
                Problem::new(kind::METADATA_INVALID, detail)
            })?;
            header_map.append(header, header_value(&name, &text)?);
        }
        if let Some(ttl) = self.ttl.take() {
            header_map.insert(headers::TTL, header_value("ttl", &ttl.text())?);
        }
        if let Some(text) = self.expires.take() {
            header_map.insert(headers::EXPIRES, header_value("expires", &text)?);
        }
        if let Some(text) = self.context.take() {
            header_map.insert(headers::CONTEXT, header_value("context", &text)?);
        }
        Ok(header_map)
    }

    /// Rejects fields that don't apply to the operation, so that clients don't assume they had an effect.
    fn reject_unused_fields(
        &self,
        header_map: &HeaderMap,
        value: Option<&Bytes>,
    ) -> Result<(), Problem> {
        let has_metadata = header_map.keys().any(|name| *name != headers::CONTEXT);
        match self.op {
            Verb::Put => Ok(()),
            _ if value.is_some() || has_metadata => Err(malformed(
                "text, json, value, content_type, meta, ttl and expires are only for a put",
            )),
            _ if self.conditions() != PutConditions::default() => {
                Err(malformed("if_version, fence, yield and exclusive are only for a put"))
            }
            Verb::Get if !header_map.is_empty() => {
                Err(malformed("a get takes no context: it returns one"))
            }
            _ => Ok(()),
        }
    }

    fn into_params(self) -> Vec<(&'static str, String)> {
        let levels = [
            ("r", self.r),
            ("pr", self.pr),
            ("w", self.w),
            ("pw", self.pw),
            ("dw", self.dw),
            ("node_confirms", self.node_confirms),
            ("region_confirms", self.region_confirms),
        ];
        let mut params: Vec<_> = levels
            .into_iter()
            .filter_map(|(name, level)| level.map(|level| (name, level.text())))
            .collect();
        params.extend(self.quorum.map(|mode| ("quorum", mode)));
        params.extend(self.timeout.map(|timeout| ("timeout", timeout.text())));
        params
    }
}

fn header_value(name: &str, text: &str) -> Result<HeaderValue, Problem> {
    HeaderValue::from_str(text).map_err(|_| {
        let detail =
            format!("{name} has characters that are not allowed in a header, such as a line break");
        Problem::new(kind::METADATA_INVALID, detail)
    })
}

fn malformed(detail: &str) -> Problem {
    Problem::new(kind::BATCH_MALFORMED, detail)
}
