//! Tests that only one ring is chosen despite competing proposers, lost, duplicated and delayed messages, and
//! crashes at any moment.
//!
//! In the model, `World`, any message in flight may be delivered, lost or duplicated, in any order. A node
//! may crash before or after saving its votes, and restarts with only its saved state.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;
use crate::identity::{ClusterId, NodeId};
use crate::random::Random;
use crate::ring::{Member, RegionId, Weight};
use crate::token::PartitionCount;

/// Builds an initial ring with members 1 to `members`. Only the member list matters to the register tests.
pub(super) fn base_ring(members: u64) -> Arc<Ring> {
    let member = |number: u64| Member {
        name: format!("n{number}"),
        zone: "z".to_owned(),
        weight: Weight::DEFAULT,
        region: RegionId::FIRST,
    };
    let partitions = PartitionCount::new(1).expect("a power of two");
    let mut ring = Ring::bootstrap(ClusterId::new(7), partitions, 3, NodeId::new(1), member(1));
    ring.members = (1..=members).map(|number| (NodeId::new(number), member(number))).collect();
    Arc::new(ring)
}

/// A possible successor of `base`, distinguished by `tag`.
pub(super) fn successor(base: &Ring, tag: u64) -> Arc<Ring> {
    let mut ring = base.clone();
    ring.version = base.version.next();
    ring.removed.insert(NodeId::new(1_000_000 + tag));
    Arc::new(ring)
}

/// What happens to an acceptor's votes in a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disk {
    Durable,
    Volatile,
}

struct Node {
    acceptor: Acceptor,
    saved: Votes,
    proposer: Option<Proposer>,
}

struct World {
    random: Random,
    disk: Disk,
    base: Arc<Ring>,
    nodes: BTreeMap<NodeId, Node>,
    /// Sender, receiver and message.
    in_flight: Vec<(NodeId, NodeId, RegisterMessage)>,
    proposals: u64,
    /// For each ballot, the ring that was accepted and the nodes that have durably accepted it.
    accepted: BTreeMap<Ballot, (Arc<Ring>, BTreeSet<NodeId>)>,
    chosen: Vec<Arc<Ring>>,
}

impl World {
    fn new(seed: u64, members: u64, disk: Disk) -> Self {
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&seed.to_le_bytes());
        let base = base_ring(members);
        let node =
            || Node { acceptor: Acceptor::default(), saved: Votes::default(), proposer: None };
        Self {
            random: Random::from_seed(bytes),
            disk,
            nodes: base.members.keys().map(|id| (*id, node())).collect(),
            base,
            in_flight: Vec::new(),
            proposals: 0,
            accepted: BTreeMap::new(),
            chosen: Vec::new(),
        }
    }

    fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).expect("messages go to members only")
    }

    fn any_node(&mut self) -> NodeId {
        let index = self.random.below(self.nodes.len() as u32) as usize;
        *self.nodes.keys().nth(index).expect("the index is in range")
    }

    /// Performs one random action.
    fn random_step(&mut self) {
        match self.random.below(100) {
            0..6 => {
                let id = self.any_node();
                self.propose(id);
            }
            6..10 => {
                let id = self.any_node();
                self.restart(id);
            }
            10..14 => {
                let id = self.any_node();
                self.retry(id);
            }
            _ => self.deliver_any(),
        }
    }

    fn propose(&mut self, id: NodeId) {
        self.proposals += 1;
        let base = Arc::clone(&self.base);
        let proposal = successor(&base, self.proposals);
        let node = self.node(id);
        let promised_round = node.acceptor.votes().promised.round;
        node.proposer = Some(Proposer::new(id, base, proposal, promised_round));
        self.retry(id);
    }

    fn retry(&mut self, id: NodeId) {
        let Some(step) = self.node(id).proposer.as_mut().map(Proposer::start) else { return };
        self.apply_step(id, step);
    }

    fn restart(&mut self, id: NodeId) {
        let disk = self.disk;
        let node = self.node(id);
        if disk == Disk::Volatile {
            node.saved = Votes::default();
        }
        node.acceptor = Acceptor::new(node.saved.clone());
        node.proposer = None;
    }

    fn deliver_any(&mut self) {
        if self.in_flight.is_empty() {
            return;
        }
        let index = self.random.below(self.in_flight.len() as u32) as usize;
        let (from, to, message) = match self.random.below(10) {
            0 => {
                self.in_flight.swap_remove(index);
                return;
            }
            1 => self.in_flight[index].clone(),
            _ => self.in_flight.swap_remove(index),
        };
        self.deliver(from, to, message);
    }

    fn deliver(&mut self, from: NodeId, to: NodeId, message: RegisterMessage) {
        let base = self.base.version;
        match message {
            RegisterMessage::Prepare { .. } | RegisterMessage::Accept { .. } => {
                let response = self.node(to).acceptor.step(base, &message);
                if matches!(response, AcceptorResponse::AfterSaving(_)) && !self.save(to) {
                    return;
                }
                self.in_flight.extend(response.into_message().map(|message| (to, from, message)));
            }
            _ => {
                let Some(proposer) = &mut self.node(to).proposer else { return };
                let step = proposer.on_message(from, message);
                self.apply_step(to, step);
            }
        }
    }

    /// Saves a node's votes, unless it crashes first. Returns whether they were saved.
    fn save(&mut self, id: NodeId) -> bool {
        if self.random.below(30) == 0 {
            self.restart(id);
            return false;
        }
        let node = self.node(id);
        node.saved = node.acceptor.votes().clone();
        if let Some((ballot, ring)) = node.saved.accepted.clone() {
            let entry = self.accepted.entry(ballot).or_insert((ring, BTreeSet::new()));
            entry.1.insert(id);
            if entry.1.len() >= self.base.majority() {
                self.chosen.push(Arc::clone(&entry.0));
            }
        }
        true
    }

    fn apply_step(&mut self, id: NodeId, step: ProposerStep) {
        match step {
            ProposerStep::Wait => {}
            ProposerStep::Broadcast(message) => {
                for to in self.base.members.keys() {
                    self.in_flight.push((id, *to, message.clone()));
                }
            }
            ProposerStep::Chosen(ring) => self.chosen.push(ring),
            ProposerStep::Retry => self.retry(id),
        }
    }

    fn distinct_chosen(&self) -> usize {
        let tags: BTreeSet<_> = self.chosen.iter().map(|ring| ring.removed.clone()).collect();
        tags.len()
    }
}

fn run(seed: u64, members: u64, disk: Disk) -> World {
    let mut world = World::new(seed, members, disk);
    for _ in 0..300 {
        world.random_step();
    }
    world
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn at_most_one_ring_is_chosen(
        seed in any::<u64>(),
        members in prop::sample::select(vec![1_u64, 2, 3, 4, 5]),
    ) {
        let world = run(seed, members, Disk::Durable);
        prop_assert!(world.distinct_chosen() <= 1, "{:?}", world.chosen);
    }

    #[test]
    fn proposer_learns_chosen_ring_after_faults_end(
        seed in any::<u64>(),
        members in prop::sample::select(vec![1_u64, 3, 4, 5]),
    ) {
        let mut world = run(seed, members, Disk::Durable);
        let before = world.chosen.first().cloned();
        world.in_flight.clear();
        for node in world.nodes.values_mut() {
            node.proposer = None;
        }
        world.chosen.clear();
        world.propose(NodeId::new(1));
        let mut steps = 0;
        while let Some((from, to, message)) = world.in_flight.pop() {
            world.deliver(from, to, message);
            steps += 1;
            // If a save fails, the attempt is repeated.
            if world.in_flight.is_empty() && world.chosen.is_empty() {
                world.propose(NodeId::new(1));
            }
            prop_assert!(steps < 10_000, "no ring is chosen though nothing is lost");
        }
        prop_assert!(world.distinct_chosen() == 1);
        if let Some(before) = before {
            prop_assert_eq!(&before, &world.chosen[0]);
        }
    }
}

#[test]
fn majority_of_runs_choose_ring() {
    let chosen =
        (0..100).filter(|seed| run(*seed, 3, Disk::Durable).distinct_chosen() == 1).count();
    assert!(chosen > 50, "only {chosen} of 100 runs chose a ring: the model has become too harsh");
}

#[test]
fn forgotten_votes_let_two_rings_be_chosen() {
    let violations =
        (0..500).filter(|seed| run(*seed, 3, Disk::Volatile).distinct_chosen() > 1).count();
    assert!(violations > 0, "the model misses the violation that rule 19 prevents");
}

#[test]
fn one_round_suffices_without_faults() {
    for members in 1..=5 {
        let base = base_ring(members);
        let proposal = successor(&base, 1);
        let mut acceptors: BTreeMap<NodeId, Acceptor> =
            base.members.keys().map(|id| (*id, Acceptor::default())).collect();
        let mut proposer =
            Proposer::new(NodeId::new(1), Arc::clone(&base), Arc::clone(&proposal), 0);
        let mut steps = vec![proposer.start()];
        let mut chosen = None;
        while let Some(ProposerStep::Broadcast(message)) = steps.pop() {
            for (id, acceptor) in &mut acceptors {
                let response = acceptor.step(base.version, &message).into_message();
                match proposer.on_message(*id, response.expect("the acceptor responds")) {
                    ProposerStep::Chosen(ring) => chosen = Some(ring),
                    ProposerStep::Wait => {}
                    step => steps.push(step),
                }
            }
        }
        assert_eq!(chosen, Some(proposal), "{members} members");
    }
}
