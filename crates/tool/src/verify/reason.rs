//! Why a cluster has not converged.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use crate::text;
use stator_client::human::{counted, name_list};

/// A problem that prevents convergence. Nodes are given by name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Reason {
    /// The initially contacted node has no ring.
    NoRing,
    /// A member was unreachable or returned an error.
    NotAsked { node: String, cause: String },
    /// A node does not know the newest ring.
    OlderRing {
        node: String,
        knows: u64,
        /// The newest ring that any node knows.
        newest: u64,
    },
    /// Some of a node's shards did not answer.
    SilentShards { node: String, shards: u64 },
    /// A node holds hints for another node.
    Hints {
        node: String,
        /// The node for which the hints are stored.
        #[serde(rename = "for")]
        owner: String,
        objects: u64,
        bytes: u64,
    },
    /// A node has not counted its hints yet.
    CountingHints { node: String },
    /// A node has quarantined objects that are damaged.
    SetAside { node: String, objects: u64 },
    /// A node has not built all its Merkle trees yet.
    BuildingTrees { node: String, partitions: u64 },
    /// A node is still receiving data, after losing its store or gaining partitions.
    Filling {
        node: String,
        /// The number of partitions for which the node can't serve reads yet.
        partitions: u64,
    },
    /// A ring change is in progress. Old owners may still have data that the new ones are missing.
    Moving { version: u64 },
    Differs {
        partition: u32,
        /// The roots of the replicas, by node.
        roots: BTreeMap<String, String>,
    },
    /// No node has these partitions, even though all nodes responded.
    Unowned { partitions: u64 },
    /// Some partitions are written to so often that their roots were never seen to match.
    Changing,
    /// The node that lists the members stopped responding.
    Lost { cause: String },
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoRing => f.write_str("the node has no ring yet: plan and commit its join"),
            Self::NotAsked { node, cause } => write!(f, "{node} can't be queried: {cause}"),
            Self::OlderRing { node, knows, newest } => {
                write!(f, "{node} has ring version {knows}, but the newest is {newest}")
            }
            Self::SilentShards { node, shards } => {
                write!(f, "{} of {node} did not answer in time", counted(*shards, "shard"))
            }
            Self::Hints { node, owner, objects, bytes } => {
                let size = text::size(*bytes);
                write!(f, "{node} holds {} for {owner} ({size})", counted(*objects, "hint"))
            }
            Self::CountingHints { node } => write!(f, "{node} is still counting its hints"),
            Self::SetAside { node, objects } => {
                write!(f, "{node} has {} set aside", counted(*objects, "damaged object"))
            }
            Self::BuildingTrees { node, partitions } => {
                let count = counted(*partitions, "partition");
                write!(f, "{node} is still building the trees of {count}")
            }
            Self::Filling { node, partitions } => {
                let count = counted(*partitions, "partition");
                write!(f, "{node} is still being filled: it does not count in reads of {count}")
            }
            Self::Moving { version } => {
                write!(
                    f,
                    "the change to ring version {version} is not settled: see `stator cluster status`"
                )
            }
            Self::Differs { partition, roots } => {
                write!(f, "partition {partition} differs: {}", format_roots(roots))
            }
            Self::Unowned { partitions } => {
                write!(f, "there is no replica of {}", counted(*partitions, "partition"))
            }
            Self::Changing => f.write_str(
                "some partitions are written to so often that their replicas never looked equal; \
                 the nodes compare them every minute, so allow more time, such as --timeout 3m",
            ),
            Self::Lost { cause } => write!(f, "can't list the members any more: {cause}"),
        }
    }
}

/// Groups the nodes by root, abbreviating each root: `n1, n2 at 0a1b2c3d; n3 at 00000000`.
fn format_roots(roots: &BTreeMap<String, String>) -> String {
    let mut nodes: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (node, root) in roots {
        nodes.entry(root).or_default().push(node);
    }
    let groups = nodes.into_iter().map(|(root, nodes)| {
        let prefix: String = root.chars().take(8).collect();
        format!("{} at {prefix}", name_list(nodes))
    });
    groups.collect::<Vec<_>>().join("; ")
}
