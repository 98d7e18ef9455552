//! All data of a page, taken at one moment.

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

use super::page::Page;
use super::process::Process;
use super::{cluster, process, replicas, requests, staleness, store};
use crate::clock;
use crate::http::front::Front;
use crate::http::peer;
use crate::http::staleness as estimates;

/// How long membership may take to report the cluster's status. Without the status, the page is still
/// written: an incomplete scrape is more useful than a failed one.
const PATIENCE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Reading {
    pub(super) me: NodeId,
    pub(super) name: String,
    pub(super) is_ready: bool,
    /// Read after `condition`, which refreshes some of it.
    pub(super) stats: NodeStats,
    pub(super) condition: NodeStatus,
    pub(super) view: Arc<View>,
    /// At most a few seconds old: it costs more than everything else.
    pub(super) staleness: Arc<StalenessDocument>,
    /// What this node counts of everything that is stored.
    pub(super) stored: PartialUsage,
    /// None if membership did not answer.
    pub(super) cluster: Option<ClusterStatus>,
    /// The answers of the HTTP API, by the first digit of their status.
    pub(super) responses: [u64; 5],
    pub(super) failed_sign_ins: u64,
    /// When the certificate for TLS expires, in seconds since 1970; none without one.
    pub(super) certificate_expires: Option<i64>,
    /// None if the system does not report it.
    pub(super) process: Option<Process>,
    pub(super) at: WallTime,
}

impl Reading {
    pub(super) async fn take(front: &Front) -> Self {
        let backend = &front.backend;
        let status = backend.admin(AdminRequest::Status, PATIENCE);
        let (condition, status) = tokio::join!(backend.inspect(), status);
        let cluster = match status {
            Ok(AdminResponse::Status(status)) => Some(status),
            _ => None,
        };
        let members = cluster.iter().flat_map(|status| &status.members);
        let away = members.filter(|member| peer::is_away(member)).map(|member| member.id);
        Self {
            me: backend.me(),
            name: backend.name().to_owned(),
            is_ready: backend.readiness() == Readiness::Ready,
            stats: backend.stats(),
            condition,
            view: backend.view(),
            staleness: estimates::told(front).await,
            // The sums say nothing of a single bucket.
            stored: front
                .unguarded
                .query(Query::Stored { excluded: away.collect() })
                .await
                .into_stored(),
            cluster,
            responses: front.requests.responses(),
            failed_sign_ins: front.client.failed_sign_ins(),
            certificate_expires: front.config.tls.expires(),
            process: Process::read(),
            at: clock::now(),
        }
    }
}

impl Collector for Reading {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut page = Page::new(encoder);
        requests::write(self, &mut page)?;
        replicas::write(self, &mut page)?;
        staleness::write(self, &mut page)?;
        cluster::write(self, &mut page)?;
        store::write(self, &mut page)?;
        process::write(self, &mut page)
    }
}
