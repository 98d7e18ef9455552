//! A simulated node's membership: the production state machine and its persistent state.
//!
//! Membership runs only in clusters whose rings change ([`crate::world::Life::Elastic`]). Other clusters have
//! a fixed ring that every node knows from the start.

use std::sync::Arc;

use stator_core::feature::DataFormat;
use stator_core::identity::{BootNonce, BootNumber, ClusterId, NodeId};
use stator_core::lifecycle::ConversionFact;
use stator_core::membership::effect::{
    Introduction, MembershipEffect, MembershipInput, Save, SaveId,
};
use stator_core::membership::facts::{Addresses, FactVersion, Facts, NodeFact};
use stator_core::membership::register::Votes;
use stator_core::membership::{Membership, MembershipConfig, RestoredState};
use stator_core::ring::transfer::{MoveLevel, MoveReport};
use stator_core::ring::view::View;
use stator_core::ring::{Ring, RingVersion, Weight};
use stator_core::time::{Instant, Now};
use stator_core::token::Partition;

use crate::layout::Layout;
use crate::release::Release;
use crate::rng::Rng;

/// The contents of `identity/` and its unsynced saves.
#[derive(Clone, Debug)]
struct Identity {
    cluster: ClusterId,
    facts: Facts,
    votes: Votes,
    expulsion: Option<RingVersion>,
    unsynced: Vec<(SaveId, Save)>,
}

#[derive(Debug)]
pub struct Member {
    me: NodeId,
    machine: Option<Membership>,
    identity: Identity,
    /// The view most recently published to the shards.
    view: Arc<View>,
    /// When the state machine wants to be woken.
    pub timer: Option<Instant>,
    is_copy: bool,
    sync_count: u64,
    release: Release,
    /// The ids of all simulated nodes.
    nodes: Vec<NodeId>,
}

pub fn http_address(index: usize) -> String {
    format!("n{}:7411", index + 1)
}

impl Member {
    pub const fn saved_facts(&self) -> &Facts {
        &self.identity.facts
    }

    /// Creates the membership state of a member or spare node, which starts out knowing the initial ring.
    pub fn new(me: NodeId, layout: &Layout) -> Self {
        let facts = Facts {
            ring: Some(Arc::clone(&layout.ring)),
            buckets: (*layout.buckets).clone(),
            ..Facts::default()
        };
        let cluster = layout.ring.cluster;
        let identity = Identity {
            cluster,
            facts,
            votes: Votes::default(),
            expulsion: None,
            unsynced: Vec::new(),
        };
        let view = Arc::new(View::alone(me));
        Self {
            me,
            machine: None,
            identity,
            view,
            timer: None,
            is_copy: false,
            sync_count: 0,
            release: Release::Current,
            nodes: layout.nodes.clone(),
        }
    }

    /// Creates a node from a copy of an identity that has never voted. Its boot nonces differ from the
    /// original's.
    pub fn copy(me: NodeId, layout: &Layout) -> Self {
        Self { is_copy: true, ..Self::new(me, layout) }
    }

    /// Adds the facts that the members of a new cluster have. Its founder raises its format while it is alone, and each
    /// joiner reports that format before it is admitted.
    pub fn know_founding_members(&mut self, layout: &Layout) {
        for &node in layout.ring.members.keys() {
            let index = layout.index_of(node);
            let config = config(node, index, layout);
            let fact = NodeFact {
                version: FactVersion::default(),
                nonce: config.nonce,
                name: config.name,
                zone: config.zone,
                region: config.region,
                addresses: config.addresses,
                shards: config.shards,
                ring: layout.ring.version,
                votes: 0,
                progress: MoveReport::default(),
                conversion: ConversionFact::default(),
                format: DataFormat::CURRENT,
            };
            self.identity.facts.nodes.insert(node, fact);
        }
    }

    /// Starts the state machine from its saved state.
    pub fn start(
        &mut self,
        boot: u64,
        now: Now,
        index: usize,
        layout: &Layout,
        release: Release,
        rng: Rng,
    ) -> Vec<MembershipEffect> {
        let config = MembershipConfig {
            boot: BootNumber(boot),
            nonce: self.nonce(index, boot),
            ..config(self.me, index, layout)
        };
        let restored = RestoredState {
            cluster: Some(self.identity.cluster),
            facts: self.identity.facts.clone(),
            votes: self.identity.votes.clone(),
            expulsion: self.identity.expulsion,
        };
        let mut machine = Membership::new(config, restored, rng.into_random());
        let mut out = Vec::new();
        machine.start(now, &mut out);
        self.view = Arc::new(View::alone(self.me));
        self.timer = None;
        self.machine = Some(machine);
        self.release = release;
        self.record_effects(&mut out);
        out
    }

    /// Passes an input to the state machine.
    pub fn step(&mut self, now: Now, input: MembershipInput) -> Vec<MembershipEffect> {
        let mut out = Vec::new();
        if let Some(machine) = &mut self.machine {
            machine.step(now, input, &mut out);
        }
        self.record_effects(&mut out);
        out
    }

    fn record_effects(&mut self, effects: &mut [MembershipEffect]) {
        for effect in effects {
            match effect {
                MembershipEffect::Publish { view, .. } => {
                    self.release.restrict(view, &self.nodes);
                    self.view = Arc::clone(view);
                }
                MembershipEffect::Save { id, save } => {
                    if let Save::Cluster { facts, .. } = save {
                        self.release.strip_facts(facts);
                    }
                    self.identity.unsynced.push((*id, save.clone()));
                }
                _ => {}
            }
        }
    }

    /// Records that all saves up to and including `id` are durable.
    pub fn on_synced(&mut self, id: SaveId) {
        for (_, save) in self.identity.unsynced.extract_if(.., |(save, _)| *save <= id) {
            self.sync_count += 1;
            match save {
                Save::Cluster { facts, .. } => self.identity.facts = *facts,
                Save::Votes(votes) => self.identity.votes = votes,
                Save::Expulsion(version) => self.identity.expulsion = Some(version),
            }
        }
    }

    /// Simulates a crash. `survivors` chooses how many of the unsynced saves reach the disk.
    pub fn crash(&mut self, survivors: impl FnOnce(usize) -> usize) {
        let unsynced = self.identity.unsynced.len();
        let survivors = survivors(unsynced);
        if let Some((id, _)) =
            survivors.checked_sub(1).and_then(|last| self.identity.unsynced.get(last))
        {
            self.on_synced(*id);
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
        (facts.ring.as_ref(), facts.active_change().map(|(_, previous)| previous))
    }

    /// The format number on disk.
    pub fn format(&self) -> DataFormat {
        self.identity.facts.format_of(self.me)
    }

    /// The number of saves that have become durable.
    pub const fn sync_count(&self) -> u64 {
        self.sync_count
    }

    /// The votes on disk.
    pub const fn votes(&self) -> &Votes {
        &self.identity.votes
    }

    /// Returns the saved fact about a peer. Returns `None` while a save is pending, because the node may then
    /// know more than it has saved.
    pub fn saved_fact(&self, peer: NodeId) -> Option<&NodeFact> {
        self.identity.facts.nodes.get(&peer).filter(|_| self.identity.unsynced.is_empty())
    }

    /// Whether the saved state shows that reads of `partition` have moved to its owners in `ring` or a later
    /// one.
    pub fn reads_new(&self, ring: RingVersion, partition: Partition) -> bool {
        let facts = &self.identity.facts;
        let progress = facts.nodes.get(&self.me).map(|fact| &fact.progress);
        facts.ring.as_ref().is_some_and(|saved| saved.version > ring)
            || progress.is_some_and(|progress| {
                progress.ring == ring && progress.reads_new.contains(&partition)
            })
    }

    /// Describes each node's saved progress in the current ring change.
    pub fn progress(&self) -> String {
        let nodes = self.identity.facts.nodes.iter().map(|(node, fact)| {
            let MoveReport { ring, confirmed, reads_new, handed_over, hints_in_place, .. } =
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

    /// Returns the identity that the node presents in handshakes.
    pub fn introduction(&self, index: usize, boot: u64) -> Introduction {
        Introduction {
            node: self.me,
            cluster: Some(self.identity.cluster),
            boot: BootNumber(boot),
            nonce: self.nonce(index, boot),
        }
    }

    fn nonce(&self, index: usize, boot: u64) -> BootNonce {
        BootNonce((u64::from(self.is_copy) << 63) | ((index as u64) << 32) | boot)
    }
}

/// A node's configuration before its first boot.
fn config(me: NodeId, index: usize, layout: &Layout) -> MembershipConfig {
    MembershipConfig {
        me,
        boot: BootNumber(0),
        nonce: BootNonce(0),
        name: format!("n{}", index + 1),
        zone: format!("z{}", index % 3),
        region: layout.region_name(index),
        weight: Weight::DEFAULT,
        addresses: Addresses {
            peer: format!("n{}", index + 1),
            http: http_address(index),
            ..Addresses::default()
        },
        seeds: Vec::new(),
        bootstrap: None,
        heartbeat_interval: MembershipConfig::HEARTBEAT_INTERVAL,
        phi_threshold: MembershipConfig::PHI_THRESHOLD,
        shards: layout.shards[index],
    }
}
