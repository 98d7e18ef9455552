//! Detects stores that were rolled back (rule 19, lost data).
//!
//! Each shard is a *witness* of its peers' stores: it remembers the highest [mark](crate::protocol::mark)
//! that it has seen from each. Acknowledgements carry the mark. A coordinator sends no acknowledgement, so it
//! follows its own writes with a probe: immediately if it was idle, and at most once per probe interval.
//!
//! A starting shard keeps its *gate* closed until it has probed every shard of all reachable peers. Until
//! then it does not vote, serve requests or repair. Other peers are probed when they connect.

use std::collections::BTreeSet;
use std::time::Duration;

use super::other_members;
use crate::collections::NodeMap;
use crate::identity::{BootNumber, NodeId};
use crate::peers::probes::PROBE_INTERVAL;
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::{Effect, Ticket};
use crate::protocol::mark::{self, Mark, RunHistory};
use crate::protocol::message::{
    Completeness, ExchangeResponse, ReadResponse, ReplicateRefusal, ShardMessage,
};
use crate::protocol::observe::Observation;
use crate::protocol::probe::ProbeResponse;
use crate::protocol::request::RequestError;
use crate::protocol::store::{Batch, ReadStore};
use crate::ring::view::View;
use crate::step::StepContext;
use crate::time::Instant;

/// How long a starting shard waits for peers that neither respond nor refuse the connection.
const GATE_TIMEOUT: Duration = Duration::from_secs(3);
/// How often the marks of peers are saved while they change.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// The marks of this node's store and of its peers' stores.
#[derive(Clone, Debug)]
pub(super) struct Witness {
    /// The store's mark as of this shard's batch `synced`.
    mark: Mark,
    synced: Ticket,
    /// `None` while the run history is unreadable, which keeps the gate closed.
    runs: Option<RunHistory>,
    gate: Gate,
    peers: NodeMap<PeerMarks>,
    saved_at: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Gate {
    Open,
    Checking {
        deadline: Instant,
    },
    /// A rollback was detected, and the node is about to stop.
    Closed,
}

/// The result of an attempt to open the gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GateCheck {
    Opened,
    /// The run history has become readable. Earlier responses could not be checked, so all peers must be
    /// probed again.
    Restarted,
    Unchanged,
}

/// The result of checking the mark that a peer's shard has witnessed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReportCheck {
    /// There is nothing to compare the mark with, or a rollback is already known.
    Ignored,
    RolledBack,
    Passed {
        /// Whether the peer turned out to have further shards, which must be probed too.
        has_new_shards: bool,
    },
}

#[derive(Clone, Debug, Default)]
struct PeerMarks {
    /// The peer's highest mark.
    latest: Mark,
    /// The highest mark from the peer's previous run.
    previous: Mark,
    saved: Mark,
    /// The peer's shards that have not yet reported their witnessed mark of this store; `None` until the
    /// first report.
    pending_shards: Option<BTreeSet<u8>>,
    /// The highest local mark sent to the peer.
    sent: Mark,
    /// When the mark in `sent` was first sent.
    sent_at: Option<Instant>,
    /// The last batch of a write that involved the peer. The peer must be sent a mark that covers it.
    unannounced: Option<Ticket>,
}

impl Witness {
    pub(super) fn new(boot: BootNumber) -> Self {
        Self {
            mark: Mark::first(boot),
            synced: Ticket::default(),
            runs: Some(RunHistory::default()),
            gate: Gate::Open,
            peers: NodeMap::default(),
            saved_at: Instant::default(),
        }
    }

    /// Loads the marks of earlier runs and of peers. An unreadable peer mark is skipped, since that peer has
    /// other witnesses.
    pub(super) fn load(&mut self, store: &dyn ReadStore) {
        self.runs = RunHistory::load(store).ok();
        for (peer, mark) in mark::load_witnessed(store).unwrap_or_default() {
            self.observe(peer, mark);
        }
        self.peers.values_mut().for_each(|peer| peer.saved = peer.latest);
    }

    pub(super) fn on_synced(&mut self, ticket: Ticket, mark: Mark) {
        (self.synced, self.mark) = (ticket, mark.max(self.mark));
    }

    pub(super) fn is_open(&self) -> bool {
        self.gate == Gate::Open
    }

    pub(super) const fn is_checking(&self) -> bool {
        matches!(self.gate, Gate::Checking { .. })
    }

    /// Records a peer's mark. A run's initial mark proves nothing, so it must not replace an earlier one.
    pub(super) fn observe(&mut self, peer: NodeId, mark: Mark) {
        if mark.syncs == 0 {
            return;
        }
        let peer = self.peers.get_or_default(peer);
        if mark.boot > peer.latest.boot {
            peer.previous = peer.latest;
        } else if mark.boot < peer.latest.boot {
            peer.previous = peer.previous.max(mark);
        }
        peer.latest = peer.latest.max(mark);
    }

    /// The peer's highest mark from a run other than `boot`.
    pub(super) fn mark_from_other_run(&self, peer: NodeId, boot: BootNumber) -> Mark {
        let select =
            |peer: &PeerMarks| if peer.latest.boot == boot { peer.previous } else { peer.latest };
        self.peers.get(peer).map(select).unwrap_or_default()
    }

    /// Returns the mark to attach to a message for `peer`, and records it as sent.
    pub(super) fn mark_for(&mut self, now: Instant, peer: NodeId) -> Mark {
        if self.mark.syncs > 0 {
            let peer = self.peers.get_or_default(peer);
            if peer.sent < self.mark {
                (peer.sent, peer.sent_at) = (self.mark, Some(now));
            }
        }
        self.mark
    }

    /// The peers that need a newer mark and haven't been sent one within the probe interval.
    pub(super) fn overdue_peers(&self, now: Instant) -> Vec<NodeId> {
        let is_overdue = |peer: &PeerMarks| {
            peer.needs_mark(self.mark)
                && peer.sent_at.is_none_or(|at| now.since(at) >= PROBE_INTERVAL)
        };
        self.peers.iter().filter(|(_, peer)| is_overdue(peer)).map(|(node, _)| node).collect()
    }

    /// Records a message sent when `last_ticket` was the newest batch. Returns whether a mark must follow it.
    pub(super) fn record_sent(
        &mut self,
        to: NodeId,
        message: &ShardMessage,
        last_ticket: Ticket,
    ) -> bool {
        let is_part_of_write = matches!(
            message,
            ShardMessage::Replicate { .. }
                | ShardMessage::Paxos { .. }
                | ShardMessage::Exchange { .. }
                | ShardMessage::Collect { .. }
                | ShardMessage::CollectResponse { .. }
        );
        if is_part_of_write {
            self.peers.get_or_default(to).unannounced = Some(last_ticket);
        }
        is_part_of_write
    }

    /// Whether a peer needs a newer mark, or has shards that have yet to report.
    pub(super) fn needs_probe(&mut self, peer: NodeId) -> bool {
        let Some(peer) = self.peers.get_mut(peer) else { return false };
        let needs_mark = peer.needs_mark(self.mark);
        if !needs_mark {
            peer.unannounced.take_if(|unannounced| *unannounced <= self.synced);
        }
        needs_mark || peer.has_pending_shards()
    }

    /// Whether [`Self::needs_probe`] may become true without a further message.
    pub(super) fn is_pending(&self, peer: NodeId) -> bool {
        self.peers
            .get(peer)
            .is_some_and(|peer| peer.unannounced.is_some() || peer.has_pending_shards())
    }

    pub(super) fn pending_shards(&self, peer: NodeId) -> Vec<u8> {
        let pending_shards = self.peers.get(peer).and_then(|peer| peer.pending_shards.as_ref());
        pending_shards.into_iter().flatten().copied().collect()
    }

    /// Closes the gate for the startup checks, once the ring is known. These include a clock check, so that a
    /// wrong clock can't expire a lock. Returns whether any check is needed.
    pub(super) fn start_check(&mut self, now: Instant, view: &View) -> bool {
        let is_needed = self.has_run_before() || !view.clock.is_checked;
        if is_needed {
            self.gate = Gate::Checking { deadline: now.after(GATE_TIMEOUT) };
        }
        is_needed
    }

    /// Opens the gate once there is nothing left to wait for.
    pub(super) fn try_open(&mut self, cx: &mut StepContext<'_>) -> GateCheck {
        let Gate::Checking { deadline } = self.gate else { return GateCheck::Unchanged };
        if self.runs.is_none() {
            self.load(cx.store);
            if self.runs.is_none() {
                return GateCheck::Unchanged;
            }
            self.gate = Gate::Checking { deadline: cx.now.instant.after(GATE_TIMEOUT) };
            return GateCheck::Restarted;
        }
        let is_awaited =
            |peer: NodeId| !self.has_reported(peer) && cx.peers.may_still_respond(cx.view, peer);
        let awaits_peer = self.has_run_before() && other_members(cx.view).any(is_awaited);
        if (awaits_peer || !cx.view.clock.is_checked) && cx.now.instant < deadline {
            return GateCheck::Unchanged;
        }
        self.gate = Gate::Open;
        cx.out.push(Effect::Observe(Observation::StoreAccepted));
        GateCheck::Opened
    }

    /// Checks this store against the mark that a peer's shard has witnessed. A rollback closes the gate
    /// permanently.
    pub(super) fn check_report(
        &mut self,
        boot: BootNumber,
        from: NodeId,
        response: ProbeResponse,
    ) -> ReportCheck {
        let Some(runs) = &self.runs else { return ReportCheck::Ignored };
        if !self.has_run_before() || self.gate == Gate::Closed {
            return ReportCheck::Ignored;
        }
        if runs.is_behind(boot, response.witnessed) {
            self.gate = Gate::Closed;
            return ReportCheck::RolledBack;
        }
        let pending_shards = &mut self.peers.get_or_default(from).pending_shards;
        let is_first = pending_shards.is_none();
        let pending_shards = pending_shards.get_or_insert_with(|| (0..response.shards).collect());
        // The peer may have restarted with fewer shards.
        pending_shards.retain(|&shard| shard != response.shard && shard < response.shards);
        ReportCheck::Passed { has_new_shards: is_first && !pending_shards.is_empty() }
    }

    /// Saves changed peer marks, at most once per [`SAVE_INTERVAL`].
    pub(super) fn save_if_due(&mut self, cx: &mut StepContext<'_>) {
        if cx.now.instant.since(self.saved_at) >= SAVE_INTERVAL {
            self.saved_at = cx.now.instant;
            self.save(cx);
        }
    }

    pub(super) fn save(&mut self, cx: &mut StepContext<'_>) {
        let mut batch = Batch::new();
        for (peer, marks) in self.peers.iter_mut() {
            if marks.latest > marks.saved {
                mark::save_witnessed(&mut batch, cx.slot.index, peer, marks.latest);
                marks.saved = marks.latest;
            }
        }
        if !batch.is_empty() {
            cx.replica.commits.write(batch, cx.out);
        }
    }

    fn has_run_before(&self) -> bool {
        self.runs.as_ref().is_none_or(|runs| runs.has_run_before(self.mark.boot))
    }

    fn has_reported(&self, peer: NodeId) -> bool {
        let pending_shards = self.peers.get(peer).and_then(|peer| peer.pending_shards.as_ref());
        pending_shards.is_some_and(BTreeSet::is_empty)
    }
}

impl PeerMarks {
    fn needs_mark(&self, own: Mark) -> bool {
        self.unannounced.is_some() && own.syncs > 0 && self.sent < own
    }

    fn has_pending_shards(&self) -> bool {
        self.pending_shards.as_ref().is_some_and(|shards| !shards.is_empty())
    }
}

/// Why a shard refuses a peer's request without starting it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RefusalCause {
    /// The gate is closed.
    Starting,
    /// Too many requests wait for the disk.
    Overloaded,
}

/// The response that makes a peer retry or use another node. `None` means no response, which has the same
/// effect.
pub(super) fn refusal(message: &ShardMessage, cause: RefusalCause) -> Option<ShardMessage> {
    let round = CollectRound::default();
    // `Expired` makes the sender treat this node as slow, and so place its hints in any zone.
    let error = match cause {
        RefusalCause::Starting => RequestError::Expired,
        RefusalCause::Overloaded => RequestError::Overloaded,
    };
    Some(match *message {
        ShardMessage::Replicate { request, .. } => {
            let (stage, mark) = (Err(ReplicateRefusal::Overloaded), Mark::default());
            ShardMessage::Replicated {
                request,
                round,
                hint_owner: None,
                service_time: None,
                stage,
                mark,
            }
        }
        ShardMessage::Read { request, .. } => {
            ShardMessage::ReadResponse { request, round, response: ReadResponse::Unknown }
        }
        ShardMessage::List { request, .. } => ShardMessage::ListResponse { request, page: None },
        ShardMessage::Keys { request, .. } => ShardMessage::KeysResponse { request, page: None },
        ShardMessage::Changes { request, .. } => {
            ShardMessage::ChangesResponse { request, page: None }
        }
        ShardMessage::Exchange { request, .. } => {
            let (completeness, response) = (Completeness::Complete, ExchangeResponse::NotReady);
            ShardMessage::ExchangeResponse { request, round, completeness, response }
        }
        ShardMessage::ForwardPut { request, .. } => {
            ShardMessage::PutResponse { request, result: Err(error) }
        }
        ShardMessage::ForwardStrong { request, .. } => {
            ShardMessage::StrongResponse { request, result: Box::new(Err(error)) }
        }
        _ => return None,
    })
}
