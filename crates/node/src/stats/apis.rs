//! Request counts, outcomes and latencies for each API.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use stator_core::object::ObjectState;
use stator_core::protocol::request::{
    ClientResult, Operation, RequestError, Response, StrongOutcome,
};
use stator_core::strong::Work;
use stator_core::time::WallTime;

use super::histogram::{Distribution, LatencyHistogram};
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

    /// The name used in logs and metrics.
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

    pub(crate) const fn from_operation(operation: &Operation) -> Self {
        match operation {
            Operation::Get { .. } => Self::Get,
            Operation::Put(_) if !operation.is_delete() => Self::Put,
            Operation::Put(_) | Operation::Delete { .. } => Self::Delete,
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
    /// The request would fail on any node: it has an invalid context or quorum, its condition is unmet, or
    /// there are too many siblings.
    Invalid,
    /// The cluster could not execute the request, and it had no effect.
    Refused,
    /// The request timed out: a write may still take effect, and a read has no result.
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

    pub(crate) fn from_result(kind: OperationKind, result: &ClientResult, now: WallTime) -> Self {
        match result {
            Ok(Response::Get(response)) => Self::from_state(&response.state, now),
            Ok(Response::Strong(response)) => match &response.outcome {
                StrongOutcome::Refused(..) => Self::Invalid,
                StrongOutcome::State(state) if kind == OperationKind::Get => match &state.legacy {
                    Some(object) => Self::from_state(object, now),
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

    fn from_state(state: &ObjectState, now: WallTime) -> Self {
        match state.count_visible(now).values {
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
pub(crate) struct ApiCounters([PerApiCounters; Api::ALL.len()]);

/// Aligned to its own cache lines, since each API has its own threads.
#[derive(Debug, Default)]
#[repr(align(128))]
struct PerApiCounters {
    by_kind: [PerKindCounters; OperationKind::ALL.len()],
    slow: AtomicU64,
}

#[derive(Debug, Default)]
struct PerKindCounters {
    outcomes: [AtomicU64; RequestOutcome::ALL.len()],
    latency: LatencyHistogram,
}

impl ApiCounters {
    pub(crate) fn record(
        &self,
        api: Api,
        kind: OperationKind,
        outcome: RequestOutcome,
        elapsed: Duration,
    ) {
        let counters = &self.0[api as usize].by_kind[kind as usize];
        counters.outcomes[outcome as usize].fetch_add(1, Ordering::Relaxed);
        counters.latency.add(micros(elapsed));
    }

    /// Counts a request above the slow log's threshold.
    pub(crate) fn record_slow(&self, api: Api) {
        self.0[api as usize].slow.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn read(&self) -> Vec<ApiStats> {
        let to_stats = |(api, per_api): (Api, &PerApiCounters)| ApiStats {
            api,
            slow: per_api.slow.load(Ordering::Relaxed),
            requests: OperationKind::ALL
                .into_iter()
                .zip(&per_api.by_kind)
                .map(|(kind, per_kind)| RequestStats {
                    kind,
                    outcomes: RequestOutcome::ALL
                        .into_iter()
                        .zip(&per_kind.outcomes)
                        .map(|(outcome, count)| (outcome, count.load(Ordering::Relaxed)))
                        .collect(),
                    micros: per_kind.latency.read(),
                })
                .collect(),
        };
        Api::ALL.into_iter().zip(&self.0).map(to_stats).collect()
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
    pub kind: OperationKind,
    /// How often each outcome occurred.
    pub outcomes: Vec<(RequestOutcome, u64)>,
    /// How long the requests took at this node, whatever their outcome, in microseconds.
    pub micros: Distribution,
}

#[cfg(test)]
mod tests;
