//! Cluster membership and staged ring changes. The ring only changes when an operator explicitly commits
//! (section 4.8.1 of the paper).

mod attention;
mod availability;
mod health;
mod regions;
mod repairs;

use std::time::Duration;

use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::error::ClientError;
use crate::node::NodeReport;
use crate::transport::{Call, Client, SERVER_TIMEOUT};

pub use attention::needing_attention;
pub use availability::{AvailabilityDocument, BrokenLinkDocument};
pub use health::{Health, HealthState, MAX_REGION_LAG};
pub use regions::RegionDocument;
pub use repairs::RepairsDocument;

/// The timeout for a commit, which must reach a majority of the members and every node whose data would move.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The cluster as one node sees it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClusterDocument {
    /// The newest ring version known to the node, or 0 if it has no ring.
    #[serde(default)]
    pub ring_version: u64,
    /// Members, and nodes that want to join.
    pub members: Vec<MemberDocument>,
    /// Ring versions that an operator forced without a majority of the members.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub forced_versions: Vec<u64>,
    /// The ring change in progress, if any.
    #[serde(default)]
    pub transition: Option<TransitionDocument>,
    /// The losses that the cluster can survive, or `None` if the node doesn't report them.
    #[serde(default)]
    pub endures: Option<EnduresDocument>,
}

/// A cluster with its regions, as one node sees it.
#[derive(Clone, Debug, Deserialize)]
#[non_exhaustive]
pub struct ClusterOverview {
    /// The members and the ring.
    #[serde(flatten)]
    pub cluster: ClusterDocument,
    /// The regions, oldest first. Empty if the node is too old to have any.
    #[serde(default)]
    pub regions: Vec<RegionDocument>,
    /// The members' own reports, in their order, if the node was asked to collect them. `None` for a member that it
    /// could not query.
    #[serde(default)]
    pub reports: Vec<Option<NodeReport>>,
}

impl ClusterOverview {
    /// Creates an overview without reports.
    pub const fn new(cluster: ClusterDocument, regions: Vec<RegionDocument>) -> Self {
        Self { cluster, regions, reports: Vec::new() }
    }
}

/// The losses that a cluster can survive, as one node sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Endures))]
pub struct EnduresDocument {
    /// Losses after which each partition still has a copy that is in sync.
    pub data: LossesDocument,
    /// Losses after which each partition still has a majority of its copies.
    pub quorum: LossesDocument,
}

/// How much more may be lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Losses))]
pub struct LossesDocument {
    /// This many nodes, whichever they are.
    pub nodes: u32,
    /// This many zones with all their nodes, whichever they are.
    pub zones: u32,
    /// Partitions that already have too few copies in sync. If there are any, the other numbers are
    /// 0.
    #[serde(default)]
    pub partitions_short: u32,
}

/// One node of a cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct MemberDocument {
    /// Its label.
    pub name: String,
    /// Its id.
    pub id: String,
    /// Its address for peers.
    #[serde(default)]
    pub address: String,
    /// The address of its HTTP API; empty if it has none.
    #[serde(default)]
    pub http: String,
    /// Its zone: nodes of one zone may fail together.
    #[serde(default)]
    pub zone: String,
    /// Its capacity relative to other nodes.
    #[serde(default)]
    pub weight: u32,
    /// `up`, `down`, `joining`, `leaving` or `removed`.
    pub state: String,
    /// The suspicion level of the phi accrual failure detector, the worse of both directions; 0 for
    /// the queried node itself.
    #[serde(default)]
    pub phi: f64,
    /// The fraction of all replicas that it owns, 0 to 1.
    #[serde(default)]
    pub share: f64,
    /// Hints that it stores; null for all but the queried node, since only they know
    /// (`GET /v1/node` there).
    #[serde(default)]
    pub hints: Option<u64>,
    /// The newest ring that it is known to have; 0 if none.
    #[serde(default)]
    pub ring_version: u64,
    /// Time since the queried node last heard from it; null if it never did.
    #[serde(default)]
    pub silent_ms: Option<u64>,
}

impl MemberDocument {
    /// The [`Self::phi`] after about seven missed heartbeats. The status reports such a link, although the failure
    /// detector waits longer.
    pub const SILENT_PHI: f64 = 3.0;

    /// Whether the node is a member and is considered reachable.
    pub fn is_up(&self) -> bool {
        self.state == "up"
    }

    /// Whether the node is considered unreachable.
    pub fn is_down(&self) -> bool {
        self.state == "down"
    }

    /// Whether the node's join is staged but not yet committed.
    pub fn is_joining(&self) -> bool {
        self.state == "joining"
    }

    /// Whether the node has left the ring but is still handing over partitions.
    pub fn is_leaving(&self) -> bool {
        self.state == "leaving"
    }

    /// Whether the node is no longer a member.
    pub fn is_removed(&self) -> bool {
        self.state == "removed"
    }
}

/// A change of the ring that is under way.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Transition))]
pub struct TransitionDocument {
    /// The version of the new ring.
    pub version: u64,
    /// The number of partitions that move.
    #[serde(default)]
    pub partitions: u64,
    /// The number of these that are not settled yet.
    #[serde(default)]
    pub partitions_left: u64,
    /// Bytes that new owners still have to copy, estimated from the queried node's own replicas.
    #[serde(default)]
    pub bytes_left: u64,
    /// The names of the nodes that the change waits for.
    #[serde(default)]
    pub waits_for: Vec<String>,
}

/// The effect of committing all staged changes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PlanDocument {
    /// The version to pass when committing.
    pub version: u64,
    /// Identifies the staged changes. Empty if the node is too old to report it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub digest: String,
    /// The staged changes.
    #[serde(default)]
    pub changes: Vec<PlanChange>,
    /// The replicas that would move.
    #[serde(default)]
    pub moves: Vec<PlanMove>,
    /// The number of partitions whose replicas change.
    #[serde(default)]
    pub partitions: u64,
    /// Bytes that would move, as estimated by the queried node.
    #[serde(default)]
    pub bytes: u64,
    /// The minimum duration of the move, in seconds.
    #[serde(default)]
    pub seconds: u64,
    /// The members' shares before and after.
    #[serde(default)]
    pub members: Vec<PlanMember>,
    /// Warnings to review before committing.
    #[serde(default)]
    pub warnings: Vec<String>,
}

impl PlanDocument {
    /// Splits the warnings into those about lost data, and the others.
    pub fn dangers_and_warnings(&self) -> (Vec<&String>, Vec<&String>) {
        self.warnings.iter().partition(|warning| warning.starts_with("DANGER"))
    }
}

/// A staged change.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PlanChange {
    /// `join`, `leave`, `replace`, `weight`, `zone`, `remove-dead`, `replicas`, `rebalance` or `rename-region`.
    pub kind: String,
    /// The node that changes; empty if the change concerns the whole ring.
    pub node: String,
    /// Any other fields in the response.
    #[serde(flatten)]
    pub more: serde_json::Map<String, Value>,
}

/// A replica that would move.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PlanMove {
    /// The partition.
    pub partition: u32,
    /// The node that gains the replica.
    pub to: String,
    /// The node that loses the replica, or `None` if the partition gains an additional one.
    #[serde(default)]
    pub from: Option<String>,
    /// Any other fields in the response.
    #[serde(flatten)]
    pub more: serde_json::Map<String, Value>,
}

/// A member's share before and after, as fractions of all replicas.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PlanMember {
    /// The member's name.
    pub name: String,
    /// The share before the change.
    pub share_before: f64,
    /// The share after the change.
    pub share_after: f64,
}

/// A change to stage. Nodes are identified by name or id.
#[derive(Clone, Debug, Serialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum StageRequest {
    /// The node hands its partitions over and leaves.
    Leave {
        /// The node that leaves.
        node: String,
    },
    /// Another node takes over the node's partitions.
    Replace {
        /// The node to replace.
        node: String,
        /// The node that takes over.
        by: String,
    },
    /// The node is dead and is removed from the ring.
    Remove {
        /// The dead node.
        node: String,
    },
    /// The node's weight changes.
    Weight {
        /// The node.
        node: String,
        /// Its new weight.
        weight: u32,
    },
    /// The node's zone changes.
    Zone {
        /// The node.
        node: String,
        /// Its new zone.
        zone: String,
    },
}

/// The response to a commit.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Committed {
    /// The fields of the response, if any.
    #[serde(flatten)]
    pub document: serde_json::Map<String, Value>,
}

/// The expected result of a cancellation. More partitions may finish before all nodes have halted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Cancellation))]
#[non_exhaustive]
pub struct CancellationDocument {
    /// The ring whose change is being cancelled.
    pub version: u64,
    /// The number of partitions that stay with their new owners.
    pub finishing: u64,
    /// The number of partitions that return to their old owners.
    pub returning: u64,
    /// The nodes that are down, and must return or be declared dead.
    pub waits_for: Vec<String>,
}

impl Client {
    /// Fetches this node's view of the cluster.
    pub async fn cluster(&self) -> Result<ClusterDocument, ClientError> {
        self.fetch_json(Call::get("/v1/cluster".to_owned())).await
    }

    /// Like [`Self::cluster`], with the regions.
    pub async fn overview(&self) -> Result<ClusterOverview, ClientError> {
        self.fetch_json(Call::get("/v1/cluster".to_owned())).await
    }

    /// Like [`Self::overview`], but lets the node collect the members' reports, unless it is too old for that.
    pub async fn overview_with_reports(&self) -> Result<ClusterOverview, ClientError> {
        match self.fetch_json(Call::get("/v1/cluster?reports=true".to_owned())).await {
            Err(ClientError::Problem(problem)) if problem.status == 400 => self.overview().await,
            result => result,
        }
    }

    /// Fetches the version of the previous ring, if the newest one has cancelled the change to it.
    pub async fn cancelled_version(&self) -> Result<Option<u64>, ClientError> {
        let cluster: Value = self.fetch_json(Call::get("/v1/cluster".to_owned())).await?;
        Ok(cluster["cancelled_version"].as_u64())
    }

    /// Fetches the cluster's id, or `None` if the node is too old to report it.
    pub async fn cluster_id(&self) -> Result<Option<String>, ClientError> {
        match self.fetch_json::<Value>(Call::get("/v1/members".to_owned())).await {
            Err(ClientError::Problem(problem)) if problem.status == 404 => Ok(None),
            members => Ok(members?["cluster"].as_str().map(str::to_owned)),
        }
    }

    /// Stages a change; nothing moves before a commit.
    pub async fn stage(&self, change: &StageRequest) -> Result<(), ClientError> {
        let body = serde_json::to_value(change)
            .map_err(|error| ClientError::Invalid(error.to_string()))?;
        self.post_action("stage", &body, SERVER_TIMEOUT).await.map(drop)
    }

    /// Stages the join of a waiting node whose own request was discarded.
    pub async fn stage_join(&self, node: &str) -> Result<(), ClientError> {
        let body = json!({ "kind": "join", "node": node });
        self.post_action("stage", &body, SERVER_TIMEOUT).await.map(drop)
    }

    /// Stages a new number of replicas for each partition.
    pub async fn stage_replicas(&self, replicas: u8) -> Result<(), ClientError> {
        let body = json!({ "kind": "replicas", "replicas": replicas });
        self.post_action("stage", &body, SERVER_TIMEOUT).await.map(drop)
    }

    /// Stages a ring that balances the load across members, moving replicas if necessary.
    pub async fn stage_rebalance(&self) -> Result<(), ClientError> {
        self.post_action("stage", &json!({ "kind": "rebalance" }), SERVER_TIMEOUT).await.map(drop)
    }

    /// Stages a new name for the cluster's only region.
    pub async fn stage_rename_region(&self, name: &str) -> Result<(), ClientError> {
        let body = json!({ "kind": "rename-region", "region": name });
        self.post_action("stage", &body, SERVER_TIMEOUT).await.map(drop)
    }

    /// Previews the effect of committing all staged changes.
    pub async fn plan(&self) -> Result<PlanDocument, ClientError> {
        self.fetch_json(Call::get("/v1/cluster/plan".to_owned())).await
    }

    /// Commits all staged changes if `version` still matches the plan.
    pub async fn commit(&self, version: u64) -> Result<Committed, ClientError> {
        self.post_action("commit", &json!({ "version": version }), COMMIT_TIMEOUT).await
    }

    /// Commits the staged changes, accepting the loss of any data that only `nodes` hold.
    pub async fn commit_giving_up(
        &self,
        version: u64,
        nodes: &[String],
    ) -> Result<Committed, ClientError> {
        let body = json!({ "version": version, "give_up": nodes });
        self.post_action("commit", &body, COMMIT_TIMEOUT).await
    }

    /// Commits the staged changes if the plan still matches `version` and `digest`. `give_up` lists the nodes
    /// whose data may be lost.
    pub async fn commit_reviewed(
        &self,
        version: u64,
        digest: &str,
        give_up: &[String],
    ) -> Result<Committed, ClientError> {
        let body = json!({ "version": version, "digest": digest, "give_up": give_up });
        self.post_action("commit", &body, COMMIT_TIMEOUT).await
    }

    /// Like [`Self::commit_reviewed`], but also if the plan doesn't fit on the disks.
    pub async fn commit_ignoring_space(
        &self,
        version: u64,
        digest: Option<&str>,
        give_up: &[String],
    ) -> Result<Committed, ClientError> {
        let mut body = json!({ "version": version, "give_up": give_up, "ignore_space": true });
        if let Some(digest) = digest {
            body["digest"] = digest.into();
        }
        self.post_action("commit", &body, COMMIT_TIMEOUT).await
    }

    /// Stages the removal of a dead node. If the node is already leaving, the cluster stops waiting for it,
    /// even if that loses data.
    pub async fn give_up(&self, node: &str) -> Result<(), ClientError> {
        let body = json!({ "kind": "remove-dead", "node": node, "give_up": [node] });
        self.post_action("stage", &body, SERVER_TIMEOUT).await.map(drop)
    }

    /// Removes all unreachable members from the ring, even if they are a majority.
    pub async fn recover(&self) -> Result<Committed, ClientError> {
        self.post_action("recover", &json!({ "force": true }), COMMIT_TIMEOUT).await
    }

    /// Like [`Self::recover`], but also if the remaining nodes still need these `nodes` for a refill.
    pub async fn recover_giving_up(&self, nodes: &[String]) -> Result<Committed, ClientError> {
        self.post_action("recover", &json!({ "force": true, "give_up": nodes }), COMMIT_TIMEOUT)
            .await
    }

    /// Starts cancelling the ring change in progress.
    pub async fn cancel(&self) -> Result<CancellationDocument, ClientError> {
        let call = self.admin_call(Method::POST, "/v1/cluster/cancel".to_owned(), &json!({}))?;
        self.fetch_json(call.with_timeout(COMMIT_TIMEOUT)).await
    }

    /// Discards all staged changes.
    pub async fn discard(&self) -> Result<(), ClientError> {
        self.post_action("discard", &json!({}), SERVER_TIMEOUT).await.map(drop)
    }

    async fn post_action(
        &self,
        action: &str,
        body: &Value,
        timeout: Duration,
    ) -> Result<Committed, ClientError> {
        let call = self.admin_call(Method::POST, format!("/v1/cluster/{action}"), body)?;
        let response = self.fetch_ok(call.with_timeout(timeout)).await?;
        let document = serde_json::from_slice(response.body()).unwrap_or_default();
        Ok(Committed { document })
    }
}
