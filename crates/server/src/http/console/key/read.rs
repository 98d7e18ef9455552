//! Reads an object for its page. Large sets and maps are only sampled.

use stator_core::object::{Content, ObjectKey, Sibling, Value};
use stator_core::protocol::request::GetResponse;
use stator_core::time::{Stamp, WallTime};
use stator_core::types::{Document, Head, Kind, Positions, ScoreRange};
use stator_db::{Db, Error, json};

use super::super::format::MAX_EDITABLE_BYTES;
use crate::http::kv::headers;

/// The number of member rows per scan, including the rows of removed members.
const SCAN_PAGE_SIZE: u32 = 256;
/// The maximum number of scans per console page.
const MAX_PAGES: usize = 64;

/// An object as its page shows it.
pub(super) struct ObjectView {
    pub(super) reply: GetResponse,
    /// The values that have neither been deleted nor expired.
    pub(super) versions: Vec<Version>,
    /// A sample of the members of a large set or map. If present, its value in `versions` is empty.
    pub(super) sample: Option<Document>,
}

pub(super) struct Version {
    pub(super) etag: String,
    pub(super) stamp: Stamp,
    pub(super) value: Value,
}

impl ObjectView {
    fn new(reply: GetResponse, sample: Option<Document>, now: WallTime) -> Self {
        let to_version = |sibling: &&Sibling| {
            let value = sibling.live(now)?.clone();
            Some(Version { etag: headers::sibling_etag(sibling), stamp: sibling.stamp, value })
        };
        let versions = reply.state.visible(now).siblings().iter().filter_map(to_version).collect();
        Self { reply, versions, sample }
    }

    /// Identifies the values, so that a form can tell whether they have changed since its page was rendered. A
    /// context can't do that: under last-write-wins, a put also replaces what its context doesn't cover.
    ///
    /// Expiries are left out, since an edit keeps whichever the value has by then.
    pub(super) fn fingerprint(&self) -> String {
        let mut hasher = blake3::Hasher::new();
        let mut add = |bytes: &[u8]| {
            hasher.update(&(bytes.len() as u64).to_be_bytes()).update(bytes);
        };
        for Version { value, .. } in &self.versions {
            add(&value.bytes);
            add(&value.metadata.content_type);
            add(&(value.metadata.user.len() as u64).to_be_bytes());
            for (name, text) in &value.metadata.user {
                add(name);
                add(text);
            }
        }
        if let Some(sample) = &self.sample {
            add(json::write(sample).as_bytes());
        }
        hasher.finalize().to_hex().to_string()
    }
}

pub(super) async fn object(db: &Db<'_>, key: &ObjectKey) -> Result<ObjectView, Error> {
    let reply = db.get_row(key.clone()).await?;
    let head = Head::from_state(&reply.state);
    if let Some(empty) = head.live(db.now()).filter(|value| value.kind().container().is_some())
        && let Some(sample) = sample(db, key, empty.kind()).await?
    {
        let value = Content::Value(json::to_value(empty, head.expires_at));
        let state = head.to_plain_state(&reply.state, value);
        return Ok(ObjectView::new(GetResponse { state, ..reply }, Some(sample), db.now()));
    }
    Ok(ObjectView::new(db.load_full_value(key, reply).await?, None, db.now()))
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
