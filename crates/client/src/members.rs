//! Partial reads of large collections: member pages and score ranges of sorted sets.

use std::ops::{Bound, RangeBounds};

use bytes::Bytes;
use http::Response;
use serde::Deserialize;
use stator_core::types::Document;
use stator_db::json;

use crate::error::ClientError;
use crate::outcome::Effect;
use crate::path::Query;
use crate::transport::Client;

/// The maximum number of members that a node returns per page.
pub(crate) const MAX_PAGE_SIZE: u32 = 4096;

/// One page of a set's or map's members.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberPage {
    /// The members. May be empty even if more pages follow.
    pub members: Document,
    /// The cursor for the next page, or `None` if this is the last page.
    pub next: Option<String>,
}

/// A range query on a sorted set. By default, it selects the 100 lowest-scoring members.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ScoreQuery {
    /// The lowest score.
    pub min: Bound<f64>,
    /// The highest score.
    pub max: Bound<f64>,
    /// Whether the highest score comes first.
    pub is_descending: bool,
    /// The maximum number of members to return, up to 4,096.
    pub limit: u32,
    /// The number of members to skip. It is ignored with `after`.
    pub offset: u64,
    /// The [`ScorePage::next`] of the previous page.
    pub after: Option<String>,
}

/// A page of a sorted set's members, in score order.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct ScorePage {
    /// The members' names and scores.
    pub members: Vec<(Bytes, f64)>,
    /// The cursor for the next page, or `None` if this is the last page.
    pub next: Option<String>,
}

/// A member's place in a sorted set.
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub struct MemberRank {
    /// The number of members before it.
    pub rank: u64,
    /// Its score.
    pub score: f64,
}

#[derive(Deserialize)]
struct ScoredMember {
    member: String,
    score: serde_json::Value,
    rank: Option<u64>,
}

impl ScoredMember {
    fn score(&self) -> Option<f64> {
        self.score.as_f64().or_else(|| self.score.as_str()?.parse().ok())
    }
}

impl Default for ScoreQuery {
    fn default() -> Self {
        Self {
            min: Bound::Unbounded,
            max: Bound::Unbounded,
            is_descending: false,
            limit: 100,
            offset: 0,
            after: None,
        }
    }
}

impl ScoreQuery {
    /// Selects members by a score range such as `5.0..10.0`, lowest first.
    pub fn between(scores: impl RangeBounds<f64>) -> Self {
        Self {
            min: scores.start_bound().cloned(),
            max: scores.end_bound().cloned(),
            ..Self::default()
        }
    }

    /// Selects the `limit` highest-scoring members.
    pub fn top(limit: u32) -> Self {
        Self { is_descending: true, limit, ..Self::default() }
    }

    pub(crate) fn query(&self) -> Query {
        let offset = (self.offset > 0 && self.after.is_none()).then(|| self.offset.to_string());
        let query = page_query(self.after.clone(), self.limit).with("offset", offset);
        with_scores(query, (self.min, self.max)).with("order", Some(order(self.is_descending)))
    }
}

pub(crate) fn order(is_descending: bool) -> String {
    if is_descending { "desc" } else { "asc" }.to_owned()
}

pub(crate) fn with_scores(query: Query, scores: impl RangeBounds<f64>) -> Query {
    let format_bound = |bound: Bound<&f64>| match bound {
        Bound::Included(score) => Some(format!("{score}")),
        Bound::Excluded(score) => Some(format!("({score}")),
        Bound::Unbounded => None,
    };
    query
        .with("min", format_bound(scores.start_bound()))
        .with("max", format_bound(scores.end_bound()))
}

pub(crate) fn page_query(after: Option<String>, limit: u32) -> Query {
    Query::default().with("limit", Some(limit.to_string())).with("after", after)
}

impl Client {
    pub(crate) fn member_page(
        &self,
        response: &Response<Bytes>,
    ) -> Result<MemberPage, ClientError> {
        let members = json::read(response.body())
            .map_err(|error| self.protocol_error(&error.to_string(), Effect::Read))?;
        Ok(MemberPage { members, next: next_cursor(response) })
    }

    pub(crate) fn member_rank(
        &self,
        response: &Response<Bytes>,
    ) -> Result<MemberRank, ClientError> {
        let member = serde_json::from_slice::<ScoredMember>(response.body()).ok();
        let rank = member
            .and_then(|member| Some(MemberRank { rank: member.rank?, score: member.score()? }));
        rank.ok_or_else(|| self.protocol_error("it is not a ranked member", Effect::Read))
    }

    pub(crate) fn score_page(&self, response: &Response<Bytes>) -> Result<ScorePage, ClientError> {
        let parse = |line: ScoredMember| Some((json::bytes(&line.member).ok()?, line.score()?));
        let members = serde_json::from_slice::<Vec<ScoredMember>>(response.body()).ok();
        let members = members.and_then(|members| members.into_iter().map(parse).collect());
        let members = members.ok_or_else(|| {
            self.protocol_error("it is not a list of scored members", Effect::Read)
        })?;
        Ok(ScorePage { members, next: next_cursor(response) })
    }
}

fn next_cursor(response: &Response<Bytes>) -> Option<String> {
    Some(response.headers().get("stator-next")?.to_str().ok()?.to_owned())
}
