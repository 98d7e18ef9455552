//! Reads a page of keys from an index. The store only has synced rows, so the object buffer is overlaid on
//! them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;

use super::rows::{IndexEntry, row_token, sort_prefix};
use super::{IndexReader, is_key_of};
use crate::lifecycle::Lifecycles;
use crate::protocol::keys::KeysRequest;
use crate::protocol::message::TokenRange;
use crate::protocol::request::ListPosition;
use crate::protocol::store::{
    KeyRange, Keyspace, PAGE_BYTES, ReadStore, ScanItem, StoreError, scan_page, scan_page_backward,
};
use crate::replica::rows::{Row, RowPage, Rows};
use crate::replica::{StoreKey, Unreadable};
use crate::token::Token;

impl IndexReader {
    /// Returns about `limit` keys and, if more remain, the key to resume after. Returns `None` if the index
    /// is damaged.
    pub(in crate::replica) fn read_keys(
        &self,
        request: &KeysRequest,
        limit: usize,
        source: &Rows<'_>,
        lifecycles: &Lifecycles,
    ) -> Result<Option<KeyBatch>, Unreadable> {
        let (bounds, mut range, mut keys) =
            (&request.bounds, self.id.selected_rows(request), BTreeMap::new());
        let end_key = loop {
            let (rows, has_more) = self
                .next_rows(&mut range, request, limit + 1, source.store())
                .map_err(Unreadable::from_error)?;
            let Some(entries) = rows.iter().map(IndexEntry::decode).collect::<Option<Vec<_>>>()
            else {
                return Ok(None);
            };
            let last_prefix =
                entries.last().map(|(key, _)| Bytes::copy_from_slice(sort_prefix(key)));
            keys.extend(entries.into_iter().filter(|(key, _)| request.selects(key)));
            let Some(last_prefix) = last_prefix.filter(|_| has_more) else { break None };
            // More long keys with the same sort prefix may follow, in any order.
            let is_complete = |key: &Bytes| bounds.precedes(sort_prefix(key), &last_prefix);
            if keys.keys().any(is_complete) {
                keys.retain(|key, _| is_complete(key));
                let last = if bounds.is_descending {
                    keys.first_key_value()
                } else {
                    keys.last_key_value()
                };
                break last.map(|(key, _)| key.clone());
            }
        };
        for (key, state) in source.unsynced(&KeyRange::for_prefix(b"")) {
            let name = key.key().as_bytes();
            if is_key_of(key, &self.bucket, lifecycles)
                && request.selects(name)
                && end_key.as_ref().is_none_or(|last| !bounds.precedes(last, name))
            {
                match state
                    .as_ref()
                    .and_then(|encoded| Some(IndexEntry::new(encoded, &encoded.decode().ok()?)))
                {
                    Some(entry) => keys.insert(name.clone(), entry),
                    None => keys.remove(name),
                };
            }
        }
        Ok(Some((keys, end_key)))
    }

    /// Takes up to `limit` rows from one end of `range`. Also returns whether there may be more.
    fn next_rows(
        &self,
        range: &mut Range<Bytes>,
        request: &KeysRequest,
        limit: usize,
        store: &dyn ReadStore,
    ) -> Result<(Vec<ScanItem>, bool), StoreError> {
        if request.bounds.is_descending {
            let (rows, has_more) = scan_page_backward(store, Keyspace::Meta, range, limit)?;
            range.end = rows.last().map_or(&range.start, |last| &last.key).clone();
            return Ok((rows, has_more));
        }
        let later_rows =
            KeyRange { from: range.start.clone(), ..self.id.rows_with(&request.prefix) };
        let (mut rows, has_more) = scan_page(store, Keyspace::Meta, &later_rows, limit)?;
        let has_more = has_more && rows.last().is_some_and(|last| last.key < range.end);
        rows.retain(|row| row.key < range.end);
        range.start =
            rows.last().map_or_else(|| range.end.clone(), |last| later_rows.after(&last.key).from);
        Ok((rows, has_more))
    }

    /// Reads the bucket's next rows in `range`, including member rows. `tokens` is the partition's token
    /// range. Returns `None` if a whole index page falls within one member range, so that no progress is
    /// possible.
    pub(in crate::replica) fn read_rows(
        &self,
        tokens: TokenRange,
        range: &KeyRange,
        max_keys: usize,
        max_rows: usize,
        source: &Rows<'_>,
        lifecycles: &Lifecycles,
    ) -> Result<Option<RowPage>, Unreadable> {
        let (first_token, last_token) = tokens;
        let start = ListPosition(range.from.clone()).token().unwrap_or(first_token);
        let tokens = self.id.token_range(start.member_range().0, last_token);
        // Read a few extra: the first object may be where the previous page ended, and the last only marks
        // where to resume.
        let limit = max_keys.min(max_rows) + 3;
        let rows =
            source.store().scan(Keyspace::Meta, &tokens, limit).map_err(Unreadable::from_error)?;
        let mut objects: BTreeSet<(Token, Token)> =
            rows.iter().filter_map(row_token).map(Token::member_range).collect();
        let end = objects.last().copied().filter(|_| rows.len() == limit);
        if end.is_some() && objects.len() == 1 {
            return Ok(None);
        }
        let buffered =
            source.unsynced(range).filter(|(key, _)| is_key_of(key, &self.bucket, lifecycles));
        objects.extend(buffered.map(|(key, _)| key.token().member_range()));
        let (mut result, mut bytes) = (RowPage::default(), 0);
        for (first, last) in objects {
            let object = StoreKey::range(first, last);
            if end == Some((first, last)) || result.rows.len() >= max_rows || bytes >= PAGE_BYTES {
                result.resume_after = Some(StoreKey::from_bytes(object.from));
                break;
            }
            let object = KeyRange { from: object.from.max(range.from.clone()), ..object };
            let page = source.read_page_bounded(
                &object,
                max_rows - result.rows.len(),
                PAGE_BYTES - bytes,
            )?;
            bytes += page.rows.iter().map(Row::bytes).sum::<u64>() as usize;
            result.rows.extend(page.rows);
            if page.resume_after.is_some() {
                result.resume_after = page.resume_after;
                break;
            }
        }
        Ok(Some(result))
    }
}

/// Keys with their outlines and, if more remain, the key to resume after.
type KeyBatch = (BTreeMap<Bytes, IndexEntry>, Option<Bytes>);
