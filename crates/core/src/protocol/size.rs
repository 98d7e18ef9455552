//! Estimates the size of responses, for admission and memory budgets.

use super::members::IndexResponse;
use super::request::{ListEntry, ListPage, Response, StrongOutcome};
use crate::object::{Entry, ObjectState, Sibling};

/// The memory overhead of a row, excluding its versions: its context, its version vector and its entry in a
/// response.
const ROW_BYTES: usize = 640;

impl Response {
    /// Estimates the memory used by the response to a read.
    #[inline]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Get(reply) => {
                state_bytes(&reply.state) + reply.members.as_deref().map_or(0, rows_bytes)
            }
            Self::List(page) => page_bytes(page),
            Self::Keys(page) => rows_bytes(&page.entries),
            Self::Strong(response) if let StrongOutcome::State(state) = &response.outcome => {
                state.bytes()
            }
            _ => 0,
        }
    }
}

#[inline(never)]
fn page_bytes(page: &ListPage) -> usize {
    let ranks = page.index_responses.iter().flat_map(|response| match response {
        IndexResponse::Ready(page) => &page.members[..],
        IndexResponse::Building | IndexResponse::Unavailable => &[],
    });
    rows_bytes(&page.entries) + ranks.map(|rank| size_of_val(rank) + rank.1.len()).sum::<usize>()
}

#[inline(never)]
fn rows_bytes(rows: &[ListEntry]) -> usize {
    let name_bytes = |row: &ListEntry| row.position.0.len().max(row.key.key().as_bytes().len());
    rows.iter().map(|row| 2 * name_bytes(row) + state_bytes(&row.outline)).sum()
}

#[inline]
fn state_bytes(state: &ObjectState) -> usize {
    let sibling = |sibling: &Sibling| size_of::<Sibling>() + sibling.content.bytes();
    let siblings: usize = state.siblings().iter().map(sibling).sum();
    ROW_BYTES + siblings + if state.entries().is_empty() { 0 } else { entry_bytes(state.entries()) }
}

#[inline(never)]
fn entry_bytes(entries: &[Entry]) -> usize {
    let entry = |entry: &Entry| {
        size_of::<Entry>() + entry.cell.bytes() + entry.slot.as_ref().map_or(0, bytes::Bytes::len)
    };
    entries.iter().map(entry).sum()
}
