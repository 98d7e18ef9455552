//! An object's current values, as returned by the change feed and by listings.

use serde::{Serialize, Serializer};
use stator_core::object::ObjectKey;
use stator_core::protocol::request::{GetResponse, RequestError};
use stator_core::types::Kind;
use stator_db::{Error, context, json, outline};

use super::documents::Version;
use super::strong;
use crate::clock;
use crate::http::api_state::ApiState;
use crate::http::query::DbOptions;

/// The values of an object.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = CurrentValues))]
pub(in crate::http) struct Current {
    /// Several if they are siblings.
    values: Vec<Version>,
    /// Goes with the next write of the object.
    context: Option<String>,
    /// The version of a strong key, as in `ETag`.
    #[serde(skip_serializing_if = "Option::is_none")]
    etag: Option<String>,
    /// The type of a set or a map whose `value` is null, because its members are read in pages.
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "kind_name")]
    #[cfg_attr(feature = "schema", schema(value_type = Option<String>))]
    pub(in crate::http) paged: Option<Kind>,
}

#[expect(
    clippy::ref_option,
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
fn kind_name<S: Serializer>(kind: &Option<Kind>, serializer: S) -> Result<S::Ok, S::Error> {
    kind.map(Kind::name).serialize(serializer)
}

impl Current {
    /// Builds the values from a single-row get, reading a collection's members if needed. Returns `None` if
    /// the object has no value.
    pub(in crate::http) async fn read(
        api: &ApiState,
        key: &ObjectKey,
        reply: &GetResponse,
        options: DbOptions,
    ) -> Result<Option<Self>, Error> {
        let read_full = async {
            let scope = api.budget().scope();
            let full =
                api.db(options).with_budget(&scope).load_full_value(key, reply.clone()).await?;
            drop(scope);
            // Covers the values, their encoded form, and the serialised line.
            let bytes: usize =
                full.state.siblings().iter().map(|sibling| sibling.content.bytes()).sum();
            api.budget().reserve(3 * bytes).await.map(|()| full)
        };
        match read_full.await {
            Err(Error::OverBudget | Error::Request(RequestError::Type(_))) => {
                Ok(Self::without_members(key, reply, false))
            }
            result => Ok(Self::from_reply(key, &result?, false)),
        }
    }

    /// Like [`Self::read`], but doesn't read the members of a set or map. An empty one is omitted.
    pub(in crate::http) fn without_members(
        key: &ObjectKey,
        reply: &GetResponse,
        is_empty: bool,
    ) -> Option<Self> {
        let is_head = !reply.state.entries().is_empty();
        Self::from_reply(
            key,
            &GetResponse { state: outline(reply.state.clone(), is_empty), ..reply.clone() },
            is_head,
        )
    }

    fn from_reply(key: &ObjectKey, reply: &GetResponse, is_head: bool) -> Option<Self> {
        let (now, mut values, mut paged) = (clock::now(), Vec::new(), None);
        for sibling in reply.state.visible(now).siblings() {
            let Some(value) = sibling.live(now) else { continue };
            let kind = json::kind_of(value).filter(|kind| is_head && kind.container().is_some());
            let version = Version::from_sibling(sibling, now);
            values.push(if kind.is_some() { version.without_value() } else { version });
            paged = paged.or(kind);
        }
        let etag = key.bucket().is_strong().then(|| strong::etag_from_digest(&reply.digest));
        let etag = etag.and_then(|tag| tag.to_str().ok().map(str::to_owned));
        let context = reply.context.as_ref().map(context::encode);
        (!values.is_empty()).then_some(Self { values, context, etag, paged })
    }
}
