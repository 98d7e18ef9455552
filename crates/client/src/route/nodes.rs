//! The nodes that a client knows, their health, and which of them gets the next request. Without I/O or a
//! clock.

use std::time::{Duration, Instant};

use crate::endpoint::Endpoint;
use crate::transport::Client;

const MIN_AVOIDANCE: Duration = Duration::from_secs(1);
const MAX_AVOIDANCE: Duration = Duration::from_secs(30);

/// How requests are distributed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Balancing {
    /// The healthy members take turns. An endpoint that isn't a member's own address, such as a load
    /// balancer, is used while no member is healthy.
    Spread,
    /// One node gets all requests until it fails.
    Pinned,
}

#[derive(Debug)]
pub(super) struct Nodes {
    balancing: Balancing,
    /// Always includes the seeds. The node that failed last is at the end.
    nodes: Vec<Node>,
    turn: usize,
}

#[derive(Debug)]
struct Node {
    client: Client,
    /// Its position among the endpoints that the application configured.
    seed: Option<usize>,
    is_member: bool,
    /// Whether it may get requests. Through a tunnel, a member's address may lead to another cluster.
    is_verified: bool,
    /// `None` while it is healthy.
    probe_at: Option<Instant>,
    /// The time from its next failure until the probe.
    avoidance: Duration,
}

/// The best comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Member,
    Seed(Option<usize>),
    InOrder,
}

impl Node {
    fn new(client: Client, seed: Option<usize>) -> Self {
        let avoidance = MIN_AVOIDANCE;
        Self { client, seed, is_member: false, is_verified: true, probe_at: None, avoidance }
    }

    fn is_at(&self, endpoint: &Endpoint) -> bool {
        let own = self.client.endpoint();
        (own.as_authority(), own.address()) == (endpoint.as_authority(), endpoint.address())
    }

    fn avoid(&mut self, now: Instant) {
        self.probe_at = Some(now + self.avoidance);
        self.avoidance = (2 * self.avoidance).min(MAX_AVOIDANCE);
    }
}

impl Nodes {
    /// `seeds` must not be empty. `turn` selects the first member to use.
    pub(super) fn new(seeds: &[Client], balancing: Balancing, turn: usize) -> Self {
        let nodes = seeds.iter().enumerate().map(|(at, seed)| Node::new(seed.clone(), Some(at)));
        Self { balancing, nodes: nodes.collect(), turn }
    }

    fn rank(&self, node: &Node) -> Rank {
        match (self.balancing, node.probe_at) {
            (Balancing::Spread, None) if node.is_member => Rank::Member,
            (Balancing::Spread, None) => Rank::Seed(node.seed),
            _ => Rank::InOrder,
        }
    }

    fn candidates(&self, tried: &[Endpoint]) -> impl Iterator<Item = &Node> {
        let is_untried = |node: &Node| !tried.iter().any(|endpoint| node.is_at(endpoint));
        self.nodes.iter().filter(move |node| node.is_verified && is_untried(node))
    }

    /// The best node that is not among `tried`.
    pub(super) fn best(&self, tried: &[Endpoint]) -> Option<&Client> {
        let members = || self.candidates(tried).filter(|node| self.rank(node) == Rank::Member);
        let node = match self.turn.checked_rem(members().count()) {
            Some(index) => members().nth(index),
            None => self.candidates(tried).min_by_key(|node| self.rank(node)),
        };
        node.map(|node| &node.client)
    }

    pub(super) fn next_turn(&mut self) {
        self.turn = self.turn.wrapping_add(1);
    }

    /// The node to ask for the members, and so the one whose region is used: the first healthy seed.
    pub(super) fn discovery_source(&self) -> &Client {
        let order = |node: &&Node| match node.probe_at {
            None => (false, node.seed.unwrap_or(usize::MAX)),
            Some(_) => (true, 0),
        };
        &self.candidates(&[]).min_by_key(order).expect("the seeds remain").client
    }

    /// Replaces the members. If requests are spread, a new one must pass a probe first.
    pub(super) fn set_members(&mut self, members: &[Endpoint], now: Instant) {
        for member in members {
            if !self.nodes.iter().any(|node| node.is_at(member)) {
                let mut node = Node::new(Client::new(member.clone()), None);
                if self.balancing == Balancing::Spread {
                    (node.is_verified, node.probe_at) = (false, Some(now));
                }
                self.nodes.push(node);
            }
        }
        self.nodes.retain_mut(|node| {
            node.is_member = members.iter().any(|member| node.is_at(member));
            node.is_member || node.seed.is_some()
        });
    }

    /// Makes discovered nodes refuse requests if their address has passed to another cluster.
    pub(super) fn expect_cluster(&mut self, cluster: Option<&str>) {
        for node in self.nodes.iter_mut().filter(|node| node.seed.is_none()) {
            node.client.cluster = cluster.and_then(|id| id.parse().ok());
        }
    }

    /// The nodes whose probe is due. Each counts as failed until it passes, so it is returned only once.
    pub(super) fn claim_probes(&mut self, now: Instant) -> Vec<Client> {
        let due = self.nodes.iter_mut().filter(|node| node.probe_at.is_some_and(|at| at <= now));
        due.map(|node| {
            node.avoid(now);
            node.client.clone()
        })
        .collect()
    }

    /// Avoids a node until it has passed a probe.
    pub(super) fn require_probe(&mut self, endpoint: &Endpoint, now: Instant) {
        for node in self.nodes.iter_mut().filter(|node| node.is_at(endpoint)) {
            node.probe_at.get_or_insert(now);
        }
    }

    /// Keeps the avoidance: a node that is cut off from its peers passes probes, but fails requests.
    pub(super) fn record_probe_success(&mut self, endpoint: &Endpoint) {
        for node in self.nodes.iter_mut().filter(|node| node.is_at(endpoint)) {
            (node.is_verified, node.probe_at) = (true, None);
        }
    }

    pub(super) fn record_success(&mut self, endpoint: &Endpoint) {
        for node in self.nodes.iter_mut().filter(|node| node.is_at(endpoint)) {
            (node.probe_at, node.avoidance) = (None, MIN_AVOIDANCE);
        }
    }

    pub(super) fn record_failure(&mut self, endpoint: &Endpoint, now: Instant) {
        let Some(index) = self.nodes.iter().position(|node| node.is_at(endpoint)) else { return };
        // Concurrent failures count once.
        if self.nodes[index].probe_at.is_none() {
            self.nodes[index].avoid(now);
        }
        self.nodes[index..].rotate_left(1);
    }
}

#[cfg(test)]
mod tests;
