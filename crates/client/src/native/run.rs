//! Runs one request, with retries and hedging.
//!
//! ```text
//! nodes in order   first ── response ────────────> done
//!                    │ not sent, or refused and safe: the next node, at once
//!                    │ a slow read:                   the next node as well (a hedge), and later another
//!                    │ a write, sent but unanswered:  indeterminate, no other node is asked
//!                    └ all nodes tried:               back off, then start over, within the deadline and the budget
//! ```

use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use stator_core::identity::NodeId;
use stator_wire::client::{CallError, CallRequest, CallResponse, Denial, NodeResponse};

use super::discovery::dial_error;
use super::failure::{Retry, client_error};
use super::latency::Latencies;
use super::link::{LinkError, display_address};
use crate::error::ClientError;
use crate::native::inner::Inner;
use crate::outcome::Effect;
use crate::retry::jitter;

/// How long to wait past the deadline, so that the node can report the outcome itself.
const GRACE_PERIOD: Duration = Duration::from_secs(1);
/// The backoff after the first round. It quadruples with each round.
const INITIAL_BACKOFF: Duration = Duration::from_millis(10);
/// A read gets its late hedge once it is this much slower than usual, however long its timeout.
const LATE_HEDGE_MARGIN: Duration = Duration::from_secs(1);
/// The maximum number of passes over all nodes.
const MAX_ROUNDS: u32 = 4;

/// A request, ready to be sent to any node.
pub(crate) struct Request<'a> {
    pub(crate) call: CallRequest,
    pub(crate) effect: Effect,
    pub(crate) nodes: Vec<NodeId>,
    pub(crate) deadline: Instant,
    pub(crate) inner: &'a Inner,
}

/// A response and the node that sent it.
pub(crate) struct SourcedResponse {
    pub(crate) response: CallResponse,
    pub(crate) node: NodeId,
}

/// Why a request failed.
pub(crate) struct Failure {
    pub(crate) error: ClientError,
    /// Whether every node was unreachable, in which case the caller may fall back to HTTP.
    pub(crate) all_unreachable: bool,
}

enum Attempt {
    Response(NodeId, NodeResponse),
    /// The call was never sent.
    NotSent(ClientError),
    /// The call was sent, and its outcome is unknown.
    Unknown(ClientError),
}

/// A read's next chance to ask one more node.
#[derive(Clone, Copy)]
enum Hedge {
    /// After the usual latency, from the hedge budget.
    Early,
    /// Well after that, from the retry budget. It is free if the node has stopped answering reads.
    /// That node is hung rather than busy, and would otherwise fail all reads of a burst that exceeds both budgets.
    Late,
}

#[derive(Debug, PartialEq, Eq)]
struct HedgeTimes {
    early: Instant,
    late: Instant,
    /// A node is hung if it has answered nothing from then on. It may have answered the first reads of a burst.
    hung_since: Instant,
}

impl HedgeTimes {
    /// Reads that waited for a hung node raise the `usual` latency, so half of the time is kept whatever that is.
    fn new(started_at: Instant, usual: Duration, deadline: Instant) -> Self {
        let half = deadline.saturating_duration_since(started_at) / 2;
        let late = half.min(usual + LATE_HEDGE_MARGIN);
        Self {
            early: started_at + usual.min(late),
            late: started_at + late,
            hung_since: started_at + late / 2,
        }
    }
}

impl Request<'_> {
    /// Retries the request until it succeeds, fails permanently, or has an unknown outcome.
    pub(crate) async fn run(self) -> Result<SourcedResponse, Failure> {
        let (mut all_unreachable, mut rounds, mut backoff) = (true, 1, INITIAL_BACKOFF);
        loop {
            let (failure, retry) = match self.round(all_unreachable).await {
                Ok(response) => {
                    self.inner.budget.record_success();
                    return Ok(response);
                }
                Err(failure) => failure,
            };
            let is_exhausted = rounds == MAX_ROUNDS || Instant::now() + backoff >= self.deadline;
            if is_exhausted || retry != Retry::Anywhere {
                return Err(failure);
            }
            // A round that reached no node has added no load, and must not delay the fallback to HTTP.
            let delay = if failure.all_unreachable {
                Some(backoff)
            } else {
                self.inner.budget.reserve(
                    Instant::now(),
                    backoff + jitter(backoff / 2),
                    self.deadline,
                )
            };
            let Some(delay) = delay else { return Err(failure) };
            self.inner.refresh(None);
            tokio::time::sleep(delay).await;
            (all_unreachable, rounds, backoff) = (failure.all_unreachable, rounds + 1, 4 * backoff);
        }
    }

    /// Tries the nodes in order, and hedges a slow read.
    async fn round(&self, unreachable_so_far: bool) -> Result<SourcedResponse, (Failure, Retry)> {
        let started_at = Instant::now();
        let mut candidates = self.nodes.iter().copied();
        let mut attempts = FuturesUnordered::new();
        let mut all_unreachable = unreachable_so_far;
        let mut last_error: Option<(ClientError, Retry)> = None;
        let mut remaining_retries = u32::MAX;
        let mut hedge = (self.effect == Effect::Read).then_some(Hedge::Early);
        let hedge_delay = hedge.map_or(Duration::ZERO, |_| self.latencies().start_read());
        let times = HedgeTimes::new(started_at, hedge_delay, self.deadline);
        let mut hedge_timer = std::pin::pin!(tokio::time::sleep_until(times.early.into()));
        let mut awaited = candidates.next();
        attempts.extend(awaited.map(|node| self.attempt(node)));
        loop {
            let attempt = tokio::select! {
                biased;
                Some(attempt) = attempts.next() => attempt,
                () = &mut hedge_timer, if hedge.is_some() && !attempts.is_empty() => {
                    let now = Instant::now();
                    let is_allowed = if let Some(Hedge::Early) = hedge.take() {
                        hedge = Some(Hedge::Late);
                        hedge_timer.as_mut().reset(times.late.into());
                        self.latencies().try_hedge()
                    } else {
                        let is_hung = awaited
                            .is_some_and(|node| self.latencies().is_silent_since(node, times.hung_since));
                        now < self.deadline && (is_hung || self.inner.budget.try_take(now))
                    };
                    if is_allowed {
                        attempts.extend(candidates.next().map(|node| self.attempt(node)));
                    }
                    continue;
                }
                else => break,
            };
            let (error, retry) = match attempt {
                Attempt::Response(responder, NodeResponse { ring, outcome, .. }) => {
                    all_unreachable = false;
                    self.inner.observe_ring(ring);
                    match outcome {
                        Ok(response) => {
                            if self.effect == Effect::Read {
                                self.latencies().record_read(started_at.elapsed());
                            }
                            return Ok(SourcedResponse { response, node: responder });
                        }
                        Err(error) => (
                            client_error(&error, self.effect),
                            Retry::for_error(&error, self.effect),
                        ),
                    }
                }
                Attempt::NotSent(error) => {
                    // Count a node that refuses the client key as reachable. Otherwise, the HTTP fallback
                    // would hide the refusal.
                    all_unreachable &= !matches!(error, ClientError::KeyRefused { .. });
                    (error, Retry::Anywhere)
                }
                Attempt::Unknown(error) => {
                    all_unreachable = false;
                    let retry = match self.effect {
                        Effect::Read => Retry::Anywhere,
                        Effect::Write => Retry::Never,
                    };
                    (error, retry)
                }
            };
            match retry {
                Retry::Never => return Err((Failure { error, all_unreachable }, retry)),
                Retry::Once => remaining_retries = remaining_retries.min(1),
                Retry::Anywhere => {}
            }
            // Don't let `Unreachable` overwrite a more informative error.
            if last_error.is_none() || !matches!(error, ClientError::Unreachable { .. }) {
                last_error = Some((error, retry));
            }
            if attempts.is_empty() && remaining_retries > 0 && Instant::now() < self.deadline {
                remaining_retries = remaining_retries.saturating_sub(1);
                awaited = candidates.next();
                attempts.extend(awaited.map(|node| self.attempt(node)));
            }
        }
        let (error, retry) = last_error.unwrap_or_else(|| {
            let endpoint = "any address".to_owned();
            let cause = "no node of the cluster is known".to_owned();
            (ClientError::Unreachable { endpoint, cause }, Retry::Never)
        });
        Err((Failure { error, all_unreachable }, retry))
    }

    fn latencies(&self) -> &Latencies {
        self.inner.latencies(self.effect)
    }

    async fn attempt(&self, node: NodeId) -> Attempt {
        let topology = self.inner.topology();
        let Some(address) = topology.address(node) else {
            let (endpoint, cause) = (node.to_string(), "the node has left".to_owned());
            return Attempt::NotSent(ClientError::Unreachable { endpoint, cause });
        };
        let guard = self.latencies().start(node);
        let remaining = self.deadline.saturating_duration_since(Instant::now());
        let link = match self.inner.pool().link(node, address, remaining).await {
            Ok(link) => link,
            Err(error) => {
                guard.discard();
                self.inner.refresh(None);
                return Attempt::NotSent(dial_error(address, error));
            }
        };
        let endpoint = display_address(address);
        let outcome = self.effect.unacked_outcome();
        let (reads_before, started_at) = (link.read_count(), Instant::now());
        match link.call(self.call.clone(), self.deadline, GRACE_PERIOD).await {
            Ok(response) => {
                guard.complete();
                if let Err(CallError::Denied { reason: Denial::SignIn, .. }) = response.outcome {
                    // Drop the link, so that the next call reconnects and signs in again.
                    self.inner.pool().evict(node, &link);
                }
                Attempt::Response(node, response)
            }
            Err(LinkError::NotSent(cause)) => {
                guard.discard();
                Attempt::NotSent(ClientError::Unreachable { endpoint, cause })
            }
            Err(LinkError::Broken(cause)) => {
                guard.discard();
                self.inner.refresh(None);
                Attempt::Unknown(ClientError::Broken { endpoint, cause, outcome })
            }
            Err(LinkError::TimedOut) => {
                drop(guard);
                if link.read_count() == reads_before {
                    // Drop the silent link. If the machine has vanished, the connection would otherwise
                    // linger for many minutes.
                    self.inner.pool().evict(node, &link);
                    self.inner.refresh(None);
                }
                let waited = started_at.elapsed();
                Attempt::Unknown(ClientError::TimedOut { endpoint, waited, outcome })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_hedge_keeps_half_of_the_time_whatever_the_usual_latency() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        for (usual, timeout, early, late) in [
            (20, 2_000, 20, 1_000),
            (1_500, 2_000, 1_000, 1_000),
            (20, 10_000, 20, 1_020),
            (3_000, 10_000, 3_000, 4_000),
            (7_500, 10_000, 5_000, 5_000),
        ] {
            let times = HedgeTimes::new(start, Duration::from_millis(usual), at(timeout));
            let hung_since = at(late / 2);
            assert_eq!(times, HedgeTimes { early: at(early), late: at(late), hung_since });
        }
    }
}
