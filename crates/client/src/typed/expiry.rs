//! The requests of an update, which keeps the expiry.

use std::time::SystemTime;

use bytes::Bytes;
use http::{HeaderName, HeaderValue, Response, StatusCode};
use serde::Deserialize;
use stator_core::object::{BucketName, Content};
use stator_wire::client::ObjectResponse;

use crate::error::ClientError;
use crate::native::convert;
use crate::object::{
    Context, Fetched, NewObject, ObjectName, RequestOptions, Written, header_text,
};
use crate::outcome::Effect;
use crate::ring::RingClient;
use crate::stored_object::Expiry;
use crate::transport::Client;

const EXPIRES: HeaderName = HeaderName::from_static("stator-expires");
const KEEP_EXPIRY: HeaderName = HeaderName::from_static("stator-keep-expiry");

/// The result of a get, with the expiry that a replacement inherits.
pub(super) struct Current {
    pub(super) fetched: Fetched,
    pub(super) expiry: Expiry,
}

#[derive(Deserialize)]
struct SiblingExpiries {
    siblings: Vec<SiblingExpiry>,
}

#[derive(Deserialize)]
struct SiblingExpiry {
    #[serde(default)]
    deleted: bool,
    expires_at: Option<String>,
}

impl RingClient {
    pub(super) async fn get_current(
        &self,
        name: ObjectName<'_>,
        options: &RequestOptions,
    ) -> Result<Current, ClientError> {
        let over_http = |node: Client| async move { node.get_with_expiry(name, options).await };
        let from_native = |response| Current {
            expiry: native_expiry(&response),
            fetched: convert::fetched(response),
        };
        self.read(name, options, None, over_http, from_native).await
    }

    /// A native put can't name an expiry, so this uses HTTP unless the bucket's is the right one.
    pub(super) async fn put_with_expiry(
        &self,
        name: ObjectName<'_>,
        object: NewObject,
        expiry: Expiry,
        context: Option<&Context>,
        options: &RequestOptions,
    ) -> Result<Written, ClientError> {
        let is_default = match expiry {
            Expiry::OfBucket => true,
            // Only HTTP lets a strong key keep a renewal that has followed the read.
            Expiry::Never if !BucketName::is_strong_name(name.bucket) => {
                let properties = self.native_properties(name, options).await;
                properties.is_some_and(|bucket| bucket.mutable.ttl.is_none())
            }
            _ => false,
        };
        if is_default {
            return self.put(name, object, context, options).await;
        }
        let put = |node: Client| {
            let object = object.clone();
            async move { node.put_with_expiry(name, object, expiry, context, options).await }
        };
        self.route().execute(put).await
    }
}

impl Client {
    async fn get_with_expiry(
        &self,
        name: ObjectName<'_>,
        options: &RequestOptions,
    ) -> Result<Current, ClientError> {
        let response = self.send_get(name, options).await?;
        let expiry = parse_expiry(&response)
            .ok_or_else(|| self.protocol_error("an expiry can't be parsed", Effect::Read))?;
        Ok(Current { fetched: self.parse_fetched(response)?, expiry })
    }

    async fn put_with_expiry(
        &self,
        name: ObjectName<'_>,
        object: NewObject,
        expiry: Expiry,
        context: Option<&Context>,
        options: &RequestOptions,
    ) -> Result<Written, ClientError> {
        let mut headers = expiry.headers();
        headers.insert(KEEP_EXPIRY, HeaderValue::from_static("true"));
        Ok(self.put_with_headers(name, object, headers, context, options).await?.0)
    }
}

/// The expiry of the value that lives longest, or the bucket's if there is no value.
fn latest(expiries: impl IntoIterator<Item = Option<SystemTime>>) -> Expiry {
    match expiries.into_iter().collect::<Option<Vec<_>>>() {
        Some(times) => times.into_iter().max().map_or(Expiry::OfBucket, Expiry::At),
        None => Expiry::Never,
    }
}

fn native_expiry(response: &ObjectResponse) -> Expiry {
    latest(response.siblings.iter().filter_map(|sibling| match &sibling.content {
        Content::Value(value) => Some(value.metadata.expires_at.map(convert::system_time)),
        Content::Tombstone => None,
    }))
}

/// Returns `None` if the response is malformed.
fn parse_expiry(response: &Response<Bytes>) -> Option<Expiry> {
    let expiries = match response.status() {
        StatusCode::OK => vec![header_text(response.headers(), &EXPIRES)],
        StatusCode::MULTIPLE_CHOICES => {
            let SiblingExpiries { siblings } = serde_json::from_slice(response.body()).ok()?;
            let live = siblings.into_iter().filter(|sibling| !sibling.deleted);
            live.map(|sibling| sibling.expires_at).collect()
        }
        _ => Vec::new(),
    };
    let parse = |text: Option<String>| text.map(|text| humantime::parse_rfc3339(&text)).transpose();
    expiries.into_iter().map(parse).collect::<Result<Vec<_>, _>>().ok().map(latest)
}
