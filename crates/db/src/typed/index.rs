//! Uses the replicas' indexes to count a collection's members and to read them by score (safety rule 26,
//! indexes).
//!
//! ```text
//! query a quorum's indexes -> compare their filters -> read the members that differ -> correct the first response
//! ```
//!
//! The result equals that of merging all rows, but its cost depends on how much the replicas differ, not on
//! the collection's size.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::future::try_join_all;
use stator_core::feature::Feature;
use stator_core::object::Container;
use stator_core::protocol::members::{
    Filter, IndexPage, IndexQuery, IndexResponse, MAX_RANKED_MEMBERS,
};
use stator_core::protocol::request::ListPosition;
use stator_core::token::Token;
use stator_core::types::{Rank, Score, ScoreRange};

use super::{BATCH_SIZE, TypedObject};
use crate::Error;

/// The filter widths to try, in order. The first is enough for a few concurrent writes.
const FILTER_WIDTHS: [u32; 3] = [16, 128, Filter::MAX_WIDTH];

/// The maximum number of requests while replicas build their indexes. Enough for 30 million rows.
const MAX_BUILD_STEPS: usize = 16_384;

/// The result of an index query, merged across a quorum.
pub(crate) struct IndexResult {
    pub(crate) count: usize,
    pub(crate) members: Vec<Rank>,
}

impl TypedObject<'_> {
    /// Returns the member count and the first members of a range. Returns `None` if the indexes can't provide
    /// them, in which case the caller must read all members.
    pub(crate) async fn query_index(
        &self,
        container: Container,
        selection: Option<(&ScoreRange, usize)>,
    ) -> Result<Option<IndexResult>, Error> {
        if !self.db.node.view().all_support(Feature::MemberIndexes) {
            return Ok(None);
        }
        for width in FILTER_WIDTHS {
            // Fetch extra members, since divergent ones may drop out of the range.
            let fetch_limit = selection.map_or(0, |(_, limit)| {
                limit.saturating_add(width as usize).min(MAX_RANKED_MEMBERS as usize)
            });
            let range = selection.map(|(range, _)| (range.clone(), fetch_limit as u32));
            let query = IndexQuery { container, floor: self.head.floor, width, range };
            let Some((first, others)) = self.fetch_index_pages(query).await? else {
                return Ok(None);
            };
            let Some(divergent) = divergent_tokens(&first, &others) else { continue };
            let Some(merged) = self.read_merged(container, &divergent).await? else {
                return Ok(None);
            };
            let replaced_count = divergent.values().filter(|is_in_first| **is_in_first).count();
            let count = (first.count as usize + merged.len()).saturating_sub(replaced_count);
            let Some((range, limit)) = selection else {
                return Ok(Some(IndexResult { count, members: Vec::new() }));
            };
            // If the first replica's page is full, ignore merged members beyond its end, since unfetched
            // members may precede them.
            let last = first.members.last().filter(|_| first.members.len() == fetch_limit).cloned();
            let is_consistent = |name: &Bytes| {
                divergent.is_empty()
                    || !divergent
                        .contains_key(&(self.key.member_key(container, name).token().get() as u64))
            };
            let consistent_members =
                first.members.into_iter().filter(|(_, name)| is_consistent(name));
            let merged_members = merged
                .into_iter()
                .filter(|rank| last.as_ref().is_none_or(|last| !range.precedes(last, rank)));
            let members = range.select(consistent_members.chain(merged_members).collect(), limit);
            if members.len() == limit || last.is_none() {
                return Ok(Some(IndexResult { count, members }));
            }
            if fetch_limit == MAX_RANKED_MEMBERS as usize {
                break;
            }
        }
        Ok(None)
    }

    /// Queries the replicas' indexes, retrying while they are being built. Returns the first replica's page
    /// separately from the rest.
    async fn fetch_index_pages(
        &self,
        query: IndexQuery,
    ) -> Result<Option<(IndexPage, Vec<IndexPage>)>, Error> {
        for _ in 0..MAX_BUILD_STEPS {
            let scope = self.db.budget.scope();
            let responses = self
                .list_or_query(&self.db.with_budget(&scope), None, 1, Some(&query))
                .await?
                .index_responses;
            if responses.contains(&IndexResponse::Unavailable) {
                break;
            }
            if !responses.contains(&IndexResponse::Building) {
                let into_page = |response| {
                    if let IndexResponse::Ready(page) = response { Some(page) } else { None }
                };
                let mut pages = responses.into_iter().filter_map(into_page);
                return Ok(pages.next().map(|first| (first, pages.collect())));
            }
        }
        Ok(None)
    }

    /// Reads the merged rows for `tokens`, and returns the live members. Returns `None` if two rows share a
    /// token.
    async fn read_merged(
        &self,
        container: Container,
        tokens: &BTreeMap<u64, bool>,
    ) -> Result<Option<Vec<Rank>>, Error> {
        let high_bits = self.key.token().member_range().0.get();
        let tokens: Vec<Token> =
            tokens.keys().map(|&low_bits| Token::new(high_bits | u128::from(low_bits))).collect();
        let mut members = Vec::new();
        for batch in tokens.chunks(BATCH_SIZE) {
            let scope = self.db.budget.scope();
            let db = self.db.with_budget(&scope);
            let pages = try_join_all(
                batch
                    .iter()
                    .map(|&token| self.list_rows(&db, Some(ListPosition::before(token)), 2)),
            )
            .await?;
            for (&token, page) in batch.iter().zip(pages) {
                let mut rows = page.entries.iter().filter(|row| row.key.token() == token);
                let member = rows.next().and_then(|row| self.decode_member(row, container));
                if rows.next().is_some() {
                    return Ok(None);
                }
                let score = |value| {
                    if container == Container::Sorted {
                        Score::from_value(&value)
                    } else {
                        Score(0)
                    }
                };
                members.extend(
                    member.map(|(name, value)| (score(value), Bytes::copy_from_slice(&name))),
                );
            }
        }
        Ok(Some(members))
    }
}

/// Returns the tokens of the members on which replicas differ, and whether the first replica has each.
/// Returns `None` if there are too many for the filters.
fn divergent_tokens(first: &IndexPage, others: &[IndexPage]) -> Option<BTreeMap<u64, bool>> {
    let (mut in_first, mut tokens) = (BTreeSet::new(), BTreeSet::new());
    for other in others {
        let difference = first.filter.difference(&other.filter)?;
        in_first.extend(difference.ours.iter().map(|item| item.token));
        tokens.extend(difference.ours.iter().chain(&difference.theirs).map(|item| item.token));
    }
    Some(tokens.into_iter().map(|token| (token, in_first.contains(&token))).collect())
}
