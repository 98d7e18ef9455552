//! A simulated node's membership: the state machine of production, and what it stores on disk.
//!
//! Only clusters whose rings change have it ([`crate::world::Life::Elastic`]). In other clusters, every
//! node knows the only ring from the start.

use std::sync::Arc;

use stator_core::identity::{BootNonce, BootNumber, ClusterId, NodeId};
use stator_core::membership::effect::{
    Introduction, MembershipEffect, MembershipInput, Save, SaveId,
};
use stator_core::membership::facts::{Addresses, Facts, NodeFact};
use stator_core::membership::register::Votes;
use stator_core::membership::{Membership, MembershipConfig, RestoredState};
use stator_core::ring::transfer::{MoveLevel, MoveReport};
use stator_core::ring::view::View;
use stator_core::ring::{Ring, RingVersion, Weight};
use stator_core::time::{Instant, Now};
use stator_core::token::Partition;

use crate::draw::Draw;
use crate::layout::Layout;

/// The content of `identity/`, and the saves on their way there.
#[derive(Clone, Debug)]
struct Identity {
    cluster: ClusterId,
    facts: Facts,
    votes: Votes,
    unsynced: Vec<(SaveId, Save)>,
}

#[derive(Debug)]
pub struct Member {
    me: NodeId,
    machine: Option<Membership>,
    identity: Identity,
    /// The view that the shards received last.
    view: Arc<View>,
    /// When the state machine wants to be woken.
    pub timer: Option<Instant>,
    is_copy: bool,
}

impl Member {
    /// A node that knows the first ring, as a member or as a node that may join.
    pub fn new(me: NodeId, layout: &Layout) -> Self {
        let facts = Facts {
            ring: Some(Arc::clone(&layout.ring)),
            buckets: (*layout.buckets).clone(),
            ..Facts::default()
        };
        let cluster = layout.ring.cluster;
        let identity = Identity { cluster, facts, votes: Votes::default(), unsynced: Vec::new() };
        let view = Arc::new(View::alone(me));
        Self { me, machine: None, identity, view, timer: None, is_copy: false }
    }

    /// A node on a copy of an identity that has never voted. Its starts have other nonces than the original's.
    pub fn copy(me: NodeId, layout: &Layout) -> Self {
        Self { is_copy: true, ..Self::new(me, layout) }
    }

    /// Starts the state machine with the content of the disk.
    pub fn start(
        &mut self,
        (boot, now): (u64, Now),
        (place, layout): (usize, &Layout),
        draw: Draw,
    ) -> Vec<MembershipEffect> {
        let config = MembershipConfig {
            me: self.me,
            boot: BootNumber(boot),
            nonce: self.nonce(place, boot),
            name: format!("n{}", place + 1),
            zone: format!("z{}", place % 3),
            weight: Weight::DEFAULT,
            addresses: Addresses { peer: format!("n{}", place + 1), ..Addresses::default() },
            seeds: Vec::new(),
            bootstrap: None,
            heartbeat_interval: MembershipConfig::HEARTBEAT_INTERVAL,
            phi_threshold: MembershipConfig::PHI_THRESHOLD,
            shards: layout.shards[place],
        };
        let restored = RestoredState {
            cluster: Some(self.identity.cluster),
            facts: self.identity.facts.clone(),
            votes: self.identity.votes.clone(),
        };
        let mut machine = Membership::new(config, restored, draw.into_random());
        let mut out = Vec::new();
        machine.start(now, &mut out);
        self.view = Arc::new(View::alone(self.me));
        self.timer = None;
        self.machine = Some(machine);
        self.note(&out);
        out
    }

    /// Passes an input to the state machine.
    pub fn step(&mut self, now: Now, input: MembershipInput) -> Vec<MembershipEffect> {
        let mut out = Vec::new();
        if let Some(machine) = &mut self.machine {
            machine.step(now, input, &mut out);
        }
        self.note(&out);
        out
    }

    fn note(&mut self, effects: &[MembershipEffect]) {
        for effect in effects {
            match effect {
                MembershipEffect::Publish { view, .. } => self.view = Arc::clone(view),
                MembershipEffect::Save { id, save } => {
                    self.identity.unsynced.push((*id, save.clone()));
                }
                _ => {}
            }
        }
    }

    /// Records that all saves up to this one are on disk.
    pub fn synced(&mut self, id: SaveId) {
        for (_, save) in self.identity.unsynced.extract_if(.., |(save, _)| *save <= id) {
            match save {
                Save::Cluster { facts, .. } => self.identity.facts = *facts,
                Save::Votes(votes) => self.identity.votes = votes,
            }
        }
    }

    /// Simulates the death of the process. Of the unsynced saves, the first `kept` are on disk.
    pub fn die(&mut self, kept: impl FnOnce(usize) -> usize) {
        let unsynced = self.identity.unsynced.len();
        let kept = kept(unsynced);
        if let Some((id, _)) = kept.checked_sub(1).and_then(|last| self.identity.unsynced.get(last))
        {
            self.synced(*id);
        }
        self.identity.unsynced.clear();
        self.machine = None;
        self.timer = None;
    }

    /// The cluster as the shards see it.
    pub const fn view(&self) -> &Arc<View> {
        &self.view
    }

    /// The newest ring on disk, and the previous ring if a change may still be in progress.
    pub fn rings(&self) -> (Option<&Arc<Ring>>, Option<&Arc<Ring>>) {
        let facts = &self.identity.facts;
        (facts.ring.as_ref(), facts.active_change().map(|(_, left)| left))
    }

    /// The votes on disk.
    pub const fn votes(&self) -> &Votes {
        &self.identity.votes
    }

    /// What the disk says about a peer; none during a save, when the node may know more.
    pub fn remembers(&self, peer: NodeId) -> Option<&NodeFact> {
        self.identity.facts.nodes.get(&peer).filter(|_| self.identity.unsynced.is_empty())
    }

    /// Whether, according to the disk, the node no longer reads a partition from its owners before this ring.
    pub fn reads_new(&self, ring: RingVersion, partition: Partition) -> bool {
        let facts = &self.identity.facts;
        let own = facts.nodes.get(&self.me).map(|fact| &fact.progress);
        facts.ring.as_ref().is_some_and(|known| known.version > ring)
            || own.is_some_and(|own| own.ring == ring && own.reads_new.contains(&partition))
    }

    /// Each node's progress with the current change, according to the disk, as text.
    pub fn progress(&self) -> String {
        let nodes = self.identity.facts.nodes.iter().map(|(node, fact)| {
            let MoveReport { ring, confirmed, reads_new, handed_over, hints_in_place } =
                &fact.progress;
            let counts = [confirmed.len(), reads_new.len(), handed_over.len()];
            format!("{node} at {}: {counts:?}, hints in place: {hints_in_place}", ring.0)
        });
        let mut lines: Vec<String> = nodes.collect();
        let moves = self.view.transition.iter().flat_map(|moves| {
            let stuck = moves.moving().filter(|(_, level)| *level < MoveLevel::New);
            stuck.take(1).map(|(partition, level)| {
                let (old, new) = (moves.old_owners(partition), moves.new_owners(partition));
                format!("{partition:?} from {old:?} to {new:?} is at {level:?}")
            })
        });
        lines.extend(moves);
        lines.push(format!("dead: {:?}", self.view.dead));
        lines.join("; ")
    }

    /// The node's identity, as its handshakes would give it.
    pub fn introduction(&self, place: usize, boot: u64) -> Introduction {
        Introduction {
            node: self.me,
            cluster: Some(self.identity.cluster),
            boot: BootNumber(boot),
            nonce: self.nonce(place, boot),
        }
    }

    fn nonce(&self, place: usize, boot: u64) -> BootNonce {
        BootNonce((u64::from(self.is_copy) << 63) | ((place as u64) << 32) | boot)
    }
}
