//! Reads and trims a sorted set by score and by position, in any bucket.

use std::slice;

use bytes::Bytes;
use stator_core::object::{Container, ObjectKey};
use stator_core::types::{Document, Kind, Positions, Rank, Score, ScoreRange, Update, parse_score};

use crate::typed::{self, Selection, TypedObject};
use crate::{Db, Error, Expiry, MEMBER_BYTES};

impl Db<'_> {
    /// Returns the members at these positions within a score range.
    pub async fn range_by_score(
        &self,
        key: &ObjectKey,
        range: &ScoreRange,
        positions: Positions,
    ) -> Result<Vec<Rank>, Error> {
        // Without an index, only the members up to the last position are kept in memory.
        let Some(positions) = positions.reversed().filter(|_| range.after.is_none()) else {
            return Ok(self.select(key, range, positions, false).await?.members);
        };
        let range = ScoreRange { is_descending: !range.is_descending, ..range.clone() };
        let mut members = self.select(key, &range, positions, false).await?.members;
        members.reverse();
        Ok(members)
    }

    /// Removes the members at these positions within a score range, and returns their number. A member stays if a
    /// concurrent write may have moved it out of the selection. A strong key needs a [`crate::Draft`] for that.
    pub async fn trim(
        &self,
        key: &ObjectKey,
        range: &ScoreRange,
        positions: Positions,
    ) -> Result<usize, Error> {
        let members = self.range_by_score(key, range, positions).await?.into_iter();
        let outcome = if key.bucket().is_strong() {
            let update = Update::Scores(members.map(|(_, name)| (name, None)).collect());
            self.update(key, &update, Expiry::Default).await?
        } else {
            // Any other score may have another position.
            let bounds = |score| {
                if positions == Positions::ALL { range.min..=range.max } else { score..=score }
            };
            let members = members.map(|(score, name)| (name, bounds(score))).collect();
            typed::trim(self, key, &members).await?
        };
        Ok(match (outcome.before, outcome.after) {
            (Some(Document::Sorted(before)), Some(Document::Sorted(after))) => {
                before.keys().filter(|name| !after.contains_key(*name)).count()
            }
            (before, _) => before.map_or(0, |members| members.len()),
        })
    }

    pub async fn count_by_score(
        &self,
        key: &ObjectKey,
        range: &ScoreRange,
    ) -> Result<usize, Error> {
        Ok(self.select(key, range, Positions::NONE, true).await?.range_count.unwrap_or(0))
    }

    /// Returns a member's position, counted from 0, and its score.
    pub async fn rank(
        &self,
        key: &ObjectKey,
        name: &Bytes,
        is_descending: bool,
    ) -> Result<Option<(usize, Score)>, Error> {
        if key.bucket().is_strong() {
            let all = ScoreRange::all(is_descending);
            let mut members =
                self.range_by_score(key, &all, Positions::ALL).await?.into_iter().enumerate();
            return Ok(members.find(|(_, rank)| rank.1 == name).map(|(at, rank)| (at, rank.0)));
        }
        let Some(score) = self.score(key, name).await? else { return Ok(None) };
        // The member itself comes first in this range, unless its score has changed since the read.
        let next_name = [name, &[0][..]].concat().into();
        let range = ScoreRange { after: Some((score, next_name)), ..ScoreRange::all(true) };
        let Selection { count, range_count, members } =
            self.select(key, &range, Positions::page(0, 1), true).await?;
        let is_in_range = members == [(score, name.clone())]
            || match self.score(key, name).await? {
                Some(new_score) => new_score <= score,
                None => return Ok(None),
            };
        let range_count = range_count.unwrap_or(0);
        let position = if is_descending {
            count.saturating_sub(range_count + usize::from(!is_in_range))
        } else {
            range_count.saturating_sub(is_in_range.into())
        };
        Ok(Some((position, score)))
    }

    async fn score(&self, key: &ObjectKey, name: &Bytes) -> Result<Option<Score>, Error> {
        let members = self.members(key, Kind::Sorted, slice::from_ref(name)).await?;
        Ok(into_ranks(members).pop().map(|(score, _)| score))
    }

    async fn select(
        &self,
        key: &ObjectKey,
        range: &ScoreRange,
        positions: Positions,
        needs_range_count: bool,
    ) -> Result<Selection, Error> {
        if key.bucket().is_strong() {
            let members = into_ranks(self.document(key, Kind::Sorted).await?);
            let (count, members) = (members.len(), range.select(members, usize::MAX));
            let range_count = Some(members.len());
            return Ok(Selection { count, range_count, members: positions.take(members) });
        }
        let object = TypedObject::read(self, key).await?.require_kind(Kind::Sorted).await?;
        if object.head.container(self.now()) != Some(Container::Sorted) {
            return Ok(Selection::default());
        }
        let indexed =
            Box::pin(object.query_index(Container::Sorted, Some((range, positions)))).await?;
        match indexed.filter(|selection| selection.range_count.is_some() || !needs_range_count) {
            Some(selection) => {
                let bytes = selection.members.iter().map(|(_, name)| MEMBER_BYTES + name.len());
                self.budget.reserve(bytes.sum()).await.map(|()| selection)
            }
            None => Box::pin(object.scan_by_score(range, positions)).await,
        }
    }
}

fn into_ranks(document: Option<Document>) -> Vec<Rank> {
    let Some(Document::Sorted(members)) = document else { return Vec::new() };
    let score = |text: Bytes| Score::new(parse_score(&text).unwrap_or_default());
    members.into_iter().map(|(name, text)| (score(text), name)).collect()
}
