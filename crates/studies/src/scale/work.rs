//! Each node's work per request, following production routing when all nodes are healthy and equally fast.
//!
//! See section 4.5 of the paper. Requests arrive uniformly at all nodes. A put is coordinated by the
//! receiving node if it is one of the key's primaries, and otherwise by a primary; all primaries write. A get
//! is coordinated by the receiving node, which reads from R primaries, starting with itself if it is one.
//! (See `Forward::start` and `ReadTargets::choose` in `stator-core`. They prefer faster peers, and spread
//! keys evenly among equally fast ones: `Peers::healthy_by_speed`.)

use stator_core::identity::NodeId;
use stator_core::ring::Ring;

/// Each node's share of the work, in node id order. A value of 1 means once per request of that kind.
#[derive(Clone, Debug, PartialEq)]
pub struct Work {
    /// Puts coordinated.
    pub puts: Vec<f64>,
    /// Puts forwarded to a primary.
    pub forwards: Vec<f64>,
    /// States written as a replica.
    pub writes: Vec<f64>,
    /// Gets coordinated.
    pub gets: Vec<f64>,
    /// Objects read as a replica.
    pub reads: Vec<f64>,
}

impl Work {
    /// Computes the work from each partition's share of the load, with `r` replicas per get.
    pub fn new(ring: &Ring, shares: &[f64], r: usize) -> Self {
        let ids: Vec<NodeId> = ring.members.keys().copied().collect();
        let nodes = ids.len();
        let zeros = || vec![0.0; nodes];
        let mut work = Self {
            puts: zeros(),
            forwards: zeros(),
            writes: zeros(),
            gets: vec![1.0 / nodes as f64; nodes],
            reads: zeros(),
        };
        let index_of = |node: &NodeId| ids.binary_search(node).expect("only members own");
        for (list, share) in ring.table.iter().zip(shares) {
            let primaries: Vec<usize> = list.iter().map(index_of).collect();
            work.add(&primaries, *share, r);
        }
        work
    }

    fn add(&mut self, primaries: &[usize], share: f64, r: usize) {
        let nodes = self.gets.len();
        let per_node = share / nodes as f64;
        let non_primary_share = per_node * (nodes - primaries.len()) as f64;
        let copies = primaries.len() as f64;
        let r = r.min(primaries.len()) as f64;
        for arrival in 0..nodes {
            if !primaries.contains(&arrival) {
                self.forwards[arrival] += per_node;
            }
        }
        for &primary in primaries {
            self.writes[primary] += share;
            self.puts[primary] += per_node + non_primary_share / copies;
            // A primary reads locally first, and spreads its other reads evenly over the remaining primaries.
            let peer_share = if copies > 1.0 { (r - 1.0) / (copies - 1.0) } else { 0.0 };
            self.reads[primary] += per_node * (1.0 + (copies - 1.0) * peer_share);
            self.reads[primary] += non_primary_share * r / copies;
        }
    }
}
