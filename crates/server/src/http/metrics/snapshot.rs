//! A snapshot of the data for one scrape.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use stator_client::StalenessDocument;
use stator_core::identity::NodeId;
use stator_core::membership::admin::{AdminRequest, AdminResponse, ClusterStatus};
use stator_core::protocol::query::Query;
use stator_core::protocol::status::NodeStatus;
use stator_core::protocol::stored::PartialUsage;
use stator_core::ring::view::View;
use stator_core::time::WallTime;
use stator_node::{NodeStats, Readiness};

use super::page::MetricsPage;
use super::process::Process;
use super::{cluster, process, replicas, requests, staleness, store};
use crate::clock;
use crate::http::api_state::ApiState;
use crate::http::peer;
use crate::http::staleness as estimates;

/// The timeout for fetching the cluster status from the membership thread. On timeout, the other metrics are
/// still written, since an incomplete scrape is more useful than a failed one.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct MetricsSnapshot {
    pub(super) me: NodeId,
    pub(super) name: String,
    pub(super) is_ready: bool,
    /// Read after `node_status`, which refreshes some of these values.
    pub(super) stats: NodeStats,
    pub(super) node_status: NodeStatus,
    pub(super) view: Arc<View>,
    /// Cached for a few seconds, since it is the most expensive part.
    pub(super) staleness: Arc<StalenessDocument>,
    /// This node's share of the cluster's storage usage.
    pub(super) usage: PartialUsage,
    /// `None` if the membership thread did not respond.
    pub(super) cluster: Option<ClusterStatus>,
    /// HTTP response counts by status class.
    pub(super) responses: [u64; 5],
    pub(super) failed_sign_ins: u64,
    /// The TLS certificate's expiry as a Unix timestamp in seconds, if there is a certificate.
    pub(super) certificate_expires: Option<i64>,
    /// `None` if the OS doesn't provide process statistics.
    pub(super) process: Option<Process>,
    pub(super) taken_at: WallTime,
}

impl MetricsSnapshot {
    pub(super) async fn take(api: &ApiState) -> Self {
        let backend = &api.backend;
        let status = backend.admin(AdminRequest::Status, STATUS_TIMEOUT);
        let (node_status, status) = tokio::join!(backend.inspect(), status);
        let cluster = match status {
            Ok(AdminResponse::Status(status)) => Some(status),
            _ => None,
        };
        let members = cluster.iter().flat_map(|status| &status.members);
        let unavailable =
            members.filter(|member| peer::is_unavailable(member)).map(|member| member.id);
        Self {
            me: backend.me(),
            name: backend.name().to_owned(),
            is_ready: backend.readiness() == Readiness::Ready,
            stats: backend.stats(),
            node_status,
            view: backend.view(),
            staleness: estimates::report(api).await,
            // No permission check is needed: only totals are exported, not per-bucket usage.
            usage: api
                .unguarded
                .query(Query::Stored { excluded: unavailable.collect() })
                .await
                .into_stored(),
            cluster,
            responses: api.requests.responses(),
            failed_sign_ins: api.backend.failed_sign_ins(),
            certificate_expires: api.config.tls.expires(),
            process: Process::read(),
            taken_at: clock::now(),
        }
    }
}

impl Collector for MetricsSnapshot {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut page = MetricsPage::new(encoder);
        requests::write(self, &mut page)?;
        replicas::write(self, &mut page)?;
        staleness::write(self, &mut page)?;
        cluster::write(self, &mut page)?;
        store::write(self, &mut page)?;
        process::write(self, &mut page)
    }
}
