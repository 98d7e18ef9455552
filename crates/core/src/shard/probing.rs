//! Sends and serves probes. A probe has three purposes: it checks that a peer is responsive
//! ([`crate::peers::probes`]), reads its clock, and exchanges marks ([`super::witness`]).

use super::shared::Shared;
use super::witness::Witness;
use crate::identity::{BootNumber, NodeId};
use crate::peers::probes::PROBE_INTERVAL;
use crate::protocol::effect::{Effect, Effects, Timer};
use crate::protocol::mark::Mark;
use crate::protocol::message::{RequestId, ShardMessage};
use crate::protocol::probe::{ProbeResponse, ProcessTime};
use crate::step::{Env, Phase, STALL_THRESHOLD, StepContext};
use crate::time::Instant;

#[derive(Clone, Debug)]
pub(super) struct Prober {
    boot: BootNumber,
    /// When [`Timer::Probe`] is due, if it is set.
    timer: Option<Instant>,
}

impl Prober {
    pub(super) const fn new(boot: BootNumber) -> Self {
        Self { boot, timer: None }
    }

    /// Resets a peer's probe state and probes it.
    pub(super) fn start(&mut self, peer: NodeId, witness: &mut Witness, cx: &mut StepContext<'_>) {
        cx.peers.probes.on_connected(peer);
        self.probe(peer, witness, cx);
    }

    /// Probes each of the peer's shards that hasn't reported its witnessed mark yet. If all have, probes the
    /// shard at the other end of this shard's connection.
    pub(super) fn probe(&mut self, peer: NodeId, witness: &mut Witness, cx: &mut StepContext<'_>) {
        let number = cx.peers.probes.on_probe_sent(cx.now.instant, peer);
        let request = RequestId::new(cx.slot.index, number);
        let mark = witness.mark_for(cx.now.instant, peer);
        let mut shards = witness.pending_shards(peer);
        if shards.is_empty() {
            shards.push(cx.slot.index);
        }
        for shard in shards {
            let message = ShardMessage::Probe { request, shard, mark };
            cx.out.push(Effect::Send { to: peer, message });
        }
        self.set_timer(cx.now.instant, cx.out);
    }

    pub(super) fn serve(
        &self,
        from: NodeId,
        request: RequestId,
        mark: Mark,
        witness: &mut Witness,
        cx: &mut StepContext<'_>,
    ) {
        witness.observe(from, mark);
        let response = ProbeResponse {
            shard: cx.slot.index,
            shards: cx.slot.count,
            time: ProcessTime { boot: self.boot, instant: cx.now.instant },
            witnessed: witness.mark_from_other_run(from, mark.boot),
        };
        let message = ShardMessage::ProbeResponse { request, response };
        cx.out.push(Effect::Send { to: from, message });
    }

    /// Probes the peers that are due. The caller then sets the next timer with [`Self::schedule`].
    pub(super) fn on_timer(&mut self, witness: &mut Witness, cx: &mut StepContext<'_>) {
        let now = cx.now.instant;
        if self.timer.take().is_some_and(|due| now.since(due) > STALL_THRESHOLD) {
            cx.peers.probes.discount_pause(now);
        }
        if cx.phase == Phase::Stopping {
            return;
        }
        for peer in cx.peers.all_connected().collect::<Vec<_>>() {
            if cx.peers.probes.poll(now, peer, witness.needs_probe(peer)) {
                self.probe(peer, witness, cx);
            }
        }
    }

    /// Sets the probe timer if any probing work is pending.
    pub(super) fn schedule(&mut self, witness: &Witness, cx: &mut StepContext<'_>) {
        let is_due = |peer: NodeId| {
            cx.peers.probes.is_probed(peer)
                && (cx.peers.probes.needs_poll(cx.now.instant, peer) || witness.is_pending(peer))
        };
        if witness.is_checking() || cx.peers.all_connected().any(is_due) {
            self.set_timer(cx.now.instant, cx.out);
        }
    }

    /// Records the messages that a step has sent, starting at effect index `first`.
    #[inline]
    pub(super) fn record_sent(
        &mut self,
        first: usize,
        witness: &mut Witness,
        shared: &mut Shared,
        env: &mut Env<'_>,
    ) {
        let mut has_sent = false;
        for effect in &env.out.as_slice()[first..] {
            let Effect::Send { to, message } = effect else { continue };
            if !shared.peers.probes.is_probed(*to) {
                continue;
            }
            if !message.is_response() {
                shared.peers.probes.on_request(env.now.instant, *to, message);
                has_sent = true;
            }
            has_sent |= witness.record_sent(*to, message, shared.replica.commits.last());
        }
        if has_sent {
            self.set_timer(env.now.instant, env.out);
        }
    }

    pub(super) fn set_timer(&mut self, now: Instant, out: &mut Effects) {
        if self.timer.is_none() {
            let at = now.after(PROBE_INTERVAL);
            self.timer = Some(at);
            out.push(Effect::SetTimer { at, timer: Timer::Probe });
        }
    }
}
