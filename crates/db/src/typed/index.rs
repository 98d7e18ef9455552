//! Uses the replicas' indexes to count a collection's members and to read them by score and position (safety rule 26,
//! indexes).
//!
//! ```text
//! query a quorum's indexes -> compare their filters -> read the members that differ -> correct the first response
//! ```
//!
//! The result equals that of merging all rows, but its cost depends on how much the replicas differ, not on
//! the collection's size.

mod window;

use bytes::Bytes;
use futures_util::future::try_join_all;
use stator_core::feature::Feature;
use stator_core::object::Container;
use stator_core::protocol::members::{
    Filter, IndexPage, IndexQuery, IndexResponse, MAX_RANKED_MEMBERS,
};
use stator_core::protocol::request::ListPosition;
use stator_core::token::Token;
use stator_core::types::{MAX_SMALL_MEMBERS, Positions, Score, ScoreRange};

use self::window::Divergence;
use super::{BATCH_SIZE, Selection, TypedObject};
use crate::Error;

/// The filter widths to try, in order. The first is enough for a few concurrent writes.
const FILTER_WIDTHS: [u32; 3] = [16, 128, Filter::MAX_WIDTH];

/// The maximum number of requests while replicas build their indexes. Enough for 30 million rows.
const MAX_BUILD_STEPS: usize = 16_384;

impl TypedObject<'_> {
    /// Returns the member count and some members of a range. Returns `None` if the indexes can't provide
    /// them, in which case the caller must read all members.
    pub(crate) async fn query_index(
        &self,
        container: Container,
        selection: Option<(&ScoreRange, Positions)>,
    ) -> Result<Option<Selection>, Error> {
        let view = self.db.node.view();
        if self.reply.members.is_some() {
            return Ok(None);
        }
        let has_positions = view.all_support(Feature::RankPositions);
        for width in FILTER_WIDTHS {
            // Older releases return a range from its start. Fetch extra members, since divergent ones may drop out.
            let limit = |positions: Positions| {
                let len = positions.max_len().filter(|_| !has_positions).unwrap_or(usize::MAX);
                len.saturating_add(width as usize).min(MAX_RANKED_MEMBERS as usize) as u32
            };
            let query = IndexQuery {
                container,
                floor: self.head.floor,
                width,
                range: selection.map(|(range, positions)| (range.clone(), limit(positions))),
                positions: selection.map(|(_, positions)| positions).filter(|_| has_positions),
            };
            let Some((first, others)) = self.fetch_index_pages(&query).await? else { break };
            let Some(divergence) = find_divergence(&first, &others) else { continue };
            // The members that differ are read later, when another command may have changed them.
            if !divergence.is_empty()
                && window::merged_count(&first, &Divergence::new()) <= MAX_SMALL_MEMBERS
                && let Some(whole) = self.reread_whole().await?
                && whole.head.container(self.db.now()) == Some(container)
            {
                return whole.select_from_snapshot(selection).await.map(Some);
            }
            let Some(divergence) = self.read_merged(container, divergence).await? else { break };
            let Some((_, positions)) = selection else {
                let count = window::merged_count(&first, &divergence);
                return Ok(Some(Selection { count, ..Selection::default() }));
            };
            let token_of = |name: &Bytes| self.key.member_key(container, name).token().get() as u64;
            let selected = window::select(&query, positions, &first, &divergence, token_of);
            if selected.is_some() || first.members.len() == MAX_RANKED_MEMBERS as usize {
                return Ok(selected);
            }
        }
        Ok(None)
    }

    /// Answers a query from the members that were read with the head.
    async fn select_from_snapshot(
        &self,
        selection: Option<(&ScoreRange, Positions)>,
    ) -> Result<Selection, Error> {
        if let Some((range, positions)) = selection {
            return Box::pin(self.scan_by_score(range, positions)).await;
        }
        let count = Box::pin(self.count_once(usize::MAX)).await?.unwrap_or(0);
        Ok(Selection { count, ..Selection::default() })
    }

    /// Queries the replicas' indexes, retrying while they are being built. Returns the first replica's page
    /// separately from the rest.
    async fn fetch_index_pages(
        &self,
        query: &IndexQuery,
    ) -> Result<Option<(IndexPage, Vec<IndexPage>)>, Error> {
        for _ in 0..MAX_BUILD_STEPS {
            let scope = self.db.budget.scope();
            let responses = self
                .list_or_query(&self.db.with_budget(&scope), None, 1, Some(query))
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

    /// Adds the names and merged scores of the divergent members. Returns `None` if two rows share a token.
    async fn read_merged(
        &self,
        container: Container,
        mut divergence: Divergence,
    ) -> Result<Option<Divergence>, Error> {
        let high_bits = self.key.token().member_range().0.get();
        let tokens: Vec<Token> = divergence
            .keys()
            .map(|&low_bits| Token::new(high_bits | u128::from(low_bits)))
            .collect();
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
                let (row, None) = (rows.next(), rows.next()) else { return Ok(None) };
                let member = divergence.entry(token.get() as u64).or_default();
                // Copy the name, since a slice would keep its whole row in memory.
                member.name = row
                    .and_then(|row| row.key.member())
                    .map(|(_, name)| Bytes::copy_from_slice(&name));
                member.merged_score =
                    row.and_then(|row| self.decode_member(row, container)).map(|(_, value)| {
                        if container == Container::Sorted {
                            Score::from_value(&value)
                        } else {
                            Score(0)
                        }
                    });
            }
        }
        Ok(Some(divergence))
    }
}

/// Finds the members on which replicas differ. Returns `None` if there are too many for the filters.
fn find_divergence(first: &IndexPage, others: &[IndexPage]) -> Option<Divergence> {
    let mut divergence = Divergence::new();
    for other in others {
        let difference = first.filter.difference(&other.filter)?;
        for item in difference.ours {
            divergence.entry(item.token).or_default().first_score = Some(Score(item.score));
        }
        for item in difference.theirs {
            divergence.entry(item.token).or_default();
        }
    }
    Some(divergence)
}
