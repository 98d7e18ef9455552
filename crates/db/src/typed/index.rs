//! Counts the members of a collection and reads them by score, from the replicas' indexes (rule 26, indexes).
//!
//! ```text
//! ask a quorum's indexes -> compare their filters -> read the members that differ -> correct the first answer
//! ```
//!
//! So the result is that of the merged rows, at a cost that follows the difference and not the size.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::future::try_join_all;
use stator_core::object::Container;
use stator_core::protocol::members::{
    Filter, IndexPage, IndexQuery, IndexResponse, MAX_RANKED_MEMBERS,
};
use stator_core::protocol::request::ListPosition;
use stator_core::token::Token;
use stator_core::types::{Rank, Score, ScoreRange};

use super::{BATCH, TypedObject};
use crate::Error;

/// The widths of the filters that are tried. The first is enough for a few concurrent writes.
const WIDTHS: [u32; 3] = [16, 128, Filter::MAX_WIDTH];

/// How often replicas are asked to go on building their indexes, which is enough for 30 million rows.
const MAX_BUILD_STEPS: usize = 16_384;

/// A collection as a quorum has it.
pub(crate) struct Indexed {
    pub(crate) count: usize,
    pub(crate) members: Vec<Rank>,
}

impl TypedObject<'_> {
    /// The number of members, and the first ones of a range. None if the indexes can't tell, so that the caller must read all
    /// members.
    pub(crate) async fn indexed(
        &self,
        container: Container,
        wanted: Option<(&ScoreRange, usize)>,
    ) -> Result<Option<Indexed>, Error> {
        if !self.db.node.view().outdated.is_empty() {
            return Ok(None);
        }
        for width in WIDTHS {
            // Members that differ may leave the range, so there are spare ones.
            let asked = wanted.map_or(0, |(_, limit)| {
                limit.saturating_add(width as usize).min(MAX_RANKED_MEMBERS as usize)
            });
            let range = wanted.map(|(range, _)| (range.clone(), asked as u32));
            let query = IndexQuery { container, floor: self.head.floor, width, range };
            let Some((first, others)) = self.ask_indexes(query).await? else { return Ok(None) };
            let Some(differing) = differing(&first, &others) else { continue };
            let Some(merged) = self.merged(container, &differing).await? else { return Ok(None) };
            let replaced = differing.values().filter(|is_in_first| **is_in_first).count();
            let count = (first.count as usize + merged.len()).saturating_sub(replaced);
            let Some((range, limit)) = wanted else {
                return Ok(Some(Indexed { count, members: Vec::new() }));
            };
            // The first replica may have members after its last one that precede merged ones.
            let last = first.members.last().filter(|_| first.members.len() == asked).cloned();
            let is_equal = |name: &Bytes| {
                differing.is_empty()
                    || !differing
                        .contains_key(&(self.key.member_key(container, name).token().get() as u64))
            };
            let equal = first.members.into_iter().filter(|(_, name)| is_equal(name));
            let known = merged
                .into_iter()
                .filter(|rank| last.as_ref().is_none_or(|last| !range.precedes(last, rank)));
            let members = range.select(equal.chain(known).collect(), limit);
            if members.len() == limit || last.is_none() {
                return Ok(Some(Indexed { count, members }));
            }
            if asked == MAX_RANKED_MEMBERS as usize {
                break;
            }
        }
        Ok(None)
    }

    /// The answer of one replica, and those of the others.
    async fn ask_indexes(
        &self,
        query: IndexQuery,
    ) -> Result<Option<(IndexPage, Vec<IndexPage>)>, Error> {
        for _ in 0..MAX_BUILD_STEPS {
            let scope = self.db.budget.scope();
            let answers = self
                .ask(&self.db.with_budget(&scope), (None, 1), Some(&query))
                .await?
                .index_responses;
            if answers.contains(&IndexResponse::Unavailable) {
                break;
            }
            if !answers.contains(&IndexResponse::Building) {
                let ready = |answer| {
                    if let IndexResponse::Ready(page) = answer { Some(page) } else { None }
                };
                let mut pages = answers.into_iter().filter_map(ready);
                return Ok(pages.next().map(|first| (first, pages.collect())));
            }
        }
        Ok(None)
    }

    /// The merged rows with these tokens, as far as they are members. None if two of them share a token.
    async fn merged(
        &self,
        container: Container,
        tokens: &BTreeMap<u64, bool>,
    ) -> Result<Option<Vec<Rank>>, Error> {
        let upper = self.key.token().member_range().0.get();
        let tokens: Vec<Token> =
            tokens.keys().map(|&lower| Token::new(upper | u128::from(lower))).collect();
        let mut members = Vec::new();
        for batch in tokens.chunks(BATCH) {
            let scope = self.db.budget.scope();
            let db = self.db.with_budget(&scope);
            let pages = try_join_all(
                batch.iter().map(|&token| self.rows(&db, Some(ListPosition::before(token)), 2)),
            )
            .await?;
            for (&token, page) in batch.iter().zip(pages) {
                let mut rows = page.entries.iter().filter(|row| row.key.token() == token);
                let member = rows.next().and_then(|row| self.member_in(row, container));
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

/// The tokens of the members on which replicas differ, and whether the first replica has each. None if they are too many
/// for the filters.
fn differing(first: &IndexPage, others: &[IndexPage]) -> Option<BTreeMap<u64, bool>> {
    let (mut ours, mut all) = (BTreeSet::new(), BTreeSet::new());
    for other in others {
        let difference = first.filter.difference(&other.filter)?;
        ours.extend(difference.ours.iter().map(|item| item.token));
        all.extend(difference.ours.iter().chain(&difference.theirs).map(|item| item.token));
    }
    Some(all.into_iter().map(|token| (token, ours.contains(&token))).collect())
}
