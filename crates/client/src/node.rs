//! A node's status: the hints that it stores for others, and the state of its replicas.

use std::collections::BTreeMap;

use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;
use stator_core::protocol::effect::DiskLevel;

use crate::error::ClientError;
use crate::transport::{Call, Client};

/// A node's condition, which only the node itself knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[expect(clippy::struct_excessive_bools, reason = "each is a field of the response")]
pub struct NodeDocument {
    /// Its label.
    pub name: String,
    /// Its id.
    pub id: String,
    /// Whether it was removed from its cluster, so that it refuses all requests. A node that has left in
    /// an orderly way still passes them on.
    #[serde(default)]
    pub removed: bool,
    /// The newest ring that it knows; 0 if none.
    #[serde(default)]
    pub ring_version: u64,
    /// The number of partitions of the ring.
    #[serde(default)]
    pub ring_partitions: u64,
    /// The version of its software.
    #[serde(default)]
    pub version: String,
    /// Time since it started.
    #[serde(default)]
    pub uptime_seconds: u64,
    /// The size of its store on disk.
    #[serde(default)]
    pub disk_bytes: u64,
    /// How much of its store was copied to another engine, in percent. Only releases up to 0.3.0 do that while
    /// they serve.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store_moved_percent: Option<u8>,
    /// Where clients on other machines can connect to it without encryption.
    #[serde(default)]
    pub unencrypted: Vec<String>,
    /// Where anybody on other machines can do everything, since the cluster has no users.
    #[serde(default)]
    pub open_to_all: Vec<String>,
    /// Roughly how many objects are stored.
    #[serde(default)]
    pub approximate_objects: u64,
    /// Its shards: threads that own partitions.
    #[serde(default)]
    pub shards: u64,
    /// Shards that did not answer; their part is missing here.
    #[serde(default)]
    pub silent_shards: u64,
    /// Hints that it stores, by the node that they are for.
    #[serde(default)]
    pub hints: Vec<HintsDocument>,
    /// Whether it is still counting the hints that it had when it started.
    #[serde(default)]
    pub counting_hints: bool,
    /// Whether it may have hints that belong on other nodes, as after a change of the ring.
    #[serde(default)]
    pub misplaced_hints: bool,
    /// The number of partitions that it is a replica of.
    #[serde(default)]
    pub replicas: u64,
    /// Replicas whose Merkle trees are still being built.
    #[serde(default)]
    pub trees_building: u64,
    /// Replicas that are not readable until lost data is refilled.
    #[serde(default)]
    pub not_counting: u64,
    /// Damaged objects that are set aside until peers' states replace them.
    #[serde(default)]
    pub set_aside: u64,
    /// Time since the last comparison with another owner that found equal replicas: the longest of
    /// those that this node must begin. Without such a comparison, the time since the start counts.
    #[serde(default)]
    pub compared_within_seconds: u64,
    /// Partitions that it must compare with another owner and has not compared since it started.
    #[serde(default)]
    pub comparisons_outstanding: u64,
    /// The longest time since one of its partitions was last read in full. Without such a read, the
    /// time since the start counts.
    #[serde(default)]
    pub scrubbed_within_seconds: u64,
    /// Its partitions that have fewer copies in sync than they should. Older nodes don't
    /// report them.
    #[serde(default)]
    #[cfg_attr(feature = "schema", schema(value_type = Vec<UnderReplicatedDocument>))]
    pub under_replicated: Option<Vec<UnderReplicatedDocument>>,
    /// Whether it refuses new values because only the disk's reserve is left.
    #[serde(default)]
    pub disk_reserved: bool,
    /// Background work done since it started, by name.
    #[serde(default)]
    #[cfg_attr(feature = "schema", schema(value_type = BTreeMap<String, u64>))]
    pub since_start: SinceStartDocument,
    /// Each partition that it is a replica of, if requested.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "schema", schema(ignore, value_type = Object))]
    pub partitions: Vec<PartitionDocument>,
}

impl NodeDocument {
    /// Whether the node may hold a hint for an owner whose id `is_awaited`. A misplaced hint may be for any of them.
    pub fn may_have_hints_for(&self, is_awaited: impl Fn(&str) -> bool) -> bool {
        let mut hints = self.hints.iter().filter(|hints| hints.objects > 0);
        self.counting_hints || hints.any(|hints| self.misplaced_hints || is_awaited(&hints.id))
    }
}

/// The status of a node and its machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeReport {
    /// The node's status.
    #[serde(flatten)]
    pub node: NodeDocument,
    /// The offset of the node's system clock from the cluster's time. Positive if it is ahead.
    #[serde(default)]
    pub clock_offset_ms: i64,
    /// Whether the node's disk has been unresponsive for several seconds.
    #[serde(default)]
    pub disk_stalled: bool,
    /// Members whose clocks are behind or haven't been measured yet. The node doesn't reclaim expired data in
    /// a member's partitions while it is listed here.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lagging_clocks: Vec<String>,
    /// The ids of the nodes with which it has exchanged no heartbeat for several seconds, in either direction.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent_peers: Vec<String>,
    /// For each other region, the age of the oldest write that the node has taken and a replica there may lack.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub region_lags_ms: BTreeMap<String, u64>,
    /// By id, the peers in its region that may lack writes, with the age of the oldest.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub peer_lags_ms: BTreeMap<String, u64>,
    /// The partitions that all owners had lost, until an operator [acknowledges](Client::acknowledge_loss) that.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost_partitions: Vec<u32>,
    /// Up to ten acknowledged bucket properties that have lost to an earlier creation of their bucket.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost_choices: Vec<LostChoiceDocument>,
    /// Whether the node refuses to update expired keys that aren't strong, because other clocks don't confirm its time.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refuses_expired_keys: bool,
    /// Whether the node refuses requests for expired strong keys, for the same reason.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refuses_expired_strong_keys: bool,
    /// The node's disk space, or `None` if its store is in memory or its version doesn't report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskDocument>,
    /// The format number of the node's data directory, or `None` if its version doesn't report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_format: Option<u8>,
    /// The number to which [`Self::data_format`] rises after an upgrade, or `None` if the node's version doesn't report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub newest_data_format: Option<u8>,
    /// When the last complete backup ended, if the node knows of one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_backup_unix_ms: Option<u64>,
    /// When the node last went back to a copy, together with its whole cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_rollback_unix_ms: Option<u64>,
    /// What running nodes that were removed have reported to this one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leftovers: Vec<crate::LeftoversDocument>,
}

/// An acknowledged `n` or `conflicts` that has lost, because an unreachable node had created the bucket earlier.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = LostChoice))]
#[non_exhaustive]
pub struct LostChoiceDocument {
    /// The bucket's name.
    pub bucket: String,
    /// `n` or `conflicts`.
    pub property: String,
    /// The value that was acknowledged.
    pub chosen: String,
    /// The value that the bucket has.
    pub actual: String,
}

/// The loss that a node no longer reports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct AcknowledgedLoss {
    /// The node's label.
    pub name: String,
    /// The node's id.
    pub id: String,
    /// The partitions that all owners had lost.
    pub partitions: Vec<u32>,
}

/// A node's status and disk space.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeCapacity {
    /// The node's status.
    #[serde(flatten)]
    pub node: NodeDocument,
    /// The node's disk space, or `None` if its store is in memory or its version doesn't report it.
    #[serde(default)]
    pub disk: Option<DiskDocument>,
}

/// The file system of a node's store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Disk))]
#[non_exhaustive]
pub struct DiskDocument {
    /// Its free space.
    pub free_bytes: u64,
    /// Its size.
    pub size_bytes: u64,
    /// With less free space than this, new values are refused.
    pub reserve_bytes: u64,
}

impl DiskDocument {
    /// The space that a ring change may fill before it pauses.
    pub const fn bytes_for_moves(&self) -> u64 {
        self.free_bytes.saturating_sub(DiskLevel::low_threshold(self.reserve_bytes))
    }
}

/// A partition that has fewer copies in sync than it should, as one of its owners sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = UnderReplicated))]
pub struct UnderReplicatedDocument {
    /// The partition.
    pub partition: u32,
    /// The nodes that have all of it.
    pub in_sync: Vec<String>,
    /// The number of nodes that should have all of it.
    pub wanted: u64,
}

/// The hints that a node stores for another one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Hints))]
pub struct HintsDocument {
    /// The name of the node that they are for, or its id if it is no longer a member.
    #[serde(rename = "for")]
    pub owner: String,
    /// Its id.
    #[serde(default)]
    pub id: String,
    /// The number of objects.
    pub objects: u64,
    /// The size of their states.
    #[serde(default)]
    pub bytes: u64,
    /// When the oldest was stored, by the clock of the node that stores it.
    #[serde(default)]
    pub oldest_unix_ms: Option<u64>,
}

/// A node's background work since it started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SinceStartDocument {
    /// Hints delivered to their owners.
    pub hints_delivered: u64,
    /// Read repairs sent to stale replicas.
    pub read_repairs: u64,
    /// Exchanges that ended with both replicas equal.
    pub exchanges: u64,
    /// Objects received or sent in exchanges that this node initiated.
    pub exchanged_objects: u64,
    /// The total size of the exchanged objects.
    pub exchanged_bytes: u64,
    /// Objects found damaged.
    pub damaged: u64,
    /// Damaged objects that were healed from other replicas.
    pub healed: u64,
    /// Any other counters in the response.
    #[serde(flatten)]
    pub more: BTreeMap<String, u64>,
}

/// The condition of one partition's replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct PartitionDocument {
    /// The partition.
    pub partition: u32,
    /// The root of its Merkle tree in hex; null while the tree is being built.
    pub root: Option<String>,
    /// Whether the replica is readable.
    #[serde(default)]
    pub counts: bool,
    /// The nodes that have all of it, as far as this node knows; without nodes that are down or
    /// catching up. Older nodes don't report them.
    #[serde(default)]
    #[cfg_attr(feature = "schema", schema(value_type = Vec<String>))]
    pub in_sync: Option<Vec<String>>,
    /// The number of nodes that should have all of it; 0 if the node does not report it.
    #[serde(default)]
    pub wanted: u64,
    /// Time since the last comparison began that found this replica equal to another owner's: the
    /// longest of those that this node must begin, 0 if it must begin none. Older nodes don't report
    /// it.
    #[serde(default)]
    #[cfg_attr(feature = "schema", schema(value_type = u64))]
    pub compared_ms: Option<u64>,
    /// The actor id of its writes; null if it has minted nothing since it started.
    #[serde(default)]
    pub actor: Option<String>,
    /// The size of its states.
    #[serde(default)]
    pub bytes: u64,
    /// Its round of tombstone collection.
    #[serde(default)]
    pub round: u64,
    /// Damaged objects that are set aside.
    #[serde(default)]
    pub set_aside: u64,
}

/// The level of detail of a node's status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// Only totals.
    Sums,
    /// Totals and per-partition status.
    Partitions,
}

impl Detail {
    fn call(self) -> Call {
        let path = match self {
            Self::Sums => "/v1/node?partitions=no",
            Self::Partitions => "/v1/node",
        };
        Call::get(path.to_owned())
    }
}

impl Client {
    /// Fetches this node's status.
    pub async fn node(&self, detail: Detail) -> Result<NodeDocument, ClientError> {
        self.node_report(detail).await.map(|report| report.node)
    }

    /// Fetches this node's status, including its clock and disk health.
    pub async fn node_report(&self, detail: Detail) -> Result<NodeReport, ClientError> {
        self.fetch_json(detail.call()).await
    }

    /// Clears this node's [`NodeReport::lost_partitions`].
    pub async fn acknowledge_loss(&self) -> Result<AcknowledgedLoss, ClientError> {
        let path = "/v1/node/acknowledge-loss".to_owned();
        self.fetch_json(self.admin_call(Method::POST, path, &json!({}))?).await
    }

    /// Fetches this node's status and disk space.
    pub async fn node_capacity(&self) -> Result<NodeCapacity, ClientError> {
        self.fetch_json(Detail::Sums.call()).await
    }
}
