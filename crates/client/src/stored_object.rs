//! Objects with all their values and expiry times, for lossless copies.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::ACCEPT;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use serde::Deserialize;
use stator_core::types::{Document, Kind};
use stator_db::json as typed_json;

use crate::error::ClientError;
use crate::human;
use crate::members::{MAX_PAGE_SIZE, page_query};
use crate::object::{Context, NewObject, ObjectName, RequestOptions, Written, parse_context};
use crate::object::{TTL, whole_seconds};
use crate::outcome::Effect;
use crate::path::{Query, direct_path};
use crate::transport::{Call, Client, problem};

const EXPIRES: HeaderName = HeaderName::from_static("stator-expires");

/// An object with all its values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredObject {
    /// The causal context of this read. Pass it to the next put to replace all values.
    pub context: Option<Context>,
    /// The object's entity tag. For a strong key, this is its version.
    pub etag: Option<String>,
    /// The concurrent values, which only the application can merge. Empty if the object doesn't exist.
    pub values: Vec<StoredValue>,
}

/// One value with its metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredValue {
    /// The bytes.
    pub value: Bytes,
    /// The content type set by the writer. If `None`, the server's default applies.
    pub content_type: Option<String>,
    /// `Stator-Meta-*` headers: names without the prefix.
    pub meta: BTreeMap<String, String>,
    /// The time of the write, in RFC 3339 format. Ignored when the value is stored.
    pub written_at: Option<String>,
    /// When it expires.
    pub expiry: Expiry,
}

/// When a value expires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Expiry {
    /// According to the bucket's TTL at the time of the write.
    #[default]
    OfBucket,
    /// Never, even if the bucket has a TTL.
    Never,
    /// This long after the write, rounded up to whole seconds.
    After(Duration),
    /// At the given time, capped at the end of the year 9999.
    At(SystemTime),
}

/// One read of [`Client::get_stored_batch`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct StoredGet {
    /// The bucket.
    pub bucket: Bytes,
    /// The key.
    pub key: Bytes,
    /// How many replicas to wait for, instead of the bucket's number.
    pub r: Option<u8>,
}

impl StoredGet {
    /// A read of this object.
    pub fn new(name: ObjectName<'_>, r: Option<u8>) -> Self {
        Self {
            bucket: Bytes::copy_from_slice(name.bucket),
            key: Bytes::copy_from_slice(name.key),
            r,
        }
    }
}

/// What a tool's put leaves to the writes of others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Yield {
    /// It loses to the writes of this period.
    pub period: Duration,
    /// It fails with `412` if it meets a write that its writer has not read.
    pub is_exclusive: bool,
}

impl Yield {
    /// Gives way to the writes of `period`.
    pub const fn new(period: Duration, is_exclusive: bool) -> Self {
        Self { period, is_exclusive }
    }

    pub(crate) fn headers(self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert("stator-yield", whole_seconds(self.period).into());
        if self.is_exclusive {
            headers.insert("stator-exclusive", HeaderValue::from_static("true"));
        }
        headers
    }
}

#[derive(Deserialize)]
pub(crate) struct Version {
    value: Option<String>,
    content_type: Option<String>,
    written_at: Option<String>,
    expires_at: Option<String>,
    #[serde(default)]
    meta: BTreeMap<String, String>,
}

/// The object fields shared by listing lines and change feed lines.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ObjectFields {
    pub(crate) values: Vec<Version>,
    pub(crate) context: Option<Context>,
    pub(crate) etag: Option<String>,
    /// The collection's type, if its members were omitted and have to be read separately.
    pub(crate) paged: Option<String>,
}

impl ObjectFields {
    pub(crate) fn paged(&self) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| self.paged.as_deref() == Some(kind.name()))
    }
}

impl StoredValue {
    /// Splits the value into the object to send and its expiry header.
    pub(crate) fn into_request(self) -> (NewObject, HeaderMap) {
        let Self { value, content_type, meta, expiry, .. } = self;
        let object = NewObject { value, content_type, meta: meta.into_iter().collect(), ttl: None };
        (object, expiry.headers())
    }
}

impl Expiry {
    pub(crate) fn headers(self) -> HeaderMap {
        let (name, text) = match self {
            Self::OfBucket => return HeaderMap::new(),
            Self::Never => (EXPIRES, "never".to_owned()),
            Self::After(ttl) => (TTL, whole_seconds(ttl).to_string()),
            Self::At(at) => (EXPIRES, human::rfc3339(at)),
        };
        HeaderValue::try_from(text).into_iter().map(|text| (name.clone(), text)).collect()
    }
}

impl Client {
    /// Reads an object with all its values, omitting concurrent deletions.
    pub async fn get_stored(&self, name: ObjectName<'_>) -> Result<StoredObject, ClientError> {
        self.get_stored_from(name, None).await
    }

    /// Like [`Self::get_stored`], but waits for `r` replicas instead of the bucket's number.
    pub async fn get_stored_from(
        &self,
        name: ObjectName<'_>,
        r: Option<u8>,
    ) -> Result<StoredObject, ClientError> {
        // Use the batch API, because a plain get returns different details for a single value than for
        // siblings.
        match self.get_stored_batch(&[StoredGet::new(name, r)]).await?.remove(0) {
            // The object is too large for a batch.
            Err(ClientError::Problem(problem)) if problem.slug == "typed-invalid" => {
                match self.get_in_pages(name, r).await {
                    Err(ClientError::Problem(problem)) if problem.slug == "wrong-type" => {
                        self.get_siblings(name, r).await
                    }
                    result => result,
                }
            }
            result => result,
        }
    }

    /// Reads siblings of any size, since a plain get streams them.
    async fn get_siblings(
        &self,
        name: ObjectName<'_>,
        r: Option<u8>,
    ) -> Result<StoredObject, ClientError> {
        #[derive(Deserialize)]
        struct Siblings {
            context: Option<Context>,
            siblings: Vec<Version>,
        }
        let query = Query::default().with("r", r.map(|r| r.to_string()));
        let mut call = Call::get(query.append_to(&direct_path(name.bucket, name.key)));
        call.headers.insert(ACCEPT, HeaderValue::from_static("application/json"));
        let response = self.fetch(call).await?;
        let document = serde_json::from_slice(response.body())
            .ok()
            .filter(|_| response.status() == StatusCode::MULTIPLE_CHOICES);
        let Siblings { context, siblings } =
            document.ok_or_else(|| problem(&response, Effect::Read))?;
        let values =
            siblings.into_iter().filter_map(|version| self.stored_value(version).transpose());
        Ok(StoredObject { context, etag: None, values: values.collect::<Result<_, _>>()? })
    }

    /// Reads a set or map of any size, one page at a time.
    async fn get_in_pages(
        &self,
        name: ObjectName<'_>,
        r: Option<u8>,
    ) -> Result<StoredObject, ClientError> {
        let path = direct_path(name.bucket, name.key);
        let read_page = |after| {
            let query = page_query(after, MAX_PAGE_SIZE).with("r", r.map(|r| r.to_string()));
            self.fetch_ok(Call::get(query.append_to(&path)))
        };
        let first_page = read_page(None).await?;
        let mut combined = self.member_page(&first_page)?;
        while combined.next.is_some() {
            let page = self.member_page(&read_page(combined.next).await?)?;
            combined.members.extend(page.members);
            combined.next = page.next;
        }
        Ok(collection(first_page.headers(), &combined.members))
    }

    /// Decodes the object in a listing or change feed line. A paged collection gets an empty value.
    pub(crate) fn stored_object(&self, fields: ObjectFields) -> Result<StoredObject, ClientError> {
        let ObjectFields { values, context, etag, .. } = fields;
        let convert = |mut version: Version| {
            version.value.get_or_insert_default();
            self.stored_value(version).transpose()
        };
        Ok(StoredObject {
            context,
            etag,
            values: values.into_iter().filter_map(convert).collect::<Result<_, _>>()?,
        })
    }

    /// Decodes one version. Returns `None` for a deletion.
    pub(crate) fn stored_value(
        &self,
        version: Version,
    ) -> Result<Option<StoredValue>, ClientError> {
        let invalid = |detail: String| self.protocol_error(&detail, Effect::Read);
        let Some(text) = version.value else { return Ok(None) };
        let value = STANDARD.decode(text).map_err(|error| invalid(format!("a value: {error}")))?;
        let expires_at = version.expires_at.map(|expires_at| {
            humantime::parse_rfc3339(&expires_at)
                .map_err(|error| invalid(format!("expires_at: {error}")))
        });
        Ok(Some(StoredValue {
            value: value.into(),
            content_type: version.content_type,
            meta: version.meta,
            written_at: version.written_at,
            expiry: expires_at.transpose()?.map_or(Expiry::Never, Expiry::At),
        }))
    }

    /// Stores a value with its metadata and expiry, replacing the versions covered by `context`.
    pub async fn store(
        &self,
        name: ObjectName<'_>,
        value: StoredValue,
        context: Option<&Context>,
    ) -> Result<Written, ClientError> {
        let (object, extra_headers) = value.into_request();
        let options = RequestOptions::default();
        Ok(self.put_with_headers(name, object, extra_headers, context, &options).await?.0)
    }

    /// Like [`Self::store`], but gives way to other writes. Older nodes ignore that.
    pub async fn store_yielding(
        &self,
        name: ObjectName<'_>,
        value: StoredValue,
        context: Option<&Context>,
        yielding: Yield,
    ) -> Result<Written, ClientError> {
        let (object, mut extra_headers) = value.into_request();
        extra_headers.extend(yielding.headers());
        let options = RequestOptions::default();
        Ok(self.put_with_headers(name, object, extra_headers, context, &options).await?.0)
    }
}

/// Builds a collection's object from its members and its first page's headers.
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
    StoredObject { context: parse_context(headers), etag: None, values: vec![value] }
}
