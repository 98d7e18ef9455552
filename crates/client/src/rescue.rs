//! The request that `stator cluster rescue` uses to merge typed objects back into a cluster.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::json;
use stator_core::object::ObjectKey;
use stator_core::types::Seen;

use crate::error::ClientError;
use crate::transport::Client;

/// One row of a typed object, recovered from a removed node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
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
}

impl RescueRequest {
    /// Creates a request that skips the row if the cluster may have deleted it.
    pub fn new(key: &ObjectKey, row: &Seen) -> Self {
        Self {
            name: <[_; 2]>::from(key.encoded_parts()).map(|part| STANDARD.encode(part)),
            state: STANDARD.encode(row.state.encode()),
            round: row.round,
            with_doubtful: false,
        }
    }
}

impl Client {
    /// Merges a row of a typed object into the cluster. Idempotent.
    pub async fn rescue(&self, request: &RescueRequest) -> Result<RescueResponse, ClientError> {
        let path = "/v1/cluster/rescue".to_owned();
        self.fetch_json(self.admin_call(Method::POST, path, &json!(request))?).await
    }
}
