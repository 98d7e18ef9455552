//! One request: which nodes are asked, when another one is, and what the result means.
//!
//! ```text
//! nodes in order   first ── answer ──────────────> done
//!                    │ not sent, or refused and safe: the next node, at once
//!                    │ a slow read:                   the next node as well (a hedge)
//!                    │ a write, sent but unanswered:  indeterminate, no other node is asked
//!                    └ all nodes asked:               a pause, then all again, until the deadline
//! ```

use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use stator_core::identity::NodeId;
use stator_wire::client::{CallError, CallRequest, CallResponse, Denial, NodeResponse};

use super::failure::{Again, told};
use super::latency::Latencies;
use super::learning::no_link;
use super::link::{NoAnswer, shown};
use crate::error::ClientError;
use crate::native::inner::Inner;
use crate::outcome::Effect;

/// How long after the deadline a node's own answer may still arrive.
const GRACE: Duration = Duration::from_secs(1);
/// The first pause before all nodes are asked again; each later one is four times as long.
const PAUSE: Duration = Duration::from_millis(10);
/// How often all nodes are asked at most.
const ROUNDS: u32 = 4;

/// A request, ready to be sent to any node.
pub(crate) struct Request<'a> {
    pub(crate) ask: CallRequest,
    pub(crate) effect: Effect,
    pub(crate) nodes: Vec<NodeId>,
    pub(crate) until: Instant,
    pub(crate) inner: &'a Inner,
}

/// The answer to a request, and the node that gave it.
pub(crate) struct Done {
    pub(crate) answer: CallResponse,
    pub(crate) by: NodeId,
}

/// Why a request failed.
pub(crate) struct Failed {
    pub(crate) error: ClientError,
    /// Whether no node could be reached at all. Then HTTP may be tried.
    pub(crate) nobody: bool,
}

enum Attempt {
    Answered(NodeId, NodeResponse),
    /// It was never sent.
    NotSent(ClientError),
    /// It was sent, and its outcome is unknown.
    Unknown(ClientError),
}

impl Request<'_> {
    /// Sends the request until it succeeds, can't succeed, or has an unknown outcome.
    pub(crate) async fn run(self) -> Result<Done, Failed> {
        let (mut nobody, mut rounds, mut pause) = (true, 1, PAUSE);
        loop {
            let (failed, again) = match self.round(nobody).await {
                Ok(done) => return Ok(done),
                Err(failed) => failed,
            };
            let is_late = rounds == ROUNDS || Instant::now() + pause >= self.until;
            if is_late || again != Again::Anywhere {
                return Err(failed);
            }
            self.inner.refresh(None);
            tokio::time::sleep(pause).await;
            (nobody, rounds, pause) = (failed.nobody, rounds + 1, 4 * pause);
        }
    }

    /// Asks one node after another, and for a slow read an additional one at the same time.
    async fn round(&self, nobody_so_far: bool) -> Result<Done, (Failed, Again)> {
        let begun = Instant::now();
        let mut left = self.nodes.iter().copied();
        let mut running = FuturesUnordered::new();
        let mut nobody = nobody_so_far;
        let mut last: Option<(ClientError, Again)> = None;
        let mut others = u32::MAX;
        let mut may_hedge = self.effect == Effect::Read;
        let slow = if may_hedge { self.latencies().slow() } else { Duration::ZERO };
        let mut hedge_at = std::pin::pin!(tokio::time::sleep(slow));
        running.extend(left.next().map(|node| self.attempt(node)));
        loop {
            let attempt = tokio::select! {
                biased;
                Some(attempt) = running.next() => attempt,
                () = &mut hedge_at, if may_hedge && !running.is_empty() => {
                    may_hedge = false;
                    if self.latencies().may_hedge() {
                        running.extend(left.next().map(|node| self.attempt(node)));
                    }
                    continue;
                }
                else => break,
            };
            let (error, again) = match attempt {
                Attempt::Answered(by, NodeResponse { ring, outcome, .. }) => {
                    nobody = false;
                    self.inner.saw(ring);
                    match outcome {
                        Ok(answer) => {
                            if self.effect == Effect::Read {
                                self.latencies().read_took(begun.elapsed());
                            }
                            return Ok(Done { answer, by });
                        }
                        Err(error) => (told(&error, self.effect), Again::of(&error, self.effect)),
                    }
                }
                Attempt::NotSent(error) => {
                    // A node that refuses the client key is reachable: a fallback to HTTP would hide
                    // the refusal.
                    nobody &= !matches!(error, ClientError::KeyRefused { .. });
                    (error, Again::Anywhere)
                }
                Attempt::Unknown(error) => {
                    nobody = false;
                    let again = match self.effect {
                        Effect::Read => Again::Anywhere,
                        Effect::Write => Again::Never,
                    };
                    (error, again)
                }
            };
            match again {
                Again::Never => return Err((Failed { error, nobody }, again)),
                Again::Once => others = others.min(1),
                Again::Anywhere => {}
            }
            last = Some(worse(last, (error, again)));
            if running.is_empty() && others > 0 && Instant::now() < self.until {
                others = others.saturating_sub(1);
                running.extend(left.next().map(|node| self.attempt(node)));
            }
        }
        let (error, again) = last.unwrap_or_else(|| {
            let endpoint = "any address".to_owned();
            let cause = "no node of the cluster is known".to_owned();
            (ClientError::Unreachable { endpoint, cause }, Again::Never)
        });
        Err((Failed { error, nobody }, again))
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
        let under_way = self.latencies().begin(node);
        let left = self.until.saturating_duration_since(Instant::now());
        let link = match self.inner.pool().link(node, address, left).await {
            Ok(link) => link,
            Err(error) => {
                under_way.was_not_sent();
                self.inner.refresh(None);
                return Attempt::NotSent(no_link(address, error));
            }
        };
        let endpoint = shown(address);
        let outcome = self.effect.doubt();
        let (heard, called) = (link.heard(), Instant::now());
        match link.call(self.ask.clone(), self.until, GRACE).await {
            Ok(answer) => {
                under_way.was_answered();
                if let Err(CallError::Denied { reason: Denial::SignIn, .. }) = answer.outcome {
                    // The next connection signs in again.
                    self.inner.pool().give_up(node, &link);
                }
                Attempt::Answered(node, answer)
            }
            Err(NoAnswer::NotSent(cause)) => {
                under_way.was_not_sent();
                Attempt::NotSent(ClientError::Unreachable { endpoint, cause })
            }
            Err(NoAnswer::Broken(cause)) => {
                under_way.was_not_sent();
                self.inner.refresh(None);
                Attempt::Unknown(ClientError::Broken { endpoint, cause, outcome })
            }
            Err(NoAnswer::TimedOut) => {
                drop(under_way);
                if link.heard() == heard {
                    // The connection to a machine that is gone stays open for many minutes.
                    self.inner.pool().give_up(node, &link);
                    self.inner.refresh(None);
                }
                let waited = called.elapsed();
                Attempt::Unknown(ClientError::TimedOut { endpoint, waited, outcome })
            }
        }
    }
}

/// Which of two errors of a round to report: an unreachable node never hides another error.
fn worse(last: Option<(ClientError, Again)>, next: (ClientError, Again)) -> (ClientError, Again) {
    match last {
        Some(last) if matches!(next.0, ClientError::Unreachable { .. }) => last,
        _ => next,
    }
}
