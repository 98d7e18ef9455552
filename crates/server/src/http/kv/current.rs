//! The present values of an object, as the change feed and listings show them.

use serde::{Serialize, Serializer};
use stator_core::object::ObjectKey;
use stator_core::protocol::request::{GetResponse, RequestError};
use stator_core::types::Kind;
use stator_db::{Error, context, json, outline};

use super::strong;
use super::told::Version;
use crate::clock;
use crate::http::front::Front;
use crate::http::query::DbOptions;

/// The values of an object.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = CurrentValues))]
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
    #[cfg_attr(test, schema(value_type = Option<String>))]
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
    /// Completes the reply to a get of one row. None if the object has no value.
    pub(in crate::http) async fn read(
        front: &Front,
        key: &ObjectKey,
        reply: &GetResponse,
        options: DbOptions,
    ) -> Result<Option<Self>, Error> {
        let whole = async {
            let scope = front.budget().scope();
            let whole =
                front.db(options).with_budget(&scope).load_full_value(key, reply.clone()).await?;
            drop(scope);
            // The values, their text, and the line.
            let bytes: usize =
                whole.state.siblings().iter().map(|sibling| sibling.content.bytes()).sum();
            front.budget().reserve(3 * bytes).await.map(|()| whole)
        };
        match whole.await {
            Err(Error::OverBudget | Error::Request(RequestError::Type(_))) => {
                Ok(Self::without_members(key, reply))
            }
            whole => Ok(Self::of(key, &whole?, false)),
        }
    }

    /// The same without reading the members of a set or a map.
    pub(in crate::http) fn without_members(key: &ObjectKey, reply: &GetResponse) -> Option<Self> {
        let is_head = !reply.state.entries().is_empty();
        Self::of(
            key,
            &GetResponse { state: outline(reply.state.clone(), false), ..reply.clone() },
            is_head,
        )
    }

    fn of(key: &ObjectKey, reply: &GetResponse, is_head: bool) -> Option<Self> {
        let (at, mut values, mut paged) = (clock::now(), Vec::new(), None);
        for sibling in reply.state.visible(at).siblings() {
            let Some(value) = sibling.live(at) else { continue };
            let kind = json::kind_of(value).filter(|kind| is_head && kind.container().is_some());
            let version = Version::of(sibling, at);
            values.push(if kind.is_some() { version.without_value() } else { version });
            paged = paged.or(kind);
        }
        let etag = key.bucket().is_strong().then(|| strong::tag_of(&reply.digest));
        let etag = etag.and_then(|tag| tag.to_str().ok().map(str::to_owned));
        let context = reply.context.as_ref().map(context::encode);
        (!values.is_empty()).then_some(Self { values, context, etag, paged })
    }
}
