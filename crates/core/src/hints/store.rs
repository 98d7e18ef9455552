//! Reads and writes hints, overlaying unsynced changes on those on disk.

use std::collections::{BTreeMap, BTreeSet};

use super::record::{Hint, HintKey, encode};
use crate::protocol::effect::{Effects, Ticket};
use crate::protocol::message::TokenRange;
use crate::protocol::store::{
    Batch, Keyspace, ReadPriority, ReadStore, StoreError, Warmup, scan_page,
};
use crate::replica::{Buffer, CommitQueue, Unreadable};
use crate::token::Token;

/// A page of the hints in a range, in key order.
#[derive(Clone, Debug, Default)]
pub struct HintPage {
    pub hints: Vec<(HintKey, Hint)>,
    /// The keys of damaged hints in the range.
    pub damaged: Vec<HintKey>,
    /// The last key that was read, if there may be more after it.
    pub next: Option<HintKey>,
}

/// The stored hints, plus changes that are not yet on disk. `None` marks a deleted hint.
#[derive(Clone, Debug)]
pub(crate) struct StoredHints {
    pub(crate) unsynced: Buffer<Option<Hint>>,
}

/// The reads of [`StoredHints::page`].
pub(crate) fn warm_page(
    priority: ReadPriority,
    tokens: TokenRange,
    after: Option<&HintKey>,
    limit: usize,
) -> Warmup {
    let range = HintKey::range(tokens, after);
    Warmup::new(priority, move |store| scan_page(store, Keyspace::Hints, &range, limit))
}

/// The reads of a count that takes up to `limit` hints from these ranges, each after its cursor.
pub(crate) fn warm_count<'a>(
    ranges: impl Iterator<Item = (TokenRange, Option<&'a HintKey>)>,
    limit: usize,
) -> Warmup {
    let ranges: Vec<_> =
        ranges.take(limit).map(|(tokens, after)| HintKey::range(tokens, after)).collect();
    Warmup::new(ReadPriority::Repair, move |store| {
        ranges.iter().try_fold(limit, |limit, range| {
            let (hints, _) = scan_page(store, Keyspace::Hints, range, limit).ok()?;
            limit.checked_sub(hints.len().max(1)).filter(|limit| *limit > 0)
        })
    })
}

impl StoredHints {
    pub(super) fn get(
        &self,
        hint_key: &HintKey,
        store: &dyn ReadStore,
    ) -> Result<Option<Hint>, Unreadable> {
        if let Some(hint) = self.unsynced.get(hint_key.as_bytes()) {
            return Ok(hint.clone());
        }
        let value =
            store.get(Keyspace::Hints, hint_key.as_bytes()).map_err(Unreadable::from_error)?;
        value
            .map(|value| Hint::decode(hint_key, &value).map_err(Unreadable::from_error))
            .transpose()
    }

    /// Writes a hint, or deletes it if `hint` is `None`.
    pub(super) fn write(
        &mut self,
        hint_key: &HintKey,
        hint: Option<Hint>,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) -> Ticket {
        let mut batch = Batch::new();
        match &hint {
            Some(hint) => batch.put(Keyspace::Hints, hint_key.as_bytes().clone(), encode(hint)),
            None => batch.delete(Keyspace::Hints, hint_key.as_bytes().clone()),
        }
        let ticket = commits.write(batch, out);
        self.unsynced.insert(hint_key.as_bytes().clone(), hint, ticket);
        ticket
    }

    /// All hints for objects with this token.
    pub(super) fn for_token(
        &self,
        token: Token,
        store: &dyn ReadStore,
    ) -> Result<Vec<Hint>, Unreadable> {
        let (mut hints, mut after) = (Vec::new(), None);
        loop {
            let page = self.page((token, token), after.as_ref(), 64, store)?;
            if let Some(hint_key) = page.damaged.first() {
                return Err(Unreadable(format!("the hint at {hint_key:?} is damaged")));
            }
            hints.extend(page.hints.into_iter().map(|(_, hint)| hint));
            if page.next.is_none() {
                return Ok(hints);
            }
            after = page.next;
        }
    }

    /// Reads up to `limit` stored hints in a token range, starting after `after`, and overlays unsynced
    /// changes.
    ///
    /// A damaged hint is reported by key instead of failing the page, so that it doesn't block later hints.
    /// Its owner can get the data from other replicas.
    pub(crate) fn page(
        &self,
        tokens: TokenRange,
        after: Option<&HintKey>,
        limit: usize,
        store: &dyn ReadStore,
    ) -> Result<HintPage, Unreadable> {
        let range = HintKey::range(tokens, after);
        let result = scan_page(store, Keyspace::Hints, &range, limit);
        let (items, has_more) = result.map_err(Unreadable::from_error)?;
        let next = has_more
            .then(|| items.last().map(|item| HintKey::from_bytes(item.key.clone())))
            .flatten();
        let (mut page, mut damaged) = (BTreeMap::new(), BTreeSet::new());
        for item in items {
            let hint_key = HintKey::from_bytes(item.key);
            let hint = match item.value {
                Ok(value) => Hint::decode(&hint_key, &value).ok(),
                Err(StoreError::Corrupt { .. }) => None,
                Err(error) => return Err(Unreadable::from_error(error)),
            };
            match hint {
                Some(hint) => drop(page.insert(hint_key, hint)),
                None => drop(damaged.insert(hint_key)),
            }
        }
        for (hint_key, hint) in self.unsynced.range(&range) {
            let hint_key = HintKey::from_bytes(hint_key.clone());
            if next.as_ref().is_some_and(|last| hint_key > *last) {
                break;
            }
            damaged.remove(&hint_key);
            match hint {
                Some(hint) => page.insert(hint_key, hint.clone()),
                None => page.remove(&hint_key),
            };
        }
        let (hints, damaged) = (page.into_iter().collect(), damaged.into_iter().collect());
        Ok(HintPage { hints, damaged, next })
    }
}
