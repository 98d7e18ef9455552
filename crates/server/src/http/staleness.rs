//! Estimates read staleness for the writes that this node coordinates, from their measured delays
//! ([`stator_core::staleness`]).

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use http::{Method, StatusCode};
use serde::Serialize;
use stator_client::{
    EstimateDocument, ReplicaDelaysDocument, SpreadDocument, StaleDocument, StalenessDocument,
};
use stator_core::random::Random;
use stator_core::staleness::{
    DelayHistogram, Estimate, QuorumSetting, StalenessModel, WriteDelays,
};
use stator_status::node::name_of;
use tokio::time::Instant;

use crate::http::api_state::{ApiState, SharedApi};
use crate::http::json;
use crate::http::path::Target;
use crate::http::problem::{HandlerResult, Problem, kind};
use crate::http::query::QueryParams;

/// Query parameters of an estimate.
pub(super) const PARAMS: &[&str] = &["n", "r", "w", "dw", "after_ms"];

/// Bounds the simulation time, which grows with the number of replicas.
const MAX_REPLICAS: u64 = 32;

/// The default times between a write's acknowledgement and the read, in milliseconds.
const DEFAULT_AFTER_MS: [f64; 5] = [0.0, 1.0, 5.0, 10.0, 50.0];
/// The maximum number of `after_ms` values in a request.
const MAX_DELAYS: usize = 16;
/// The maximum value of `after_ms`.
const MAX_DELAY_MS: f64 = 60_000.0;
/// How long an estimate is cached. It costs several milliseconds of CPU, and its inputs change slowly.
const CACHE_TTL: Duration = Duration::from_secs(5);

/// How stale reads may be.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Staleness))]
pub(super) struct Document<'a> {
    #[serde(flatten)]
    #[cfg_attr(feature = "schema", schema(inline))]
    estimates: &'a StalenessDocument,
    /// Always `node`: writes through this node, and reads through another.
    scope: &'static str,
}

impl<'a> Document<'a> {
    const fn new(estimates: &'a StalenessDocument) -> Self {
        Self { estimates, scope: "node" }
    }
}

/// `GET /v1/cluster/staleness`.
pub(super) async fn handle(api: SharedApi, request: Request) -> HandlerResult {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return Err(Problem::method_not_allowed(request.method(), "GET, HEAD"));
    }
    let params = QueryParams::parse(Target::from_request(&request).query, PARAMS)?;
    if PARAMS.iter().all(|name| params.get(name).is_none()) {
        return Ok(json::response(StatusCode::OK, &Document::new(&*report(&api).await)));
    }
    let query = parse_query(&api, &params)?;
    // Only one estimate is calculated at a time.
    let _guard = api.staleness.lock().await;
    Ok(json::response(StatusCode::OK, &Document::new(&document(&api, query).await)))
}

/// The quorum settings and read delays to estimate.
struct EstimateQuery {
    settings: Vec<QuorumSetting>,
    after_ms: Vec<f64>,
}

fn parse_query(api: &ApiState, params: &QueryParams) -> Result<EstimateQuery, Problem> {
    let n = params.number("n", 1..=MAX_REPLICAS)?.and_then(|n| u8::try_from(n).ok());
    let n = n.unwrap_or_else(|| default_n(api));
    let after_ms =
        params.get("after_ms").map_or_else(|| Ok(DEFAULT_AFTER_MS.to_vec()), parse_delays)?;
    if ["r", "w", "dw"].iter().all(|name| params.get(name).is_none()) {
        return Ok(EstimateQuery { settings: QuorumSetting::common(n), after_ms });
    }
    let setting = QuorumSetting::from_options(n, &params.quorum()?)
        .map_err(|error| Problem::new(kind::IMPOSSIBLE_QUORUM, error.to_string()))?;
    Ok(EstimateQuery { settings: vec![setting], after_ms })
}

/// Parses times in milliseconds, separated by commas.
fn parse_delays(text: &str) -> Result<Vec<f64>, Problem> {
    let time = |text: &str| text.parse().ok().filter(|time| (0.0..=MAX_DELAY_MS).contains(time));
    let times: Option<Vec<f64>> = text.split(',').map(time).collect();
    times.filter(|times| times.len() <= MAX_DELAYS).ok_or_else(|| {
        let detail = format!(
            "after_ms={text}: write at most {MAX_DELAYS} numbers of milliseconds from 0 to \
             {MAX_DELAY_MS}, separated by commas"
        );
        Problem::new(kind::QUERY_INVALID, detail)
    })
}

/// Returns the cached estimate for common quorum settings, refreshing it if it has expired.
pub(super) async fn report(api: &ApiState) -> Arc<StalenessDocument> {
    let mut cached = api.staleness.lock().await;
    if let Some((at, document)) = cached.as_ref()
        && at.elapsed() < CACHE_TTL
    {
        return Arc::clone(document);
    }
    let query = EstimateQuery {
        settings: QuorumSetting::common(default_n(api)),
        after_ms: DEFAULT_AFTER_MS.to_vec(),
    };
    let document = Arc::new(document(api, query).await);
    *cached = Some((Instant::now(), Arc::clone(&document)));
    document
}

/// Returns the default number of replicas, capped at the number of nodes.
fn default_n(api: &ApiState) -> u8 {
    let view = api.backend.view();
    let Some(ring) = view.local_ring() else { return 1 };
    u8::try_from(ring.members.len()).map_or(ring.replicas, |members| members.min(ring.replicas))
}

async fn document(api: &ApiState, query: EstimateQuery) -> StalenessDocument {
    let (view, write_delays) = (api.backend.view(), api.backend.inspect().await.total.writes);
    let members = view.local_ring().map_or(1, |ring| ring.members.len());
    let own_sync = percentiles(&write_delays.own_syncs);
    let replicas = write_delays.replicas.iter().filter_map(|(&node, delays)| {
        let (trip, sync) = (percentiles(&delays.round_trips)?, percentiles(&delays.syncs)?);
        Some(ReplicaDelaysDocument { node: name_of(&view, node), trip, sync })
    });
    StalenessDocument {
        node: api.backend.name().to_owned(),
        id: api.backend.me().to_string(),
        watched_puts: write_delays.own_syncs.count(),
        own_sync,
        replicas: replicas.collect(),
        estimates: estimates(write_delays, members, query).await,
    }
}

/// Runs the simulation on a blocking thread.
async fn estimates(
    write_delays: WriteDelays,
    members: usize,
    query: EstimateQuery,
) -> Vec<EstimateDocument> {
    let task = tokio::task::spawn_blocking(move || {
        let Some(model) = StalenessModel::from_delays(&write_delays) else { return Vec::new() };
        // A fixed seed makes the results change only when the measurements do.
        let mut random = Random::from_seed([0; 32]);
        let simulate = |setting| {
            let estimate = model.estimate(setting, members, &mut random);
            estimate_document(setting, &estimate, &query.after_ms)
        };
        query.settings.into_iter().map(simulate).collect()
    });
    // The task does not panic, and is dropped only when the node stops.
    task.await.unwrap_or_default()
}

fn estimate_document(
    setting: QuorumSetting,
    estimate: &Estimate,
    after_ms: &[f64],
) -> EstimateDocument {
    let stale = |&after_ms: &f64| StaleDocument {
        after_ms,
        probability: estimate.stale_probability(Duration::from_secs_f64(after_ms / 1e3)),
    };
    EstimateDocument {
        n: setting.n(),
        r: setting.r(),
        w: setting.w(),
        dw: setting.dw(),
        stale: after_ms.iter().map(stale).collect(),
        seen_by_99_percent_ms: millis(estimate.visibility_delay(0.99)),
        seen_by_999_per_mille_ms: millis(estimate.visibility_delay(0.999)),
    }
}

fn percentiles(delays: &DelayHistogram) -> Option<SpreadDocument> {
    let quantile = |fraction| delays.quantile(fraction).map(millis);
    Some(SpreadDocument {
        p50_ms: quantile(0.5)?,
        p99_ms: quantile(0.99)?,
        p999_ms: quantile(0.999)?,
    })
}

/// Converts to milliseconds, truncating to the measurements' microsecond precision.
fn millis(time: Duration) -> f64 {
    time.as_micros() as f64 / 1e3
}
