//! Reads ranges of tokens a page at a time, for a replica that has nothing in them.

use super::rows::Row;
use super::{Replica, StoreKey, Unreadable};
use crate::encoded::EncodedState;
use crate::object::ObjectKey;
use crate::protocol::message::{ExchangeAnswer, TokenRange};
use crate::protocol::store::{KeyRange, ReadStore};
use crate::token::Token;

/// A page with this many objects is full, however small they are.
pub const PAGE_OBJECTS: usize = 256;

impl Replica {
    /// The first objects in these ranges, without damaged ones. A page has all objects of each of its tokens, and at
    /// least one token.
    pub fn stream(
        &self,
        ranges: &[TokenRange],
        page_bytes: usize,
        store: &dyn ReadStore,
    ) -> Result<ExchangeAnswer, Unreadable> {
        let mut page = Page { states: Vec::new(), bytes: 0, max_bytes: page_bytes };
        for &(first, last) in ranges {
            if page.is_full() {
                return Ok(page.until(Some(first)));
            }
            let room = (PAGE_OBJECTS - page.states.len(), page_bytes.saturating_sub(page.bytes));
            let mut found = self.page_within(&StoreKey::range(first, last), room, store)?;
            let reached = found.more_after.as_ref().and_then(StoreKey::token);
            if let (Some(after), Some(token)) = (&found.more_after, reached) {
                let from = [after.as_bytes(), &[0][..]].concat().into();
                let rest = KeyRange { from, to: StoreKey::range(token, token).to };
                found.rows.extend(self.rows(&rest, usize::MAX, store)?.rows);
            }
            if let Some(next) = page.fill(found.rows) {
                return Ok(page.until(Some(next)));
            }
            if let Some(token) = reached.filter(|&token| token < last) {
                return Ok(page.until(Some(Token::new(token.get() + 1))));
            }
        }
        Ok(page.until(None))
    }
}

struct Page {
    states: Vec<(ObjectKey, EncodedState)>,
    bytes: usize,
    max_bytes: usize,
}

impl Page {
    const fn is_full(&self) -> bool {
        !self.states.is_empty()
            && (self.bytes >= self.max_bytes || self.states.len() >= PAGE_OBJECTS)
    }

    /// Adds rows until the page is full. Returns the first token that was left out.
    fn fill(&mut self, rows: Vec<Row>) -> Option<Token> {
        for (key, state) in rows.into_iter().filter_map(|row| row.object.ok()) {
            if self.is_full()
                && self.states.last().is_some_and(|(last, _)| last.token() != key.token())
            {
                return Some(key.token());
            }
            self.bytes += state.as_bytes().len();
            self.states.push((key, state));
        }
        None
    }

    fn until(self, next: Option<Token>) -> ExchangeAnswer {
        ExchangeAnswer::Page { states: self.states, next }
    }
}
