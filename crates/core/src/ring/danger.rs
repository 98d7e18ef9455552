//! The ways in which a ring change can lose acknowledged data.

/// A loss that an operator must accept before a commit. Scripts look for the word `DANGER`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Danger {
    #[error(
        "DANGER: {name} is up, but this shuts it out before it has handed over its data. Data that only it has \
         will be lost. To let it hand over first: `stator cluster discard`, then `stator cluster leave {name}`"
    )]
    RunningNode { name: String },
    #[error(
        "DANGER: the only copies of {partitions} partitions are on {}: all data in them will be lost. If one of \
         these nodes can be started again, start it and let it hand over first",
        names.join(", ")
    )]
    OnlyCopies { partitions: usize, names: Vec<String> },
    #[error(
        "DANGER: this removes a majority of the owners of {partitions} partitions: their strong keys may lose \
         acknowledged writes, and a lock may be held twice"
    )]
    LostMajority { partitions: usize },
    #[error(
        "DANGER: other owners of {partitions} partitions have lost their stores or don't respond, and may need the \
         nodes that this removes: acknowledged writes may be lost, or all data in them. If any of these nodes can be \
         reached again, wait for that"
    )]
    UnfinishedRefill { partitions: usize },
    #[error("DANGER: no other node has a complete copy of {partitions} partitions")]
    NoCompleteCopy { partitions: usize },
    /// No node is given up, so the commit names none.
    #[error(
        "DANGER: each partition keeps {after} of its {before} replicas, so {deleted} of the {total} copies of \
         partitions are deleted{}",
        remaining_risk(*after)
    )]
    FewerReplicas { before: u8, after: u8, deleted: usize, total: usize },
}

const fn remaining_risk(replicas: u8) -> &'static str {
    match replicas {
        1 => {
            ". The loss of a disk then loses data, and a node that is down makes its keys unreadable"
        }
        2 => ". A strong key is then unavailable while either of its owners is down",
        _ => "",
    }
}
