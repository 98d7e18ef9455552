//! Sends a collection through the change feed, some members at a time.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use stator_core::object::ObjectKey;
use stator_core::protocol::request::{GetResponse, RequestError};
use stator_core::types::{Document, Kind, TypeError};
use stator_db::{Error, json};

use super::Line;
use crate::http::front::Front;
use crate::http::kv::current::Current;
use crate::http::path;
use crate::http::query::DbOptions;

/// The most members in a line: of a whole collection, where a replica also limits the bytes, and of changed ones.
const PAGE: u32 = 1024;
const NAMED_PAGE: usize = 16;

/// The members of a collection that are yet to be sent.
pub(super) struct Pending {
    key: ObjectKey,
    kind: Kind,
    rest: Rest,
}

enum Rest {
    /// All from this cursor on.
    From(u64),
    Named(Vec<Bytes>),
}

/// The type of a collection; none if its head shows that there is none now.
pub(super) fn kind_of(key: &ObjectKey, head: &GetResponse) -> Option<Kind> {
    Current::without_members(key, head)?.paged
}

impl Pending {
    pub(super) const fn all(key: ObjectKey, kind: Kind) -> Self {
        Self { key, kind, rest: Rest::From(0) }
    }

    pub(super) const fn named(key: ObjectKey, kind: Kind, names: Vec<Bytes>) -> Self {
        Self { key, kind, rest: Rest::Named(names) }
    }

    /// The next line, and the members that remain.
    pub(super) async fn next(self, front: &Front) -> Result<(Option<Line>, Option<Self>), Error> {
        let (Self { key, kind, rest }, db) = (self, front.db(DbOptions::default()));
        let (found, mut names, rest) = match rest {
            Rest::From(cursor) => match db.scan_members(&key, kind, cursor, PAGE).await {
                Ok(page) => (
                    Ok(page.members),
                    Vec::new(),
                    (page.next_cursor != 0).then_some(Rest::From(page.next_cursor)),
                ),
                Err(error) => (Err(error), Vec::new(), None),
            },
            Rest::Named(mut names) => {
                let rest = names.split_off(names.len().min(NAMED_PAGE));
                (
                    db.members(&key, kind, &names).await,
                    names,
                    (!rest.is_empty()).then_some(Rest::Named(rest)),
                )
            }
        };
        let found = match (found, kind.container()) {
            // The object was replaced meanwhile, which is a later event.
            (Err(Error::Request(RequestError::Type(TypeError::WrongType { .. }))), _)
            | (_, None) => return Ok((None, None)),
            (found, Some(container)) => found?.unwrap_or_else(|| Document::empty(container)),
        };
        names.retain(|name| !found.has_member(name));
        let value = db.to_value(&found, None).await?.bytes;
        // Its base64, and the line.
        front.budget().reserve(3 * value.len()).await?;
        let line = (!found.is_empty() || !names.is_empty()).then(|| Line::Members {
            key: path::shown(key.key().as_bytes()),
            value: STANDARD.encode(value),
            removed: names.iter().map(|name| json::text(name)).collect(),
        });
        Ok((line, rest.map(|rest| Self { key, kind, rest })))
    }
}
