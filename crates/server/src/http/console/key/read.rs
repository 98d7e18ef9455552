//! Reads an object for its page. Of a large set or map, only some members are read.

use stator_core::object::{Content, ObjectKey};
use stator_core::protocol::request::GetResponse;
use stator_core::types::{Document, Head, Kind, ScoreRange};
use stator_db::{Db, Error, json};

use super::super::show::MAX_EDITABLE_BYTES;

/// Rows of members that are read at a time, and for one page. Removed members have rows too.
const PAGE: u32 = 256;
const MAX_PAGES: usize = 64;

pub(super) struct Found {
    pub(super) reply: GetResponse,
    /// Some members, if there are too many. The value of the set or map in `reply` is then empty.
    pub(super) sample: Option<Document>,
}

pub(super) async fn object(db: &Db<'_>, key: &ObjectKey) -> Result<Found, Error> {
    let reply = db.get_row(key.clone()).await?;
    let head = Head::from_state(&reply.state);
    if let Some(empty) = head.live(db.now()).filter(|value| value.kind().container().is_some())
        && let Some(sample) = sample(db, key, empty.kind()).await?
    {
        let value = Content::Value(json::to_value(empty, head.expires_at));
        let state = head.to_plain_state(&reply.state, value);
        return Ok(Found { reply: GetResponse { state, ..reply }, sample: Some(sample) });
    }
    Ok(Found { reply: db.load_full_value(key, reply).await?, sample: None })
}

/// Some members of a set or a map; none if it is small enough to be read in full.
async fn sample(db: &Db<'_>, key: &ObjectKey, kind: Kind) -> Result<Option<Document>, Error> {
    let (mut sample, mut cursor, mut bytes) = (None::<Document>, 0, 0);
    for _ in 0..MAX_PAGES {
        let page = db.scan_members(key, kind, cursor, PAGE).await?;
        let Some(members) = page.members else { return Ok(None) };
        bytes += members.bytes();
        sample = sample.filter(|first| !first.is_empty()).or(Some(members));
        if bytes > MAX_EDITABLE_BYTES && kind == Kind::Sorted {
            // The highest scores say more than any others.
            let top = db.range_by_score(key, &ScoreRange::all(true), PAGE as usize).await?;
            return Ok(Some(Document::Sorted(
                top.into_iter()
                    .map(|(score, name)| (name, score.get().to_string().into()))
                    .collect(),
            )));
        }
        if bytes > MAX_EDITABLE_BYTES {
            break;
        }
        if page.next_cursor == 0 {
            return Ok(None);
        }
        cursor = page.next_cursor;
    }
    Ok(sample)
}
