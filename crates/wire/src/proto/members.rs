//! Queries to a collection's index, and their responses.

use stator_core::object::Container;
use stator_core::protocol::members::{
    Filter, IndexPage, IndexQuery, IndexResponse, MAX_RANKED_MEMBERS,
};
use stator_core::time::Stamp;
use stator_core::types::{Positions, Rank, Score, ScoreRange};

use super::field::{in_range, known_kind};
use super::generated::peer::{
    IndexQueryMessage, IndexResponseMessage, PositionsMessage, RankMessage, ScoreRangeMessage,
};
use crate::error::WireError;

impl From<&Rank> for RankMessage {
    fn from((score, name): &Rank) -> Self {
        Self { score: score.0, name: name.clone() }
    }
}

fn decode_rank(message: RankMessage) -> Rank {
    (Score(message.score), message.name)
}

impl From<&IndexQuery> for IndexQueryMessage {
    fn from(query: &IndexQuery) -> Self {
        let range = query.range.as_ref().map(|(range, limit)| ScoreRangeMessage {
            min: range.min.0,
            max: range.max.0,
            is_descending: range.is_descending,
            after: range.after.as_ref().map(Into::into),
            limit: *limit,
        });
        Self {
            container: query.container as u32,
            floor: query.floor.to_bits(),
            width: query.width,
            range,
            positions: query
                .positions
                .map(|Positions { first, last }| PositionsMessage { first, last }),
        }
    }
}

impl TryFrom<IndexQueryMessage> for IndexQuery {
    type Error = WireError;

    fn try_from(query: IndexQueryMessage) -> Result<Self, WireError> {
        let range =
            query.range.map(|ScoreRangeMessage { min, max, is_descending, after, limit }| {
                let range = ScoreRange {
                    min: Score(min),
                    max: Score(max),
                    is_descending,
                    after: after.map(decode_rank),
                };
                Ok::<_, WireError>((
                    range,
                    in_range("index_query.limit", limit, 0, MAX_RANKED_MEMBERS)?,
                ))
            });
        Ok(Self {
            container: known_kind(
                "index_query.container",
                Container::ALL.get(query.container as usize).copied(),
            )?,
            floor: Stamp::from_bits(query.floor),
            width: in_range("index_query.width", query.width, 1, Filter::MAX_WIDTH)?
                .next_power_of_two(),
            range: range.transpose()?,
            positions: query
                .positions
                .map(|PositionsMessage { first, last }| Positions { first, last }),
        })
    }
}

impl From<&IndexResponse> for IndexResponseMessage {
    fn from(response: &IndexResponse) -> Self {
        let IndexResponse::Ready(page) = response else {
            return Self { is_building: *response == IndexResponse::Building, ..Self::default() };
        };
        let members = page.members.iter().map(Into::into).collect();
        Self {
            is_building: false,
            filter: Some(page.filter.encode()),
            count: page.count,
            members,
            range_count: page.range_count,
            scores: page.filter.scores(),
        }
    }
}

impl From<IndexResponseMessage> for IndexResponse {
    fn from(response: IndexResponseMessage) -> Self {
        match response.filter.as_deref().and_then(|cells| Filter::decode(cells, &response.scores)) {
            Some(filter) => {
                let members = response.members.into_iter().map(decode_rank).collect();
                Self::Ready(IndexPage {
                    count: response.count,
                    filter,
                    members,
                    range_count: response.range_count,
                })
            }
            None if response.is_building => Self::Building,
            None => Self::Unavailable,
        }
    }
}
