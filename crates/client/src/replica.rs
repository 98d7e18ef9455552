//! Reads one node's local copy of an object, for comparing replicas.

use serde::{Deserialize, Serialize};

use crate::error::ClientError;
use crate::object::ObjectName;
use crate::path::replica_path;
use crate::transport::{Call, Client};

/// A node's own copy of an object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = OwnCopy))]
pub struct ReplicaDocument {
    /// The node's name.
    pub name: String,
    /// Its id.
    pub id: String,
    /// The partition that the object is in.
    pub partition: u32,
    /// Whether the node is a replica of the partition.
    pub is_replica: bool,
    /// Whether the replica is readable.
    pub counts: bool,
    /// The partition's round of tombstone collection on this node.
    #[serde(default)]
    pub round: u64,
    /// The object's state; null if the node has never seen the object or can't read it.
    pub state: Option<StateDocument>,
    /// Why the state can't be read; null if it can.
    #[serde(default)]
    pub unreadable: Option<String>,
    /// Hints of the object that the node stores for others.
    #[serde(default)]
    pub hints: Vec<HintDocument>,
}

/// The state of an object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = ReplicaState))]
pub struct StateDocument {
    /// In hex. Equal digests mean equal states.
    pub digest: String,
    /// The size of the whole state.
    pub bytes: u64,
    /// How conflicts are resolved: `siblings` or `lww`.
    pub conflicts: String,
    /// The version vector: which writes have been seen, by actor.
    pub vector: Vec<EntryDocument>,
    /// The versions, at most twenty.
    pub siblings: Vec<VersionDocument>,
    /// The number of all versions.
    pub siblings_count: u64,
}

/// An entry of a version vector, or a dot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = VectorEntry))]
pub struct EntryDocument {
    /// The actor that minted the write, in hex.
    pub actor: String,
    /// The number of the write, or of the last one seen.
    pub counter: u64,
}

/// One version of an object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = ReplicaVersion))]
pub struct VersionDocument {
    /// The write that created it.
    pub dot: EntryDocument,
    /// When it was written, by the clock of the replica that minted it.
    pub written_at: String,
    /// Whether it is a tombstone.
    pub deleted: bool,
    /// When it expires or expired; null if never.
    #[serde(default)]
    pub expires_at: Option<String>,
    /// The stored `Content-Type`; null if there is none.
    #[serde(default)]
    pub content_type: Option<String>,
    /// The size of the value.
    #[serde(default)]
    pub bytes: u64,
    /// The first 1024 bytes of the value in base64; null for a tombstone.
    #[serde(default)]
    pub value: Option<String>,
}

/// A hint of an object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = HeldHint))]
pub struct HintDocument {
    /// The name of the node that it is for, or its id if it is no longer a member.
    #[serde(rename = "for")]
    pub owner: String,
    /// Its id.
    pub id: String,
    /// The state that is kept for it.
    pub state: StateDocument,
}

impl Client {
    /// Fetches this node's local copy of an object.
    pub async fn replica(&self, name: ObjectName<'_>) -> Result<ReplicaDocument, ClientError> {
        self.fetch_json(Call::get(replica_path(name.bucket, name.key))).await
    }
}
