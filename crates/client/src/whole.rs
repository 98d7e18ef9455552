//! Objects with everything that is stored of them, for copies that lose nothing: all values, and when each expires.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use serde::Deserialize;
use serde_json::json;
use stator_core::types::{Document, Kind};
use stator_db::json as typed_json;

use crate::error::ClientError;
use crate::human;
use crate::members::{MAX_PAGE, page_query};
use crate::object::{Context, NewObject, ObjectName, RequestOptions, Written, context};
use crate::outcome::Effect;
use crate::path::{direct_path, encode};
use crate::problem::Problem;
use crate::transport::{Call, Client};

const EXPIRES: HeaderName = HeaderName::from_static("stator-expires");

/// An object with all its values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredObject {
    /// Covers all of them; goes with the next put.
    pub context: Option<Context>,
    /// The object's entity tag, which is the version of a strong key.
    pub etag: Option<String>,
    /// Several if only the application can choose between them; none if the object does not exist.
    pub values: Vec<StoredValue>,
}

/// One value with its metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredValue {
    /// The bytes.
    pub value: Bytes,
    /// The type that the writer gave; the server's default if there is none.
    pub content_type: Option<String>,
    /// `Stator-Meta-*` headers: names without the prefix.
    pub meta: BTreeMap<String, String>,
    /// When it was written, in RFC 3339. A put does not store it.
    pub written_at: Option<String>,
    /// When it expires.
    pub expiry: Expiry,
}

/// When a value expires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Expiry {
    /// As the bucket says, when the value is stored.
    #[default]
    OfBucket,
    /// Never, whatever the bucket says.
    Never,
    /// So long after it was stored, in whole seconds.
    After(Duration),
    /// At this time, or at the end of the year 9999 if that is earlier.
    At(SystemTime),
}

/// An outcome of a batch.
#[derive(Deserialize)]
struct Line {
    status: u16,
    context: Option<Context>,
    etag: Option<String>,
    object: Option<Version>,
    #[serde(default)]
    siblings: Vec<Version>,
    #[serde(default)]
    problem: serde_json::Value,
}

#[derive(Deserialize)]
struct Version {
    value: Option<String>,
    content_type: Option<String>,
    written_at: Option<String>,
    expires_at: Option<String>,
    #[serde(default)]
    meta: BTreeMap<String, String>,
}

/// The values of an object in a line of a listing or of the change feed.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Current {
    values: Vec<Version>,
    context: Option<Context>,
    etag: Option<String>,
    /// The type of a collection whose members are left out.
    paged: Option<String>,
}

impl Current {
    pub(crate) fn paged(&self) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| self.paged.as_deref() == Some(kind.name()))
    }
}

impl StoredValue {
    /// The object to send, and the headers that say more.
    pub(crate) fn into_new(self) -> (NewObject, HeaderMap) {
        let Self { value, content_type, meta, expiry, .. } = self;
        let (ttl, expires) = match expiry {
            Expiry::OfBucket => (None, None),
            Expiry::Never => (None, Some("never".to_owned())),
            Expiry::After(ttl) => (Some(ttl), None),
            Expiry::At(at) => (None, Some(human::rfc3339(at))),
        };
        let object = NewObject { value, content_type, meta: meta.into_iter().collect(), ttl };
        let expires = expires.and_then(|text| HeaderValue::try_from(text).ok());
        (object, expires.map(|text| (EXPIRES, text)).into_iter().collect())
    }
}

impl Client {
    /// Reads an object with all its values. Deletions that are concurrent with them are left out.
    pub async fn get_stored(&self, name: ObjectName<'_>) -> Result<StoredObject, ClientError> {
        // Only a batch tells the same of one value as of several.
        let get = json!({ "op": "get", "bucket": encode(name.bucket), "key": encode(name.key) });
        let mut call = Call::get("/v1/batch".to_owned());
        (call.method, call.body) = (Method::POST, get.to_string().into());
        call.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-ndjson"));
        let line: Line = self.document(call).await?;
        let values = line.object.into_iter().chain(line.siblings);
        let values = values.filter_map(|version| self.stored_value(version).transpose());
        let values: Vec<StoredValue> = values.collect::<Result<_, _>>()?;
        let status = StatusCode::from_u16(line.status).unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
        if values.is_empty() && status != StatusCode::NOT_FOUND {
            let text = line.problem.to_string();
            let problem = Problem::read(status, &HeaderMap::new(), text.as_bytes(), Effect::Read);
            // The node has no room for the whole collection.
            if problem.slug == "typed-invalid" {
                return self.get_in_pages(name).await;
            }
            return Err(ClientError::Problem(Box::new(problem)));
        }
        Ok(StoredObject { context: line.context, etag: line.etag, values })
    }

    /// Reads a set or a map of any size.
    async fn get_in_pages(&self, name: ObjectName<'_>) -> Result<StoredObject, ClientError> {
        let path = direct_path(name.bucket, name.key);
        let read = |after| self.accepted(Call::get(page_query(after, MAX_PAGE).after(&path)));
        let first = read(None).await?;
        let mut all = self.member_page(&first)?;
        while all.next.is_some() {
            let page = self.member_page(&read(all.next).await?)?;
            all.members.extend(page.members);
            all.next = page.next;
        }
        Ok(collection(first.headers(), &all.members))
    }

    /// An object from a line. A collection that is paged has no bytes.
    pub(crate) fn stored_object(&self, current: Current) -> Result<StoredObject, ClientError> {
        let Current { values, context, etag, .. } = current;
        let value = |mut version: Version| {
            version.value.get_or_insert_default();
            self.stored_value(version).transpose()
        };
        Ok(StoredObject {
            context,
            etag,
            values: values.into_iter().filter_map(value).collect::<Result<_, _>>()?,
        })
    }

    /// One version; none if it is a deletion.
    fn stored_value(&self, version: Version) -> Result<Option<StoredValue>, ClientError> {
        let broken = |detail: String| self.not_understood(&detail, Effect::Read);
        let Some(text) = version.value else { return Ok(None) };
        let value = STANDARD.decode(text).map_err(|error| broken(format!("a value: {error}")))?;
        let at = version.expires_at.map(|at| {
            humantime::parse_rfc3339(&at).map_err(|error| broken(format!("expires_at: {error}")))
        });
        Ok(Some(StoredValue {
            value: value.into(),
            content_type: version.content_type,
            meta: version.meta,
            written_at: version.written_at,
            expiry: at.transpose()?.map_or(Expiry::Never, Expiry::At),
        }))
    }

    /// Stores a value with its metadata and its expiry. It replaces the versions covered by the context.
    pub async fn store(
        &self,
        name: ObjectName<'_>,
        value: StoredValue,
        context: Option<&Context>,
    ) -> Result<Written, ClientError> {
        let (object, more) = value.into_new();
        let options = RequestOptions::default();
        Ok(self.put_with(name, object, more, context, &options).await?.0)
    }
}

/// A collection with the headers of its first page.
fn collection(headers: &HeaderMap, members: &Document) -> StoredObject {
    let text = |name| headers.get(name)?.to_str().ok();
    let expires_at = text(EXPIRES).and_then(|at| humantime::parse_rfc3339(at).ok());
    let value = StoredValue {
        value: typed_json::write(members).into(),
        content_type: Some(typed_json::MEDIA_TYPE.to_owned()),
        meta: [("type".to_owned(), members.kind().name().to_owned())].into(),
        written_at: None,
        expiry: expires_at.map_or(Expiry::Never, Expiry::At),
    };
    StoredObject { context: context(headers), etag: None, values: vec![value] }
}
