//! How stale reads may be of writes that this node coordinates, as it estimates from its own writes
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
use tokio::time::Instant;

use crate::http::front::{Front, Shared};
use crate::http::json;
use crate::http::node::name_of;
use crate::http::path::Target;
use crate::http::problem::{Answer, Problem, kind};
use crate::http::query::QueryParams;

/// Query parameters of an estimate.
pub(super) const PARAMS: &[&str] = &["n", "r", "w", "dw", "after_ms"];

/// The simulation takes the more time, the more replicas there are.
const MOST_REPLICAS: u64 = 32;

/// The default times between a write's acknowledgement and the read, in milliseconds.
const AFTER_MS: [f64; 5] = [0.0, 1.0, 5.0, 10.0, 50.0];
/// The most times in one request, and the longest of them.
const MOST_TIMES: usize = 16;
const LONGEST_MS: f64 = 60_000.0;
/// How long an estimate is used again: it takes a core some milliseconds, and its data changes
/// slowly.
const GOOD_FOR: Duration = Duration::from_secs(5);

/// How stale reads may be.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Staleness))]
pub(super) struct Document<'a> {
    #[serde(flatten)]
    #[cfg_attr(test, schema(inline))]
    estimates: &'a StalenessDocument,
    /// Always `node`: writes through this node, and reads through another.
    scope: &'static str,
}

impl<'a> Document<'a> {
    const fn of(estimates: &'a StalenessDocument) -> Self {
        Self { estimates, scope: "node" }
    }
}

/// `GET /v1/cluster/staleness`.
pub(super) async fn answer(front: Shared, request: Request) -> Answer {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return Err(Problem::method_not_allowed(request.method(), "GET, HEAD"));
    }
    let params = QueryParams::parse(Target::of(&request).query, PARAMS)?;
    if PARAMS.iter().all(|word| params.get(word).is_none()) {
        return Ok(json::response(StatusCode::OK, &Document::of(&*told(&front).await)));
    }
    let asked = asked(&front, &params)?;
    // Only one estimate is calculated at a time.
    let _drawing = front.staleness.lock().await;
    Ok(json::response(StatusCode::OK, &Document::of(&document(&front, asked).await)))
}

/// The settings and times of an estimate.
struct Asked {
    settings: Vec<QuorumSetting>,
    after_ms: Vec<f64>,
}

fn asked(front: &Front, params: &QueryParams) -> Result<Asked, Problem> {
    let n = params.number("n", 1..=MOST_REPLICAS)?.and_then(|n| u8::try_from(n).ok());
    let n = n.unwrap_or_else(|| copies(front));
    let after_ms = params.get("after_ms").map_or_else(|| Ok(AFTER_MS.to_vec()), times)?;
    if ["r", "w", "dw"].iter().all(|word| params.get(word).is_none()) {
        return Ok(Asked { settings: QuorumSetting::common(n), after_ms });
    }
    let setting = QuorumSetting::from_options(n, &params.quorum()?)
        .map_err(|impossible| Problem::new(kind::IMPOSSIBLE_QUORUM, impossible.to_string()))?;
    Ok(Asked { settings: vec![setting], after_ms })
}

/// Parses times in milliseconds, separated by commas.
fn times(text: &str) -> Result<Vec<f64>, Problem> {
    let time = |text: &str| text.parse().ok().filter(|time| (0.0..=LONGEST_MS).contains(time));
    let times: Option<Vec<f64>> = text.split(',').map(time).collect();
    times.filter(|times| times.len() <= MOST_TIMES).ok_or_else(|| {
        let detail = format!(
            "after_ms={text}: write at most {MOST_TIMES} numbers of milliseconds from 0 to \
             {LONGEST_MS}, separated by commas"
        );
        Problem::new(kind::QUERY_INVALID, detail)
    })
}

/// The estimate for the common settings.
pub(super) async fn told(front: &Front) -> Arc<StalenessDocument> {
    let mut last = front.staleness.lock().await;
    if let Some((at, document)) = last.as_ref()
        && at.elapsed() < GOOD_FOR
    {
        return Arc::clone(document);
    }
    let asked =
        Asked { settings: QuorumSetting::common(copies(front)), after_ms: AFTER_MS.to_vec() };
    let document = Arc::new(document(front, asked).await);
    *last = Some((Instant::now(), Arc::clone(&document)));
    document
}

/// The default number of replicas, or the number of nodes if there are fewer.
fn copies(front: &Front) -> u8 {
    let view = front.backend.view();
    let Some(ring) = &view.ring else { return 1 };
    u8::try_from(ring.members.len()).map_or(ring.replicas, |members| members.min(ring.replicas))
}

async fn document(front: &Front, asked: Asked) -> StalenessDocument {
    let (view, seen) = (front.backend.view(), front.backend.inspect().await.total.writes);
    let members = view.ring.as_ref().map_or(1, |ring| ring.members.len());
    let own_sync = spread(&seen.own_syncs);
    let replicas = seen.replicas.iter().filter_map(|(&node, delays)| {
        let (trip, sync) = (spread(&delays.round_trips)?, spread(&delays.syncs)?);
        Some(ReplicaDelaysDocument { node: name_of(&view, node), trip, sync })
    });
    StalenessDocument {
        node: front.backend.name().to_owned(),
        id: front.backend.me().to_string(),
        watched_puts: seen.own_syncs.count(),
        own_sync,
        replicas: replicas.collect(),
        estimates: estimates(seen, members, asked).await,
    }
}

/// Runs the simulation on a thread where it delays nothing else.
async fn estimates(seen: WriteDelays, members: usize, asked: Asked) -> Vec<EstimateDocument> {
    let drawn = tokio::task::spawn_blocking(move || {
        let Some(laws) = StalenessModel::from_delays(&seen) else { return Vec::new() };
        // The seed never changes, so figures change only if the measurements do.
        let mut random = Random::from_seed([0; 32]);
        let each = |setting| {
            let estimate = laws.estimate(setting, members, &mut random);
            estimated(setting, &estimate, &asked.after_ms)
        };
        asked.settings.into_iter().map(each).collect()
    });
    // The task does not panic, and is dropped only when the node stops.
    drawn.await.unwrap_or_default()
}

fn estimated(setting: QuorumSetting, estimate: &Estimate, after_ms: &[f64]) -> EstimateDocument {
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

fn spread(delays: &DelayHistogram) -> Option<SpreadDocument> {
    let of = |share| delays.quantile(share).map(millis);
    Some(SpreadDocument { p50_ms: of(0.5)?, p99_ms: of(0.99)?, p999_ms: of(0.999)? })
}

/// Rounded down to microseconds, since nothing is measured more precisely.
fn millis(time: Duration) -> f64 {
    time.as_micros() as f64 / 1e3
}
