//! The requests of an update that keeps the expiry, which the native protocol can't express.

use std::time::SystemTime;

use bytes::Bytes;
use http::{HeaderName, HeaderValue, Response, StatusCode};
use serde::Deserialize;

use crate::error::ClientError;
use crate::object::{
    Context, Fetched, NewObject, ObjectName, RequestOptions, Written, header_text,
};
use crate::outcome::Effect;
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

impl Client {
    pub(super) async fn get_with_expiry(
        &self,
        name: ObjectName<'_>,
        options: &RequestOptions,
    ) -> Result<Current, ClientError> {
        let response = self.send_get(name, options).await?;
        let expiry = parse_expiry(&response)
            .ok_or_else(|| self.protocol_error("an expiry can't be parsed", Effect::Read))?;
        Ok(Current { fetched: self.parse_fetched(response)?, expiry })
    }

    pub(super) async fn put_with_expiry(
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

/// The expiry of the value that lives longest, or the bucket's if there is no value. `None` if the response is
/// malformed.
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
    let mut last: Option<SystemTime> = None;
    for expires_at in expiries {
        let Some(expires_at) = expires_at else { return Some(Expiry::Never) };
        last = last.max(Some(humantime::parse_rfc3339(&expires_at).ok()?));
    }
    Some(last.map_or(Expiry::OfBucket, Expiry::At))
}
