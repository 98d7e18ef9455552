//! What clients asked of each API, the outcomes, and how long the requests took.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use stator_core::object::ObjectState;
use stator_core::protocol::request::{
    ClientResult, Operation, RequestError, Response, StrongOutcome,
};
use stator_core::strong::Work;
use stator_core::time::WallTime;

use super::histogram::{Distribution, Micros};
use super::micros;

/// The API that a request came through.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Api {
    Http,
    /// The Redis protocol.
    Resp,
    Native,
    /// A program that embeds the node.
    #[default]
    Embedded,
}

impl Api {
    pub const ALL: [Self; 4] = [Self::Http, Self::Resp, Self::Native, Self::Embedded];

    /// The name in logs and figures.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Resp => "resp",
            Self::Native => "native",
            Self::Embedded => "embedded",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperationKind {
    Get,
    Put,
    Delete,
    /// A page of a listing.
    List,
}

impl OperationKind {
    pub const ALL: [Self; 4] = [Self::Get, Self::Put, Self::Delete, Self::List];

    pub(crate) const fn of(operation: &Operation) -> Self {
        match operation {
            Operation::Get { .. } => Self::Get,
            Operation::Put(_) => Self::Put,
            Operation::Delete { .. } => Self::Delete,
            Operation::List(_) | Operation::Keys(_) | Operation::Changes(_) => Self::List,
            Operation::Strong(request) => match request.work {
                Work::Read | Work::Repair => Self::Get,
                Work::Write(_) => Self::Put,
            },
        }
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Put => "put",
            Self::Delete => "delete",
            Self::List => "list",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestOutcome {
    /// A value, a page or an acknowledgement.
    Done,
    /// A get found nothing: the object was never written, or was deleted, or has expired.
    NotFound,
    /// A get found several versions.
    Conflict,
    /// No node can carry out the request as it stands, because of its context, its condition, its quorum, or too
    /// many siblings.
    Invalid,
    /// The cluster could not carry out the request; nothing was done.
    Refused,
    /// Answers were too late: a write may still appear, and a read has no answer.
    Indeterminate,
}

impl RequestOutcome {
    pub const ALL: [Self; 6] = [
        Self::Done,
        Self::NotFound,
        Self::Conflict,
        Self::Invalid,
        Self::Refused,
        Self::Indeterminate,
    ];

    pub(crate) fn of(kind: OperationKind, reply: &ClientResult, at: WallTime) -> Self {
        match reply {
            Ok(Response::Get(got)) => Self::found(&got.state, at),
            Ok(Response::Strong(done)) => match &done.outcome {
                StrongOutcome::Refused(..) => Self::Invalid,
                StrongOutcome::State(state) if kind == OperationKind::Get => match &state.legacy {
                    Some(object) => Self::found(object, at),
                    None if state.value().is_none() => Self::NotFound,
                    None => Self::Done,
                },
                StrongOutcome::State(_) | StrongOutcome::Duplicate { .. } => Self::Done,
            },
            Ok(_) => Self::Done,
            Err(RequestError::Forgotten) => Self::Indeterminate,
            Err(error) if error.is_timeout() => Self::Indeterminate,
            Err(
                RequestError::Context(_)
                | RequestError::Quorum(_)
                | RequestError::Changed { .. }
                | RequestError::MajorityOnly
                | RequestError::TooManySiblings { .. },
            ) => Self::Invalid,
            Err(_) => Self::Refused,
        }
    }

    fn found(state: &ObjectState, at: WallTime) -> Self {
        match state.count_visible(at).values {
            0 => Self::NotFound,
            1 => Self::Done,
            _ => Self::Conflict,
        }
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::NotFound => "not_found",
            Self::Conflict => "conflict",
            Self::Invalid => "invalid",
            Self::Refused => "refused",
            Self::Indeterminate => "indeterminate",
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct ApiCounters([OneApi; Api::ALL.len()]);

/// Aligned to its own cache lines, since each API has its own threads.
#[derive(Debug, Default)]
#[repr(align(128))]
struct OneApi {
    each: [OneKind; OperationKind::ALL.len()],
    slow: AtomicU64,
}

#[derive(Debug, Default)]
struct OneKind {
    outcome: [AtomicU64; RequestOutcome::ALL.len()],
    took: Micros,
}

impl ApiCounters {
    pub(crate) fn answered(
        &self,
        api: Api,
        asked: OperationKind,
        outcome: RequestOutcome,
        took: Duration,
    ) {
        let kind = &self.0[api as usize].each[asked as usize];
        kind.outcome[outcome as usize].fetch_add(1, Ordering::Relaxed);
        kind.took.add(micros(took));
    }

    /// Counts a request above the slow log's threshold.
    pub(crate) fn slow(&self, api: Api) {
        self.0[api as usize].slow.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn read(&self) -> Vec<ApiStats> {
        let of = |(api, counted): (Api, &OneApi)| ApiStats {
            api,
            slow: counted.slow.load(Ordering::Relaxed),
            requests: OperationKind::ALL
                .into_iter()
                .zip(&counted.each)
                .map(|(asked, kind)| RequestStats {
                    asked,
                    outcome: RequestOutcome::ALL
                        .into_iter()
                        .zip(&kind.outcome)
                        .map(|(outcome, count)| (outcome, count.load(Ordering::Relaxed)))
                        .collect(),
                    micros: kind.took.read(),
                })
                .collect(),
        };
        Api::ALL.into_iter().zip(&self.0).map(of).collect()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiStats {
    pub api: Api,
    /// Requests above the slow log's threshold.
    pub slow: u64,
    pub requests: Vec<RequestStats>,
}

/// Requests of one kind through one API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestStats {
    pub asked: OperationKind,
    /// How often each outcome occurred.
    pub outcome: Vec<(RequestOutcome, u64)>,
    /// How long the requests took at this node, whatever their outcome, in microseconds.
    pub micros: Distribution,
}

#[cfg(test)]
mod tests;
