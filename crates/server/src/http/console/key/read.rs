//! Reads an object for its page. Large sets and maps are only sampled.

use stator_core::object::{Content, ObjectKey};
use stator_core::protocol::request::GetResponse;
use stator_core::types::{Document, Head, Kind, Positions, ScoreRange};
use stator_db::{Db, Error, json};

use super::super::format::MAX_EDITABLE_BYTES;

/// The number of member rows per scan, including the rows of removed members.
const SCAN_PAGE_SIZE: u32 = 256;
/// The maximum number of scans per console page.
const MAX_PAGES: usize = 64;

pub(super) struct ObjectView {
    pub(super) reply: GetResponse,
    /// A sample of the members of a large set or map. If present, the value in `reply` is empty.
    pub(super) sample: Option<Document>,
}

pub(super) async fn object(db: &Db<'_>, key: &ObjectKey) -> Result<ObjectView, Error> {
    let reply = db.get_row(key.clone()).await?;
    let head = Head::from_state(&reply.state);
    if let Some(empty) = head.live(db.now()).filter(|value| value.kind().container().is_some())
        && let Some(sample) = sample(db, key, empty.kind()).await?
    {
        let value = Content::Value(json::to_value(empty, head.expires_at));
        let state = head.to_plain_state(&reply.state, value);
        return Ok(ObjectView { reply: GetResponse { state, ..reply }, sample: Some(sample) });
    }
    Ok(ObjectView { reply: db.load_full_value(key, reply).await?, sample: None })
}

/// Samples the members of a set or map. Returns `None` if it is small enough to read in full.
async fn sample(db: &Db<'_>, key: &ObjectKey, kind: Kind) -> Result<Option<Document>, Error> {
    let (mut sample, mut cursor, mut bytes) = (None::<Document>, 0, 0);
    for _ in 0..MAX_PAGES {
        let page = db.scan_members(key, kind, cursor, SCAN_PAGE_SIZE).await?;
        let Some(members) = page.members else { return Ok(None) };
        bytes += members.bytes();
        sample = sample.filter(|first| !first.is_empty()).or(Some(members));
        if bytes > MAX_EDITABLE_BYTES && kind == Kind::Sorted {
            // The highest scores are the most useful sample.
            let top = db
                .range_by_score(
                    key,
                    &ScoreRange::all(true),
                    Positions::page(0, SCAN_PAGE_SIZE as usize),
                )
                .await?;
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
