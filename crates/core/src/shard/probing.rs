//! Sends probes and answers them. One probe serves three purposes: it shows whether a peer answers
//! ([`crate::peers::probes`]), reads its clock, and exchanges marks ([`super::witness`]).

use super::{Phase, Shard};
use crate::identity::NodeId;
use crate::peers::RequestKind;
use crate::peers::probes::PROBE_INTERVAL;
use crate::protocol::effect::{Effect, Timer};
use crate::protocol::mark::Mark;
use crate::protocol::message::{RequestId, ShardMessage};
use crate::protocol::probe::{ProbeAnswer, ProcessTime};
use crate::time::Instant;
use crate::turn::{Env, STOOD_STILL};

impl Shard {
    /// Judges a peer anew, unless its release answers no probes.
    pub(super) fn begin_probing(&mut self, peer: NodeId, env: &mut Env<'_>) {
        if self.view.outdated.contains(&peer) {
            return self.peers.probes.exempt(peer);
        }
        self.peers.probes.connected(peer);
        self.probe(peer, env);
    }

    /// Follows peers that were upgraded, or turn out to run an older release.
    pub(super) fn releases_changed(&mut self, env: &mut Env<'_>) {
        for peer in self.peers.all_connected().collect::<Vec<_>>() {
            if self.view.outdated.contains(&peer) == self.peers.probes.is_probed(peer) {
                self.begin_probing(peer, env);
            }
        }
    }

    /// Probes a peer: the shard that reads this one's connection, and those whose mark of this store is still to be heard.
    pub(super) fn probe(&mut self, peer: NodeId, env: &mut Env<'_>) {
        let (request, mark) =
            (RequestId::new(self.config.shard, 0), self.witness.mark_for(env.now.instant, peer));
        let mut shards = self.witness.unheard_shards(peer);
        if shards.is_empty() {
            shards.push(self.config.shard);
        }
        for shard in shards {
            let message = ShardMessage::Probe { request, shard, mark };
            env.out.push(Effect::Send { to: peer, message });
        }
        self.peers.probes.probe_sent(env.now.instant, peer);
        self.set_probe_timer(env);
    }

    /// Sends a new mark before any client hears of the writes that it covers, unless peers have got one just before.
    pub(super) fn announce_mark(&mut self, env: &mut Env<'_>) {
        for peer in self.witness.overdue(env.now.instant) {
            if self.peers.connected(peer) {
                self.probe(peer, env);
            }
        }
    }

    pub(super) fn answer_probe(
        &mut self,
        (from, request): (NodeId, RequestId),
        mark: Mark,
        env: &mut Env<'_>,
    ) {
        self.witness.saw(from, mark);
        let answer = ProbeAnswer {
            shard: self.config.shard,
            shards: self.config.shards,
            time: ProcessTime { boot: self.config.boot, instant: env.now.instant },
            witnessed: self.witness.of_other_run(from, mark.boot),
        };
        let message = ShardMessage::ProbeAnswered { request, answer };
        env.out.push(Effect::Send { to: from, message });
    }

    pub(super) fn probe_answered(&mut self, from: NodeId, answer: ProbeAnswer, env: &mut Env<'_>) {
        self.peers.probes.probe_answered(env.now.instant, from, answer.time);
        self.hear_witness(from, answer, env);
    }

    /// Notes a peer's answer. A get samples the answers that it waits for; a later one is sampled here, or a peer that
    /// is always too late would never be known to be.
    pub(super) fn note_answer(&mut self, now: Instant, from: NodeId, answer: &ShardMessage) {
        if let Some(took) = self.peers.probes.answered(now, from, answer)
            && let ShardMessage::ReadAnswered { request, .. } = answer
            && !self.requests.contains_key(request)
        {
            self.peers.answered(now, (from, RequestKind::Read), took);
        }
    }

    /// Notes the messages that a step has sent, from its effect `first` on.
    pub(super) fn note_sent(&mut self, first: usize, env: &mut Env<'_>) {
        let mut has_sent = false;
        for effect in &env.out.as_slice()[first..] {
            let Effect::Send { to, message } = effect else { continue };
            if !self.peers.probes.is_probed(*to) {
                continue;
            }
            if !message.is_answer() {
                self.peers.probes.asked(env.now.instant, *to, message);
                has_sent = true;
            }
            has_sent |= self.witness.note_sent(*to, message, self.replica.commits.last());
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
        if self.probe_timer.take().is_some_and(|due| now.since(due) > STOOD_STILL) {
            self.peers.probes.forgive(now);
        }
        if self.phase == Phase::Stopping {
            return;
        }
        for peer in self.peers.all_connected().collect::<Vec<_>>() {
            if self.peers.probes.review(now, peer, self.witness.wants_probe(peer)) {
                self.probe(peer, env);
            }
        }
        self.review_gate(env);
        self.keep_probing(env);
    }

    /// Sets the timer if there will be something to do.
    pub(super) fn keep_probing(&mut self, env: &mut Env<'_>) {
        let is_due = |peer: NodeId| {
            self.peers.probes.is_probed(peer)
                && (self.peers.probes.needs_review(env.now.instant, peer)
                    || self.witness.is_pending(peer))
        };
        if self.witness.is_checking() || self.peers.all_connected().any(is_due) {
            self.set_probe_timer(env);
        }
    }
}
