//! Sends a collection through the change feed, one page of members at a time.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use stator_core::object::ObjectKey;
use stator_core::protocol::request::{GetResponse, RequestError};
use stator_core::types::{Document, Kind, TypeError};
use stator_db::{Error, json};

use super::Line;
use crate::http::api_state::ApiState;
use crate::http::kv::current::Current;
use crate::http::path;
use crate::http::query::DbOptions;

/// The maximum number of members per line when scanning a whole collection. Replicas also limit a page's size
/// in bytes.
const SCAN_PAGE_SIZE: u32 = 1024;
/// The maximum number of members per line when sending only changed members.
const CHANGED_PAGE_SIZE: usize = 16;

/// The members of a collection that are yet to be sent.
pub(super) struct PendingMembers {
    key: ObjectKey,
    kind: Kind,
    remaining: Remaining,
}

enum Remaining {
    /// All members from this cursor on.
    From(u64),
    Names(Vec<Bytes>),
}

/// The collection's type, or `None` if `head` is no longer a collection.
pub(super) fn kind_of(key: &ObjectKey, head: &GetResponse) -> Option<Kind> {
    Current::without_members(key, head, false)?.paged
}

impl PendingMembers {
    pub(super) const fn all(key: ObjectKey, kind: Kind) -> Self {
        Self { key, kind, remaining: Remaining::From(0) }
    }

    pub(super) const fn with_names(key: ObjectKey, kind: Kind, names: Vec<Bytes>) -> Self {
        Self { key, kind, remaining: Remaining::Names(names) }
    }

    /// Reads the next page, and returns its line along with the remaining members.
    pub(super) async fn next(self, api: &ApiState) -> Result<(Option<Line>, Option<Self>), Error> {
        let (Self { key, kind, remaining }, db) = (self, api.db(DbOptions::default()));
        let (members, mut names, remaining) = match remaining {
            Remaining::From(cursor) => {
                match db.scan_members(&key, kind, cursor, SCAN_PAGE_SIZE).await {
                    Ok(page) => (
                        Ok(page.members),
                        Vec::new(),
                        (page.next_cursor != 0).then_some(Remaining::From(page.next_cursor)),
                    ),
                    Err(error) => (Err(error), Vec::new(), None),
                }
            }
            Remaining::Names(mut names) => {
                let remaining = names.split_off(names.len().min(CHANGED_PAGE_SIZE));
                (
                    db.members(&key, kind, &names).await,
                    names,
                    (!remaining.is_empty()).then_some(Remaining::Names(remaining)),
                )
            }
        };
        let members = match (members, kind.container()) {
            // The object has since been replaced; a later event reports that.
            (Err(Error::Request(RequestError::Type(TypeError::WrongType { .. }))), _)
            | (_, None) => return Ok((None, None)),
            (members, Some(container)) => members?.unwrap_or_else(|| Document::empty(container)),
        };
        names.retain(|name| !members.has_member(name));
        let value = db.to_value(&members, None).await?.bytes;
        // Covers the base64 copy and the serialised line.
        api.budget().reserve(3 * value.len()).await?;
        let line = (!members.is_empty() || !names.is_empty()).then(|| Line::Members {
            key: path::encode_key(key.key().as_bytes()),
            value: STANDARD.encode(value),
            removed: names.iter().map(|name| json::text(name)).collect(),
        });
        Ok((line, remaining.map(|remaining| Self { key, kind, remaining })))
    }
}
