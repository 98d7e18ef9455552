//! Reads or stores many objects with all their values in one request, for lossless copies.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use stator_core::object::BucketName;

use crate::error::ClientError;
use crate::human;
use crate::object::{Context, ObjectName, whole_seconds};
use crate::outcome::Effect;
use crate::path::encode;
use crate::problem::Problem;
use crate::stored_object::{Expiry, StoredGet, StoredObject, StoredValue, Version, Yield};
use crate::strong::Conditions;
use crate::transport::{Call, Client};

/// One write of [`Client::store_batch`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct StoredPut {
    /// The bucket.
    pub bucket: Bytes,
    /// The key.
    pub key: Bytes,
    /// The value, with its metadata and expiry.
    pub value: StoredValue,
    /// Covers the versions to replace.
    pub context: Option<Context>,
    /// Only for a strong key.
    pub conditions: Conditions,
    /// How it gives way to other writes.
    pub yielding: Option<Yield>,
}

#[derive(Default, Serialize)]
struct Operation<'a> {
    op: &'static str,
    bucket: String,
    key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    r: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    meta: Option<&'a BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    context: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    if_version: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fence: Option<u64>,
    #[serde(rename = "yield", skip_serializing_if = "Option::is_none")]
    yield_seconds: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    exclusive: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    region_confirms: Option<String>,
}

/// The result of one operation.
#[derive(Deserialize)]
struct Line<'a> {
    status: u16,
    context: Option<Context>,
    etag: Option<String>,
    object: Option<Version>,
    #[serde(default)]
    siblings: Vec<Version>,
    #[serde(borrow)]
    problem: Option<&'a RawValue>,
}

impl StoredPut {
    /// A put without a context or conditions.
    pub fn new(name: ObjectName<'_>, value: StoredValue) -> Self {
        Self {
            bucket: Bytes::copy_from_slice(name.bucket),
            key: Bytes::copy_from_slice(name.key),
            value,
            context: None,
            conditions: Conditions::default(),
            yielding: None,
        }
    }
}

impl Line<'_> {
    fn error(&self, effect: Effect) -> ClientError {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::BAD_GATEWAY);
        let body = self.problem.map_or("", RawValue::get).as_bytes();
        Box::new(Problem::from_response(status, &HeaderMap::new(), body, effect)).into()
    }
}

impl Client {
    /// Reads up to 1,000 objects, and returns a result for each. One that is too large for a batch needs
    /// [`Self::get_stored`].
    pub async fn get_stored_batch(
        &self,
        gets: &[StoredGet],
    ) -> Result<Vec<Result<StoredObject, ClientError>>, ClientError> {
        let operations = gets.iter().map(|StoredGet { bucket, key, r }| Operation {
            op: "get",
            bucket: encode(bucket),
            key: encode(key),
            r: *r,
            ..Operation::default()
        });
        let parse = |line: Line<'_>| {
            if !matches!(line.status, 200 | 300 | 404) {
                return Err(line.error(Effect::Read));
            }
            let versions = line.object.into_iter().chain(line.siblings);
            let values = versions.filter_map(|version| self.stored_value(version).transpose());
            let values = values.collect::<Result<_, _>>()?;
            Ok(StoredObject { context: line.context, etag: line.etag, values })
        };
        self.send_batch(operations, Effect::Read, parse).await
    }

    /// Stores up to 1,000 values, and returns a context that covers each. One malformed put makes the node refuse all.
    pub async fn store_batch(
        &self,
        puts: &[StoredPut],
    ) -> Result<Vec<Result<Option<Context>, ClientError>>, ClientError> {
        let parse = |line: Line<'_>| match line.status {
            200..300 => Ok(line.context.filter(|context| !context.0.is_empty())),
            _ => Err(line.error(Effect::Write)),
        };
        self.send_batch(puts.iter().map(|put| self.put_operation(put)), Effect::Write, parse).await
    }

    fn put_operation<'a>(&self, put: &'a StoredPut) -> Operation<'a> {
        let StoredValue { value, content_type, meta, expiry, .. } = &put.value;
        let mut operation = Operation {
            op: "put",
            bucket: encode(&put.bucket),
            key: encode(&put.key),
            value: Some(STANDARD.encode(value)),
            content_type: content_type.as_deref(),
            meta: (!meta.is_empty()).then_some(meta),
            context: put.context.as_ref().map(|context| context.0.as_str()),
            if_version: put.conditions.version,
            fence: put.conditions.fence,
            yield_seconds: put.yielding.map(|yielding| whole_seconds(yielding.period)),
            exclusive: put.yielding.is_some_and(|yielding| yielding.is_exclusive),
            ..Operation::default()
        };
        match *expiry {
            Expiry::OfBucket => {}
            Expiry::Never => operation.expires = Some("never".to_owned()),
            Expiry::After(ttl) => operation.ttl = Some(whole_seconds(ttl)),
            Expiry::At(at) => operation.expires = Some(human::rfc3339(at)),
        }
        if !BucketName::is_strong_name(&put.bucket) {
            let regions = self.endpoint().region_confirms();
            operation.region_confirms = regions.map(|regions| regions.to_string());
        }
        operation
    }

    async fn send_batch<T>(
        &self,
        operations: impl ExactSizeIterator<Item = Operation<'_>>,
        effect: Effect,
        parse: impl Fn(Line<'_>) -> T,
    ) -> Result<Vec<T>, ClientError> {
        let count = operations.len();
        let mut body = Vec::new();
        for operation in operations {
            serde_json::to_writer(&mut body, &operation).expect("strings and numbers serialize");
            body.push(b'\n');
        }
        let mut call =
            Call { effect, ..Call::write(Method::POST, "/v1/batch".to_owned(), body.into()) };
        call.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-ndjson"));
        let response = self.fetch_ok(call).await?;
        let lines = serde_json::Deserializer::from_slice(response.body()).into_iter();
        match lines.map(|line| line.map(&parse)).collect::<Result<Vec<T>, _>>() {
            Ok(results) if results.len() == count => Ok(results),
            Ok(_) => Err(self.protocol_error("it lacks a result for each operation", effect)),
            Err(error) => Err(self.protocol_error(&error.to_string(), effect)),
        }
    }
}
