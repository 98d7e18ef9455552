//! Streams token ranges page by page to a replica that has no data in them.

use super::rows::{Row, Rows};
use super::{StoreKey, Unreadable};
use crate::encoded::EncodedState;
use crate::object::ObjectKey;
use crate::protocol::message::{ExchangeResponse, TokenRange};
use crate::protocol::store::KeyRange;
use crate::token::Token;

/// Maximum number of objects per page, regardless of their size.
pub const MAX_STREAM_OBJECTS: usize = 256;

impl Rows<'_> {
    /// Reads the first page of these ranges, skipping damaged objects. A page covers at least one token, and
    /// never splits a token's objects.
    pub(crate) fn stream(
        &self,
        ranges: &[TokenRange],
        page_bytes: usize,
    ) -> Result<ExchangeResponse, Unreadable> {
        let mut page = Page { states: Vec::new(), bytes: 0, max_bytes: page_bytes };
        for &(first, last) in ranges {
            if page.is_full() {
                return Ok(page.into_response(Some(first)));
            }
            let (limit, max_bytes) =
                (MAX_STREAM_OBJECTS - page.states.len(), page_bytes.saturating_sub(page.bytes));
            let mut chunk =
                self.read_page_bounded(&StoreKey::range(first, last), limit, max_bytes)?;
            let last_token = chunk.resume_after.as_ref().and_then(StoreKey::token);
            if let (Some(after), Some(token)) = (&chunk.resume_after, last_token) {
                let from = [after.as_bytes(), &[0][..]].concat().into();
                let rest = KeyRange { from, to: StoreKey::range(token, token).to };
                chunk.rows.extend(self.scan_rows(&rest, usize::MAX)?.rows);
            }
            if let Some(next) = page.fill(chunk.rows) {
                return Ok(page.into_response(Some(next)));
            }
            if let Some(token) = last_token.filter(|&token| token < last) {
                return Ok(page.into_response(Some(Token::new(token.get() + 1))));
            }
        }
        Ok(page.into_response(None))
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
            && (self.bytes >= self.max_bytes || self.states.len() >= MAX_STREAM_OBJECTS)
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

    fn into_response(self, next: Option<Token>) -> ExchangeResponse {
        ExchangeResponse::Page { states: self.states, next }
    }
}
