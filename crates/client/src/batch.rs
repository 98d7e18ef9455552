//! Many gets or writes in few HTTP requests. A batch isn't atomic: each operation has its own result.

use std::collections::{BTreeMap, HashSet};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::error::ClientError;
use crate::native::convert;
use crate::object::{
    Change, Context, Fetched, NewObject, ObjectName, ReplicaCounts, RequestOptions,
    SiblingDocument, Siblings, Written, dedup_siblings, put_headers,
};
use crate::outcome::Effect;
use crate::path::encode;
use crate::problem::Problem;
use crate::ring::RingClient;
use crate::route::{DEFAULT_TIMEOUT, is_node_failure, send_once};
use crate::transport::{Call, Client};

/// The limits of one request. A larger operation is sent alone.
const MAX_OPERATIONS: usize = 500;
const MAX_BYTES: usize = 1 << 20;

struct Operation<'a> {
    /// Its position among the caller's operations.
    index: usize,
    name: ObjectName<'a>,
    json: String,
}

#[derive(Deserialize)]
struct BatchResponse {
    results: Vec<Item>,
}

/// The result of one operation.
#[derive(Deserialize)]
struct Item {
    status: u16,
    context: Option<Context>,
    etag: Option<String>,
    object: Option<SiblingDocument>,
    #[serde(default)]
    siblings: Vec<SiblingDocument>,
    #[serde(default)]
    replicas: Counts,
    #[serde(default)]
    versions: Counts,
    #[serde(default)]
    problem: Value,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Counts {
    acked: u32,
    primaries: u32,
    fallbacks: u32,
    durable: u32,
    deletions: u32,
}

/// Converts a successful operation's result.
type Parse<T> = fn(&Client, Item) -> Result<T, ClientError>;

impl RingClient {
    /// Reads any number of objects in batches, and returns their results in the same order.
    pub async fn get_many(
        &self,
        names: &[ObjectName<'_>],
        options: &RequestOptions,
    ) -> Vec<Result<Fetched, ClientError>> {
        let encode = |index: usize| Ok((names[index], json!({ "op": "get" })));
        self.run_batch(names.len(), encode, Effect::Read, options, parse_fetched).await
    }

    /// Like [`Self::write`] for any number of objects, in batches. Returns the results in the same order.
    /// Writes to one object keep their order. A write with an unknown outcome is never repeated.
    pub async fn write_many(
        &self,
        writes: &[(ObjectName<'_>, Change, Option<&Context>)],
        options: &RequestOptions,
    ) -> Vec<Result<Written, ClientError>> {
        let region_confirms = self.http().endpoint().region_confirms();
        let encode = |index: usize| {
            let (name, change, context) = &writes[index];
            let mut operation = match change {
                Change::Put(object) => put_operation(object)?,
                Change::Delete => json!({ "op": "delete" }),
            };
            if let Some(context) = context {
                convert::decode_context(context)?;
                operation["context"] = context.0.as_str().into();
            }
            if let Some(regions) = region_confirms.filter(|_| !name.bucket.starts_with(b"strong."))
            {
                operation["region_confirms"] = regions.to_string().into();
            }
            Ok((*name, operation))
        };
        self.run_batch(writes.len(), encode, Effect::Write, options, parse_written).await
    }

    /// Encodes and sends one request's worth of operations at a time.
    async fn run_batch<'a, T>(
        &self,
        count: usize,
        encode_operation: impl Fn(usize) -> Result<(ObjectName<'a>, Value), ClientError>,
        effect: Effect,
        options: &RequestOptions,
        parse: Parse<T>,
    ) -> Vec<Result<T, ClientError>> {
        let mut results: Vec<_> = (0..count).map(|_| Err(ClientError::NotSent)).collect();
        let (mut chunk, mut bytes) = (Vec::new(), 0);
        // A node would refuse the whole batch for one malformed operation.
        let check_name = |operation: (_, _)| convert::key(operation.0).map(|_| operation);
        for index in 0..count {
            let (name, mut json) = match encode_operation(index).and_then(check_name) {
                Ok(operation) => operation,
                Err(error) => {
                    results[index] = Err(error);
                    continue;
                }
            };
            json["bucket"] = encode(name.bucket).into();
            json["key"] = encode(name.key).into();
            let json = json.to_string();
            if chunk.len() == MAX_OPERATIONS || bytes + json.len() > MAX_BYTES {
                let full = std::mem::take(&mut chunk);
                // During an outage, each further request would take another timeout.
                if !self.run_chunk(full, effect, options, parse, &mut results).await {
                    return results;
                }
                bytes = 0;
            }
            bytes += json.len();
            chunk.push(Operation { index, name, json });
        }
        self.run_chunk(chunk, effect, options, parse, &mut results).await;
        results
    }

    /// Sends operations, and again those that were refused. Returns whether all got a definitive result.
    async fn run_chunk<T>(
        &self,
        mut pending: Vec<Operation<'_>>,
        effect: Effect,
        options: &RequestOptions,
        parse: Parse<T>,
        results: &mut [Result<T, ClientError>],
    ) -> bool {
        if pending.is_empty() {
            return true;
        }
        let indexes: Vec<usize> = pending.iter().map(|operation| operation.index).collect();
        let mut attempts = self.route().attempts(DEFAULT_TIMEOUT);
        loop {
            let node = &attempts.node;
            match send_chunk(node, &pending, effect, options).await {
                Ok(items) => {
                    for (operation, item) in pending.iter().zip(items) {
                        results[operation.index] =
                            check_status(item, effect).and_then(|item| parse(node, item));
                    }
                }
                Err(error) => {
                    for operation in &pending {
                        results[operation.index] = Err(error.clone());
                    }
                }
            }
            let error = |index: usize| results[index].as_ref().err();
            let mut errors = pending.iter().filter_map(|operation| error(operation.index));
            attempts.record(errors.find(|error| is_node_failure(error)));
            pending = repeatable(pending, effect, results);
            let error = pending.first().and_then(|operation| error(operation.index)).cloned();
            let Some(error) = error else { break };
            if !attempts.fail_over(&error).await {
                break;
            }
        }
        !indexes.iter().any(|&index| results[index].as_ref().is_err_and(is_node_failure))
    }
}

/// The operations to send again: those that were refused, unless a later write to the object isn't repeated.
fn repeatable<'a, T>(
    mut operations: Vec<Operation<'a>>,
    effect: Effect,
    results: &[Result<T, ClientError>],
) -> Vec<Operation<'a>> {
    let mut overtaken = HashSet::new();
    operations.reverse();
    operations.retain(|Operation { index, name, .. }| {
        let is_refused = results[*index]
            .as_ref()
            .is_err_and(|error| error.is_retryable() || matches!(error, ClientError::Tls { .. }));
        if !is_refused && effect == Effect::Write {
            overtaken.insert((name.bucket, name.key));
        }
        is_refused && !overtaken.contains(&(name.bucket, name.key))
    });
    operations.reverse();
    operations
}

fn put_operation(object: &NewObject) -> Result<Value, ClientError> {
    put_headers(object)?;
    convert::content(object)?;
    let meta: BTreeMap<_, _> = object.meta.iter().map(|(name, value)| (name, value)).collect();
    if meta.len() < object.meta.len() {
        let detail = "a metadata name occurs twice: join its values".to_owned();
        return Err(ClientError::Invalid(detail));
    }
    Ok(json!({
        "op": "put",
        "value": STANDARD.encode(&object.value),
        "content_type": object.content_type,
        "meta": meta,
        "ttl": convert::ttl(object)?.map(|ttl| ttl.as_secs()),
    }))
}

/// Returns one item for each operation. The timeout applies to each part of the response, not to the whole.
async fn send_chunk(
    node: &Client,
    operations: &[Operation<'_>],
    effect: Effect,
    options: &RequestOptions,
) -> Result<Vec<Item>, ClientError> {
    let body: Vec<&str> = operations.iter().map(|operation| operation.json.as_str()).collect();
    let body = format!("[{}]", body.join(","));
    let call = Call::write(Method::POST, options.query().append_to("/v1/batch"), body.into());
    let mut call = Call { effect, ..call }.with_timeout(options.server_timeout());
    call.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    let response = send_once(node, call).await?;
    match serde_json::from_slice(response.body()) {
        Ok(BatchResponse { results }) if results.len() == operations.len() => Ok(results),
        // A proxy may end a truncated response properly.
        Err(error) if error.is_eof() => Err(node.connection_error(&error, effect)),
        _ => Err(node.protocol_error("it lacks a result for each operation", effect)),
    }
}

fn check_status(item: Item, effect: Effect) -> Result<Item, ClientError> {
    if matches!((item.status, effect), (200..300, _) | (300 | 404, Effect::Read)) {
        return Ok(item);
    }
    let status = StatusCode::from_u16(item.status).unwrap_or(StatusCode::BAD_GATEWAY);
    let body = item.problem.to_string();
    Err(Box::new(Problem::from_response(status, &HeaderMap::new(), body.as_bytes(), effect)).into())
}

fn parse_fetched(node: &Client, item: Item) -> Result<Fetched, ClientError> {
    let Item { status, context, etag, object, siblings, versions, .. } = item;
    if status == 404 {
        return Ok(Fetched::NotFound { context });
    }
    let siblings = object.into_iter().chain(siblings).map(|sibling| node.parse_sibling(sibling));
    let siblings = siblings.collect::<Result<_, _>>()?;
    let mut fetched = dedup_siblings(Siblings { context, siblings }, etag);
    if let Fetched::Object(object) = &mut fetched {
        object.head.deletions = object.head.deletions.max(versions.deletions);
    }
    Ok(fetched)
}

#[expect(clippy::unnecessary_wraps, reason = "it is a `Parse`")]
fn parse_written(_: &Client, item: Item) -> Result<Written, ClientError> {
    let Counts { acked, primaries, fallbacks, durable, .. } = item.replicas;
    let context = item.context.filter(|context| !context.0.is_empty());
    Ok(Written { context, replicas: ReplicaCounts { acked, primaries, fallbacks, durable } })
}

#[cfg(test)]
mod tests;
