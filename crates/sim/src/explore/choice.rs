//! The possible transitions of a small world.

use std::fmt;

use stator_core::protocol::effect::Timer;

/// One possible next step. Nodes and clients are given by index, frames by hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    /// A frame arrives.
    Deliver(u128),
    /// A frame is lost.
    Lose(u128),
    /// A node's store writer commits the waiting batches.
    Commit(usize),
    /// A node's store writer has synced what it committed.
    Sync(usize),
    /// A node crashes.
    Crash {
        node: usize,
        /// How many committed but unsynced batches survive, oldest first.
        survivors: usize,
    },
    /// A crashed node is started.
    Start(usize),
    /// A node notices that its connection to a peer is broken.
    Disconnect {
        /// The node that notices the broken connection.
        node: usize,
        peer: usize,
    },
    /// Two nodes connect to each other.
    Connect(usize, usize),
    /// A client makes its next call.
    Call(usize),
    Fire(usize, Timer),
}

impl fmt::Display for Choice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Deliver(_) => f.write_str("a frame arrives"),
            Self::Lose(_) => f.write_str("a frame is LOST"),
            Self::Commit(node) => write!(f, "n{} commits, and begins to sync", node + 1),
            Self::Sync(node) => write!(f, "n{} has synced", node + 1),
            Self::Crash { node, survivors: 0 } => write!(f, "n{} CRASHES", node + 1),
            Self::Crash { node, survivors } => {
                write!(f, "n{} CRASHES; {survivors} unsynced batches survive", node + 1)
            }
            Self::Start(node) => write!(f, "n{} is started", node + 1),
            Self::Disconnect { node, peer } => {
                write!(f, "n{} notices that n{} is gone", node + 1, peer + 1)
            }
            Self::Connect(a, b) => write!(f, "n{} and n{} connect", a + 1, b + 1),
            Self::Call(client) => write!(f, "client {client} calls"),
            Self::Fire(node, Timer::Deadline(_)) => write!(f, "a deadline passes at n{}", node + 1),
            Self::Fire(node, Timer::Hedge(_)) => {
                write!(f, "n{} hedges a read", node + 1)
            }
            Self::Fire(node, Timer::Retry(_)) => write!(f, "n{} tries again", node + 1),
            Self::Fire(node, Timer::Parked) => {
                write!(f, "n{} stops waiting for its disk", node + 1)
            }
            Self::Fire(node, Timer::Tick) => write!(f, "n{} ticks", node + 1),
            Self::Fire(node, Timer::Move) => write!(f, "n{} continues a move", node + 1),
            Self::Fire(node, Timer::Budget) => write!(f, "n{} resumes background work", node + 1),
            Self::Fire(node, Timer::Probe | Timer::ForgetForwarded) => {
                write!(f, "n{} forgets", node + 1)
            }
        }
    }
}
