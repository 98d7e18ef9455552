//! Sends and serves probes. A probe has three purposes: it checks that a peer is responsive
//! ([`crate::peers::probes`]), reads its clock, and exchanges marks ([`super::witness`]).

use super::{Phase, Shard};
use crate::feature::Feature;
use crate::identity::NodeId;
use crate::peers::RequestKind;
use crate::peers::probes::PROBE_INTERVAL;
use crate::protocol::effect::{Effect, Timer};
use crate::protocol::mark::Mark;
use crate::protocol::message::{RequestId, ShardMessage};
use crate::protocol::probe::{ProbeResponse, ProcessTime};
use crate::step::{Env, STALL_THRESHOLD};
use crate::time::Instant;

impl Shard {
    /// Resets a peer's probe state and probes it, unless its release doesn't support probes.
    pub(super) fn start_probing(&mut self, peer: NodeId, env: &mut Env<'_>) {
        if !self.view.supports(peer, Feature::Probes) {
            return self.peers.probes.exempt(peer);
        }
        self.peers.probes.on_connected(peer);
        self.probe(peer, env);
    }

    /// Updates probing for peers that were upgraded, or turned out to run an older release.
    pub(super) fn on_releases_changed(&mut self, env: &mut Env<'_>) {
        for peer in self.peers.all_connected().collect::<Vec<_>>() {
            if self.view.supports(peer, Feature::Probes) != self.peers.probes.is_probed(peer) {
                self.start_probing(peer, env);
            }
        }
    }

    /// Probes the peer's shards that have yet to report their witnessed mark, or else the shard that reads
    /// this shard's connection.
    pub(super) fn probe(&mut self, peer: NodeId, env: &mut Env<'_>) {
        let (request, mark) =
            (RequestId::new(self.config.shard, 0), self.witness.mark_for(env.now.instant, peer));
        let mut shards = self.witness.pending_shards(peer);
        if shards.is_empty() {
            shards.push(self.config.shard);
        }
        for shard in shards {
            let message = ShardMessage::Probe { request, shard, mark };
            env.out.push(Effect::Send { to: peer, message });
        }
        self.peers.probes.on_probe_sent(env.now.instant, peer);
        self.set_probe_timer(env);
    }

    /// Sends a new mark before the writes that it covers are acknowledged to clients, unless the peers
    /// received one very recently.
    pub(super) fn announce_mark(&mut self, env: &mut Env<'_>) {
        for peer in self.witness.overdue_peers(env.now.instant) {
            if self.peers.is_connected(peer) {
                self.probe(peer, env);
            }
        }
    }

    pub(super) fn serve_probe(
        &mut self,
        from: NodeId,
        request: RequestId,
        mark: Mark,
        env: &mut Env<'_>,
    ) {
        self.witness.observe(from, mark);
        let response = ProbeResponse {
            shard: self.config.shard,
            shards: self.config.shards,
            time: ProcessTime { boot: self.config.boot, instant: env.now.instant },
            witnessed: self.witness.mark_from_other_run(from, mark.boot),
        };
        let message = ShardMessage::ProbeResponse { request, response };
        env.out.push(Effect::Send { to: from, message });
    }

    pub(super) fn on_probe_response(
        &mut self,
        from: NodeId,
        response: ProbeResponse,
        env: &mut Env<'_>,
    ) {
        self.peers.probes.on_probe_response(env.now.instant, from, response.time);
        self.check_witnessed_mark(from, response, env);
    }

    /// Records a peer's response. A get samples the latencies of the responses that it waits for. Later ones
    /// are sampled here, or a consistently slow peer would never be detected.
    pub(super) fn record_response(&mut self, now: Instant, from: NodeId, response: &ShardMessage) {
        if let Some(elapsed) = self.peers.probes.on_response(now, from, response)
            && let ShardMessage::ReadResponse { request, .. } = response
            && !self.requests.contains_key(request)
        {
            self.peers.record_latency(now, from, RequestKind::Read, elapsed);
        }
    }

    /// Records the messages that a step has sent, starting at effect index `first`.
    pub(super) fn record_sent(&mut self, first: usize, env: &mut Env<'_>) {
        let mut has_sent = false;
        for effect in &env.out.as_slice()[first..] {
            let Effect::Send { to, message } = effect else { continue };
            if !self.peers.probes.is_probed(*to) {
                continue;
            }
            if !message.is_response() {
                self.peers.probes.on_request(env.now.instant, *to, message);
                has_sent = true;
            }
            has_sent |= self.witness.record_sent(*to, message, self.replica.commits.last());
        }
        if has_sent {
            self.set_probe_timer(env);
        }
    }

    pub(super) fn set_probe_timer(&mut self, env: &mut Env<'_>) {
        if self.probe_timer.is_none() {
            let at = env.now.instant.after(PROBE_INTERVAL);
            self.probe_timer = Some(at);
            env.out.push(Effect::SetTimer { at, timer: Timer::Probe });
        }
    }

    pub(super) fn on_probe_timer(&mut self, env: &mut Env<'_>) {
        let now = env.now.instant;
        if self.probe_timer.take().is_some_and(|due| now.since(due) > STALL_THRESHOLD) {
            self.peers.probes.discount_pause(now);
        }
        if self.phase == Phase::Stopping {
            return;
        }
        for peer in self.peers.all_connected().collect::<Vec<_>>() {
            if self.peers.probes.poll(now, peer, self.witness.needs_probe(peer)) {
                self.probe(peer, env);
            }
        }
        self.try_open_gate(env);
        self.schedule_probes(env);
    }

    /// Sets the probe timer if any probing work is pending.
    pub(super) fn schedule_probes(&mut self, env: &mut Env<'_>) {
        let is_due = |peer: NodeId| {
            self.peers.probes.is_probed(peer)
                && (self.peers.probes.needs_poll(env.now.instant, peer)
                    || self.witness.is_pending(peer))
        };
        if self.witness.is_checking() || self.peers.all_connected().any(is_due) {
            self.set_probe_timer(env);
        }
    }
}
