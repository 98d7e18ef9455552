//! Corrects one replica's window of a score range for the members on which the replicas differ.

use std::collections::BTreeMap;

use bytes::Bytes;
use stator_core::protocol::members::{IndexPage, IndexQuery};
use stator_core::types::{Positions, Rank, Score, ScoreRange};

use crate::typed::Selection;

/// The members on which the replicas differ, by token.
pub(super) type Divergence = BTreeMap<u64, DivergentMember>;

#[derive(Clone, Debug, Default)]
pub(super) struct DivergentMember {
    /// Unknown if no listed replica has the row.
    pub(super) name: Option<Bytes>,
    /// Its score on the first replica, if it is a member there.
    pub(super) first_score: Option<Score>,
    /// Its score in the merged row, if that has a value.
    pub(super) merged_score: Option<Score>,
}

/// The size of the merged collection.
pub(super) fn merged_count(first: &IndexPage, divergence: &Divergence) -> usize {
    let count = |has: fn(&DivergentMember) -> bool| {
        divergence.values().filter(|member| has(member)).count()
    };
    (first.count as usize + count(|member| member.merged_score.is_some()))
        .saturating_sub(count(|member| member.first_score.is_some()))
}

/// Returns the merged members at `positions`, or `None` if some may lie outside the first replica's window.
pub(super) fn select(
    query: &IndexQuery,
    positions: Positions,
    first: &IndexPage,
    divergence: &Divergence,
    token_of: impl Fn(&Bytes) -> u64,
) -> Option<Selection> {
    let (range, limit) = query.range.as_ref()?;
    let start = first.range_count.map_or(0, |count| query.window(count as usize).start);
    let is_at_end = match first.range_count {
        Some(count) => start + first.members.len() >= count as usize,
        None => first.members.len() < *limit as usize,
    };
    // The window shows nothing about the members beyond its edges.
    let near_edge = first.members.first().filter(|_| start > 0);
    let far_edge = first.members.last().filter(|_| !is_at_end);
    let is_before = |rank: &&Rank| near_edge.is_some_and(|edge| range.precedes(rank, edge));
    let is_beyond = |rank: &&Rank| far_edge.is_some_and(|edge| range.precedes(edge, rank));

    let merged = |member: &DivergentMember| member.merged_score.zip(member.name.clone());
    let added: Vec<Rank> =
        divergence.values().filter_map(merged).filter(|rank| range.contains(rank)).collect();
    let removed = match first.range_count {
        Some(_) => outdated_ranks(divergence, range, near_edge)?,
        None => Vec::new(),
    };
    let start = (start + added.iter().filter(is_before).count())
        .checked_sub(removed.iter().filter(is_before).count())?;
    let is_agreed =
        |(_, name): &&Rank| divergence.is_empty() || !divergence.contains_key(&token_of(name));
    let inside = added.iter().filter(|rank| !is_before(rank) && !is_beyond(rank));
    let mut members = range.select(
        first.members.iter().filter(is_agreed).chain(inside).cloned().collect(),
        usize::MAX,
    );

    let range_count = match first.range_count {
        Some(count) => Some((count as usize + added.len()).checked_sub(removed.len())?),
        None => is_at_end.then_some(members.len()),
    };
    let wanted = positions.resolve(range_count.or(positions.max_len())?);
    let members = if wanted.is_empty() {
        Vec::new()
    } else {
        let wanted = wanted.start.checked_sub(start)?..wanted.end - start;
        members.get(wanted.clone())?;
        members.drain(wanted).collect()
    };
    Some(Selection { count: merged_count(first, divergence), range_count, members })
}

/// The first replica's entries in `range` for divergent members. Returns `None` if an unknown name would decide a tie.
fn outdated_ranks(
    divergence: &Divergence,
    range: &ScoreRange,
    edge: Option<&Rank>,
) -> Option<Vec<Rank>> {
    let mut ranks = Vec::new();
    for member in divergence.values() {
        let Some(score) = member.first_score else { continue };
        if member.name.is_none() && range.after.iter().chain(edge).any(|rank| rank.0 == score) {
            return None;
        }
        ranks.push((score, member.name.clone().unwrap_or_default()));
    }
    ranks.retain(|rank| range.contains(rank));
    Some(ranks)
}

#[cfg(test)]
mod tests;
