//! `GET /v1/node/history`: the node's last ten minutes as JSON, in steps of a few seconds.

use std::sync::Weak;
use std::time::Duration;

use axum::extract::Request;
use http::{Method, StatusCode};
use stator_client::HistoryDocument;
use stator_core::membership::admin::{AdminRequest, AdminResponse, ClusterStatus};
use tokio::time::{MissedTickBehavior, interval};

use crate::http::front::{Front, Shared};
use crate::http::history::STEP;
use crate::http::json;
use crate::http::path::Target;
use crate::http::problem::{Answer, Problem};
use crate::http::query::QueryParams;

/// How often a sample is taken.
const EVERY: Duration = Duration::from_secs(1);
/// How long membership may take to report the cluster's status.
const PATIENCE: Duration = Duration::from_millis(500);

/// Takes samples until the API is gone.
pub(in crate::http) async fn keep(front: Weak<Front>) {
    let mut ticks = interval(EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Some(front) = front.upgrade() else { return };
        let condition = front.backend.inspect().await;
        let cluster = match front.backend.admin(AdminRequest::Status, PATIENCE).await {
            Ok(AdminResponse::Status(cluster)) => cluster,
            _ => ClusterStatus::default(),
        };
        let (me, stats) = ((front.backend.me(), front.backend.name()), front.backend.stats());
        front.history.record(me, stats, &condition, &cluster);
    }
}

/// `GET /v1/node/history`.
pub(in crate::http) async fn answer(front: Shared, request: Request) -> Answer {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return Err(Problem::method_not_allowed(request.method(), "GET, HEAD"));
    }
    QueryParams::parse(Target::of(&request).query, &[])?;
    Ok(json::response(StatusCode::OK, &told(&front)))
}

/// The last ten minutes of this node.
pub(in crate::http) fn told(front: &Front) -> HistoryDocument {
    HistoryDocument {
        name: front.backend.name().to_owned(),
        id: front.backend.me().to_string(),
        step_seconds: STEP as u64,
        steps: front.history.steps(),
    }
}
