//! The requests that `stator cluster rescue` uses to merge a removed node's rows back into a cluster.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;
use stator_core::object::ObjectKey;
use stator_core::time::Deadline;
use stator_core::types::Seen;

use crate::error::ClientError;
use crate::transport::Client;

/// One row, recovered from a removed node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
#[allow(clippy::struct_excessive_bools, reason = "they are independent fields of the JSON body")]
pub struct RescueRequest {
    /// The two parts of the row's stored name, in base64.
    pub name: [String; 2],
    /// The encoded state, in base64.
    pub state: String,
    /// The collection round that the row's partition had reached on the removed node.
    pub round: u64,
    /// Whether to merge the row even if the cluster may have deleted it since.
    #[serde(default)]
    pub with_doubtful: bool,
    /// The removed node's relation to the cluster. Nodes before 0.3.0 refuse this field and the following ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<RescueSource>,
    /// How many other members the removed node's ring had removed. Omit it unless all its members ran 0.3.0 or later: any
    /// collection round then makes the row doubtful.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removals: Option<usize>,
    /// A strong key's highest fencing token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fence: Option<u64>,
    /// For a strong key, the highest collection round of its present owners. Without it, the key is doubtful.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_round: Option<u64>,
    /// For a member, when its set or map expires on the removed node, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub head_expires_at: Option<u64>,
    /// Whether this is the head of a set or map of which the removed node has no member.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_empty: bool,
    /// For a removed member, whether its set or map was replaced: deleted, and given other members.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_replaced: bool,
    /// For the head of a set or map, whether the cluster still has a member that the removed node had removed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_ignored_removal: bool,
    /// Whether the cluster may have had no copy of the row, which makes it doubtful.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_orphaned: bool,
    /// Merges nothing, and only checks whether the outcome would be [`RescueResponse::DeleteIgnored`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub check_delete: bool,
    /// Set if the removed node sends the row by itself: the last ring of which it was a member. The row is refused if
    /// the cluster has had a forced recovery or a restore since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handover_from: Option<u64>,
}

/// What a removed node has kept after handing over its objects.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Leftovers))]
#[non_exhaustive]
pub struct LeftoversDocument {
    /// The removed node's name.
    pub node: String,
    /// What is left and why, for an operator.
    pub summary: String,
}

/// How a removed node's history relates to the cluster's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum RescueSource {
    /// It was a member until its removal.
    Member,
    /// It has forced a ring of its own.
    Diverged,
    /// It belonged to another cluster.
    Foreign,
}

/// What became of a rescued row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(tag = "outcome", rename_all = "kebab-case")]
#[non_exhaustive]
pub enum RescueResponse {
    /// The cluster has every update in it, or has replaced or deleted them.
    Known,
    /// Skipped: the cluster may have deleted it.
    Doubtful,
    /// Skipped: a counter may already include its increments.
    MayBeCounted,
    /// It was merged into the cluster's row.
    Merged,
    /// It, or a field of it, loses to a write that may never have seen it. A request without a `source` gets `known` instead.
    Superseded,
    /// It has a delete or an expiry that a rescue doesn't apply. A request without a `source` gets `known` instead.
    DeleteIgnored,
}

impl RescueRequest {
    /// The largest row that a node accepts, with all its siblings.
    pub const MAX_ROW_BYTES: usize = 96 << 20;

    /// Creates a request that skips the row if the cluster may have deleted it.
    pub fn new(key: &ObjectKey, row: &Seen) -> Self {
        Self {
            name: <[_; 2]>::from(key.encoded_parts()).map(|part| STANDARD.encode(part)),
            state: STANDARD.encode(row.state.encode()),
            round: row.round,
            with_doubtful: false,
            source: None,
            removals: None,
            fence: None,
            cluster_round: None,
            head_expires_at: None,
            is_empty: false,
            is_replaced: false,
            has_ignored_removal: false,
            is_orphaned: false,
            check_delete: false,
            handover_from: None,
        }
    }
}

impl Client {
    /// Makes this node start no collection round for a minute.
    pub async fn pause_collection(&self) -> Result<(), ClientError> {
        let path = "/v1/node/pause-collection".to_owned();
        self.fetch_ok(self.admin_call(Method::POST, path, &json!({}))?).await.map(drop)
    }

    /// Makes this node report a removed node's leftovers for a few minutes.
    pub async fn report_leftovers(&self, leftovers: &LeftoversDocument) -> Result<(), ClientError> {
        let path = "/v1/node/leftovers".to_owned();
        self.fetch_ok(self.admin_call(Method::POST, path, &json!(leftovers))?).await.map(drop)
    }

    /// Announces a restore, after which the nodes that were removed before hand nothing over by themselves.
    pub async fn record_restore(&self) -> Result<(), ClientError> {
        let path = "/v1/backup/restore".to_owned();
        match self.fetch_ok(self.admin_call(Method::POST, path, &json!({}))?).await {
            // A node of 0.4.0 takes the path for a partition's, and its cluster has no handovers.
            Err(ClientError::Problem(problem)) if matches!(problem.status, 403 | 405) => Ok(()),
            result => result.map(drop),
        }
    }

    /// Merges a row into the cluster. Idempotent.
    pub async fn rescue(&self, request: &RescueRequest) -> Result<RescueResponse, ClientError> {
        let path = "/v1/cluster/rescue".to_owned();
        let call = self.admin_call(Method::POST, path, &json!(request))?;
        self.fetch_json(call.with_timeout(Deadline::MAX_TIMEOUT)).await
    }
}
