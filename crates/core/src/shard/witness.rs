//! Finds stores that went back in time (rule 19, lost data).
//!
//! Each shard is a *witness* of its peers' stores: it remembers the highest [mark](crate::protocol::mark) that it has seen
//! of each. Acknowledgements carry the mark. A coordinator sends none, so it follows its own writes with a probe: at once after a
//! pause, and at most once in a probe interval.
//!
//! A starting shard keeps its *gate* closed until it has asked every shard of the peers that it can reach. Until then it
//! does not vote, answer or repair. A peer that is reached later is asked then.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Shard;
use crate::collections::NodeMap;
use crate::identity::{BootNumber, NodeId};
use crate::peers::probes::PROBE_INTERVAL;
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::{Effect, Effects, Ticket};
use crate::protocol::mark::{self, Mark, Runs};
use crate::protocol::message::{
    Completeness, ExchangeAnswer, ReadAnswer, ReplicateRefusal, ShardMessage,
};
use crate::protocol::observe::Observation;
use crate::protocol::probe::ProbeAnswer;
use crate::protocol::request::RequestError;
use crate::protocol::store::{Batch, ReadStore};
use crate::time::Instant;
use crate::turn::Env;

/// How long a starting shard waits for peers that neither answer nor refuse the connection.
const MAX_WAIT: Duration = Duration::from_secs(3);
/// How often the marks of peers are saved while they change.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// What a shard knows of its own store's marks, and of its peers'.
#[derive(Clone, Debug)]
pub(super) struct Witness {
    /// How far this node's store had synced with this shard's batch `synced`.
    mark: Mark,
    synced: Ticket,
    /// None while they can't be read. The gate stays closed until then.
    runs: Option<Runs>,
    gate: Gate,
    peers: NodeMap<PeerMarks>,
    saved_at: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Gate {
    Open,
    Checking {
        until: Instant,
    },
    /// The store is behind a mark, and the node is about to stop.
    Closed,
}

#[derive(Clone, Debug, Default)]
struct PeerMarks {
    /// The highest mark of the peer, and that of the run before it.
    latest: Mark,
    earlier: Mark,
    saved: Mark,
    /// The peer's shards that have not said which mark of this store they remember; none before the first has.
    unheard: Option<BTreeSet<u8>>,
    /// The highest mark of this store that the peer was sent, and when.
    told: Mark,
    told_at: Option<Instant>,
    /// The peer has taken part in a write up to this batch, and is to learn the mark that covers it.
    owed: Option<Ticket>,
}

impl Witness {
    pub(super) fn new(boot: BootNumber) -> Self {
        Self {
            mark: Mark::first(boot),
            synced: Ticket::default(),
            runs: Some(Runs::default()),
            gate: Gate::Open,
            peers: NodeMap::default(),
            saved_at: Instant::default(),
        }
    }

    /// Reads the marks of earlier runs, and those of peers. A peer whose mark can't be read has its other witnesses.
    pub(super) fn load(&mut self, store: &dyn ReadStore) {
        self.runs = Runs::load(store).ok();
        for (peer, mark) in mark::load_witnessed(store).unwrap_or_default() {
            self.saw(peer, mark);
        }
        self.peers.values_mut().for_each(|peer| peer.saved = peer.latest);
    }

    pub(super) fn synced(&mut self, ticket: Ticket, mark: Mark) {
        (self.synced, self.mark) = (ticket, mark.max(self.mark));
    }

    pub(super) fn is_open(&self) -> bool {
        self.gate == Gate::Open
    }

    pub(super) const fn is_checking(&self) -> bool {
        matches!(self.gate, Gate::Checking { .. })
    }

    /// Remembers a peer's mark. The first one of a run proves nothing, and must not replace one that does.
    pub(super) fn saw(&mut self, peer: NodeId, mark: Mark) {
        if mark.syncs == 0 {
            return;
        }
        let peer = self.peers.get_or_default(peer);
        if mark.boot > peer.latest.boot {
            peer.earlier = peer.latest;
        } else if mark.boot < peer.latest.boot {
            peer.earlier = peer.earlier.max(mark);
        }
        peer.latest = peer.latest.max(mark);
    }

    /// The highest mark of a peer that is not from its run `boot`.
    pub(super) fn of_other_run(&self, peer: NodeId, boot: BootNumber) -> Mark {
        let other =
            |peer: &PeerMarks| if peer.latest.boot == boot { peer.earlier } else { peer.latest };
        self.peers.get(peer).map(other).unwrap_or_default()
    }

    /// The mark for a message to a peer.
    pub(super) fn mark_for(&mut self, now: Instant, peer: NodeId) -> Mark {
        if self.mark.syncs > 0 {
            let peer = self.peers.get_or_default(peer);
            if peer.told < self.mark {
                (peer.told, peer.told_at) = (self.mark, Some(now));
            }
        }
        self.mark
    }

    /// The peers that lack a mark that they are owed, and have not been sent a new one for a probe interval.
    pub(super) fn overdue(&self, now: Instant) -> Vec<NodeId> {
        let is_overdue = |peer: &PeerMarks| {
            peer.lacks(self.mark) && peer.told_at.is_none_or(|at| now.since(at) >= PROBE_INTERVAL)
        };
        self.peers.iter().filter(|(_, peer)| is_overdue(peer)).map(|(node, _)| node).collect()
    }

    /// Notes a message that was sent when `written` was the newest batch. Returns whether a mark has to follow it.
    pub(super) fn note_sent(
        &mut self,
        to: NodeId,
        message: &ShardMessage,
        written: Ticket,
    ) -> bool {
        let is_part_of_write = matches!(
            message,
            ShardMessage::Replicate { .. }
                | ShardMessage::AskStrong { .. }
                | ShardMessage::Exchange { .. }
                | ShardMessage::Collect { .. }
                | ShardMessage::Collected { .. }
        );
        if is_part_of_write {
            self.peers.get_or_default(to).owed = Some(written);
        }
        is_part_of_write
    }

    /// Whether a peer lacks a mark that it is owed, or has shards that are still to be heard.
    pub(super) fn wants_probe(&mut self, peer: NodeId) -> bool {
        let Some(peer) = self.peers.get_mut(peer) else { return false };
        let lacks_mark = peer.lacks(self.mark);
        if !lacks_mark {
            peer.owed.take_if(|owed| *owed <= self.synced);
        }
        lacks_mark || peer.has_unheard_shards()
    }

    /// Whether [`Self::wants_probe`] may become true without a further message.
    pub(super) fn is_pending(&self, peer: NodeId) -> bool {
        self.peers.get(peer).is_some_and(|peer| peer.owed.is_some() || peer.has_unheard_shards())
    }

    pub(super) fn unheard_shards(&self, peer: NodeId) -> Vec<u8> {
        let unheard = self.peers.get(peer).and_then(|peer| peer.unheard.as_ref());
        unheard.into_iter().flatten().copied().collect()
    }

    fn has_run_before(&self) -> bool {
        self.runs.as_ref().is_none_or(|runs| runs.has_run_before(self.mark.boot))
    }

    fn has_heard(&self, peer: NodeId) -> bool {
        let unheard = self.peers.get(peer).and_then(|peer| peer.unheard.as_ref());
        unheard.is_some_and(BTreeSet::is_empty)
    }
}

impl PeerMarks {
    fn lacks(&self, own: Mark) -> bool {
        self.owed.is_some() && own.syncs > 0 && self.told < own
    }

    fn has_unheard_shards(&self) -> bool {
        self.unheard.as_ref().is_some_and(|shards| !shards.is_empty())
    }
}

impl Shard {
    /// Closes the gate, once the ring is known. A wrong clock must be found first too, before it lets a lock expire.
    pub(super) fn begin_check(&mut self, env: &mut Env<'_>) {
        if self.witness.has_run_before() || !self.view.clock.is_checked {
            self.witness.gate = Gate::Checking { until: env.now.instant.after(MAX_WAIT) };
            self.set_probe_timer(env);
            self.review_gate(env);
        }
    }

    /// Opens the gate if nobody is left to wait for.
    pub(super) fn review_gate(&mut self, env: &mut Env<'_>) {
        let Gate::Checking { until } = self.witness.gate else { return };
        if self.witness.runs.is_none() {
            return self.reload_runs(env);
        }
        let is_awaited = |peer: NodeId| {
            !self.witness.has_heard(peer)
                && !self.view.outdated.contains(&peer)
                && self.peers.may_answer_yet(&self.view, peer)
        };
        let awaits_peer = self.witness.has_run_before() && self.other_members().any(is_awaited);
        if (awaits_peer || !self.view.clock.is_checked) && env.now.instant < until {
            return;
        }
        self.witness.gate = Gate::Open;
        env.out.push(Effect::Observe(Observation::StoreAccepted));
        self.obstacles_changed(env);
    }

    /// Reads this store's marks again after a failure, and then asks the peers again: their answers could not be compared.
    fn reload_runs(&mut self, env: &mut Env<'_>) {
        self.witness.load(env.store);
        if self.witness.runs.is_some() {
            self.witness.gate = Gate::Checking { until: env.now.instant.after(MAX_WAIT) };
            for peer in self.peers.all_connected().collect::<Vec<_>>() {
                self.begin_probing(peer, env);
            }
        }
    }

    /// A shard of a peer has said which mark of this store it remembers.
    pub(super) fn hear_witness(&mut self, from: NodeId, answer: ProbeAnswer, env: &mut Env<'_>) {
        let witness = &mut self.witness;
        let Some(runs) = &witness.runs else { return };
        if !witness.has_run_before() || witness.gate == Gate::Closed {
            return;
        }
        if runs.is_behind(self.config.boot, answer.witnessed) {
            witness.gate = Gate::Closed;
            return env.out.push(Effect::RolledBack { witness: from });
        }
        let unheard = &mut witness.peers.get_or_default(from).unheard;
        let is_first = unheard.is_none();
        let unheard = unheard.get_or_insert_with(|| (0..answer.shards).collect());
        // The peer may have restarted with fewer shards.
        unheard.retain(|&shard| shard != answer.shard && shard < answer.shards);
        if is_first && !unheard.is_empty() {
            self.probe(from, env);
        }
        self.review_gate(env);
    }

    /// Saves the marks of peers that have changed, unless that was done a moment ago.
    pub(super) fn save_marks_if_due(&mut self, env: &mut Env<'_>) {
        if env.now.instant.since(self.witness.saved_at) >= SAVE_INTERVAL {
            self.witness.saved_at = env.now.instant;
            self.save_marks(env.out);
        }
    }

    pub(super) fn save_marks(&mut self, out: &mut Effects) {
        let mut batch = Batch::new();
        for (peer, marks) in self.witness.peers.iter_mut() {
            if marks.latest > marks.saved {
                mark::save_witnessed(&mut batch, self.config.shard, peer, marks.latest);
                marks.saved = marks.latest;
            }
        }
        if !batch.is_empty() {
            self.replica.commits.write(batch, out);
        }
    }
}

/// The answer to a peer's request while the gate is closed. Each makes the peer ask another node or try again, as does
/// silence where there is none.
pub(super) fn refusal(message: &ShardMessage) -> Option<ShardMessage> {
    let round = CollectRound::default();
    // Older releases, which send no deadline, would pass `Expired` on to their client.
    let error =
        |has_deadline| if has_deadline { RequestError::Expired } else { RequestError::Overloaded };
    Some(match *message {
        ShardMessage::Replicate { request, .. } => {
            let (stage, mark) = (Err(ReplicateRefusal::Overloaded), Mark::default());
            ShardMessage::Replicated { request, round, kept_for: None, held: None, stage, mark }
        }
        ShardMessage::Read { request, .. } => {
            ShardMessage::ReadAnswered { request, round, answer: ReadAnswer::Unknown }
        }
        ShardMessage::List { request, .. } => ShardMessage::Listed { request, page: None },
        ShardMessage::Keys { request, .. } => ShardMessage::KeysAnswered { request, page: None },
        ShardMessage::Changes { request, .. } => {
            ShardMessage::ChangesAnswered { request, page: None }
        }
        ShardMessage::Exchange { request, .. } => {
            let (has, answer) = (Completeness::Whole, ExchangeAnswer::NotReady);
            ShardMessage::ExchangeAnswered { request, round, has, answer }
        }
        ShardMessage::ForwardPut { request, expires, .. } => {
            ShardMessage::PutAnswered { request, result: Err(error(expires.is_some())) }
        }
        ShardMessage::ForwardStrong { request, expires, .. } => {
            ShardMessage::StrongReplied { request, result: Box::new(Err(error(expires.is_some()))) }
        }
        _ => return None,
    })
}
