//! `GET /v1/node/history`: the node's last ten minutes as JSON, in steps of a few seconds.

use std::sync::Weak;
use std::time::Duration;

use axum::extract::Request;
use http::{Method, StatusCode};
use stator_client::HistoryDocument;
use stator_core::membership::admin::{AdminRequest, AdminResponse, ClusterStatus};
use stator_core::protocol::query::Query;
use stator_core::protocol::status::NodeStatus;
use tokio::time::{MissedTickBehavior, interval};

use crate::http::api_state::{ApiState, SharedApi};
use crate::http::history::{NodeState, SAMPLES_PER_STEP};
use crate::http::json;
use crate::http::path::Target;
use crate::http::problem::{HandlerResult, Problem};
use crate::http::query::QueryParams;

/// How often a sample is taken.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for fetching the cluster status from the membership thread.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

/// Takes samples until the API state is dropped.
pub(in crate::http) async fn run_sampler(api: Weak<ApiState>) {
    let mut ticks = interval(SAMPLE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Some(api) = api.upgrade() else { return };
        // Skip the sample if a shard is unresponsive, since its data would appear to have vanished.
        let Some(activity) = api.backend.query(Query::Activity).await.into_activity() else {
            continue;
        };
        let status =
            if activity.is_filling { api.backend.inspect().await } else { NodeStatus::default() };
        if status.silent_shards > 0 {
            continue;
        }
        let cluster = match api.backend.admin(AdminRequest::Status, STATUS_TIMEOUT).await {
            Ok(AdminResponse::Status(cluster)) => cluster,
            _ => ClusterStatus::default(),
        };
        let stats = api.backend.stats();
        let state = NodeState {
            activity: &activity,
            replicas: &status.total.partitions,
            cluster: &cluster,
        };
        api.history.record(api.backend.me(), api.backend.name(), stats, state);
    }
}

/// `GET /v1/node/history`.
pub(in crate::http) async fn handle(api: SharedApi, request: Request) -> HandlerResult {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return Err(Problem::method_not_allowed(request.method(), "GET, HEAD"));
    }
    QueryParams::parse(Target::from_request(&request).query, &[])?;
    Ok(json::response(StatusCode::OK, &report(&api)))
}

/// Builds the report of this node's last ten minutes.
pub(in crate::http) fn report(api: &ApiState) -> HistoryDocument {
    HistoryDocument {
        name: api.backend.name().to_owned(),
        id: api.backend.me().to_string(),
        step_seconds: SAMPLES_PER_STEP as u64,
        steps: api.history.steps(),
    }
}
