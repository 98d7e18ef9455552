//! Metrics for client requests and their outcomes.

use std::fmt;

use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use stator_node::{ApiStats, RequestOutcome, RequestStats};

use super::page::{Labels, MICROS_PER_SECOND, MetricsPage, label};
use super::snapshot::MetricsSnapshot;

/// The catch-all label for buckets that aren't tracked individually.
const OTHER_BUCKETS: &str = "*";
/// Characters that would break a label or make it ambiguous.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%').add(b'*').add(b'"').add(b'\\');

pub(super) fn write(snapshot: &MetricsSnapshot, page: &mut MetricsPage<'_>) -> fmt::Result {
    client_requests(snapshot, page)?;
    buckets(snapshot, page)?;
    page.counter(
        "stator_failed_sign_ins",
        "Sign-ins with a wrong name, password or token, through any API.",
        snapshot.failed_sign_ins,
    )?;
    coordinated(snapshot, page)?;
    shortfalls(snapshot, page)
}

fn labels(api: &ApiStats, kind: &RequestStats) -> Labels {
    vec![("door", api.api.name().to_owned()), ("operation", kind.kind.name().to_owned())]
}

/// Whether an operation can have this outcome. Only gets end in not-found or conflict.
fn is_possible(kind: &RequestStats, outcome: RequestOutcome) -> bool {
    kind.kind == stator_node::OperationKind::Get
        || !matches!(outcome, RequestOutcome::NotFound | RequestOutcome::Conflict)
}

fn client_requests(snapshot: &MetricsSnapshot, page: &mut MetricsPage<'_>) -> fmt::Result {
    let stats = &snapshot.stats;
    let kinds = || stats.apis.iter().flat_map(|api| api.requests.iter().map(move |k| (api, k)));
    page.counters(
        "stator_requests",
        "Operations that clients requested from this node, by API and outcome.",
        kinds().flat_map(|(api, kind)| {
            kind.outcomes.iter().filter(|(outcome, _)| is_possible(kind, *outcome)).map(
                move |&(outcome, count)| {
                    let mut labels = labels(api, kind);
                    labels.push(("outcome", outcome.name().to_owned()));
                    (labels, count as f64)
                },
            )
        }),
    )?;
    page.histograms(
        "stator_request_duration_seconds",
        "Duration of client operations within this node and its peers, whatever the outcome.",
        MICROS_PER_SECOND,
        kinds().map(|(api, kind)| (labels(api, kind), &kind.micros)),
    )?;
    page.counters(
        "stator_slow_requests",
        "Client operations that took longer than the slow log's threshold.",
        stats.apis.iter().map(|api| (label("door", api.api.name()), api.slow as f64)),
    )?;
    page.gauge(
        "stator_requests_in_flight",
        "Client operations in progress.",
        stats.in_flight as f64,
    )?;
    let classes = ["1xx", "2xx", "3xx", "4xx", "5xx"].into_iter().zip(snapshot.responses);
    page.counters(
        "stator_http_responses",
        "HTTP responses to any request, by class of status.",
        classes.map(|(class, count)| (label("status", class), count as f64)),
    )
}

fn buckets(snapshot: &MetricsSnapshot, page: &mut MetricsPage<'_>) -> fmt::Result {
    let stats = &snapshot.stats.buckets;
    let by_name = stats.by_name.iter();
    let by_name =
        by_name.map(|(name, load)| (percent_encode(name.as_bytes(), ESCAPED).to_string(), load));
    let samples =
        by_name.chain([(OTHER_BUCKETS.to_owned(), &stats.other)]).flat_map(|(name, load)| {
            [("read", load.reads), ("write", load.writes)].map(|(access, count)| {
                (vec![("bucket", name.clone()), ("access", access.to_owned())], count as f64)
            })
        });
    page.counters(
        "stator_bucket_requests",
        "Operations on objects that clients requested from this node, by bucket.",
        samples,
    )
}

fn coordinated(snapshot: &MetricsSnapshot, page: &mut MetricsPage<'_>) -> fmt::Result {
    let stats = &snapshot.stats;
    let sample = |operation: &str, outcome: &str, count: u64| {
        let labels = vec![("operation", operation.to_owned()), ("outcome", outcome.to_owned())];
        (labels, count as f64)
    };
    page.counters(
        "stator_coordinated",
        "Gets and puts that this node coordinated, for its own clients and for other nodes; a \
         delete counts as a put.",
        [
            sample("get", "done", stats.gets),
            sample("get", "failed", stats.gets_failed),
            sample("put", "done", stats.puts),
            sample("put", "refused", stats.puts_refused),
            sample("put", "indeterminate", stats.puts_indeterminate),
        ],
    )?;
    page.histograms(
        "stator_coordination_duration_seconds",
        "Time that the coordinator of a get or put took, from start to response.",
        MICROS_PER_SECOND,
        [
            (label("operation", "get"), &stats.get_micros),
            (label("operation", "put"), &stats.put_micros),
        ],
    )?;
    page.histograms(
        "stator_siblings",
        "Versions of an object that a get returned (0: never written), or that existed after a put \
         was minted here.",
        1.0,
        [
            (label("operation", "get"), &stats.get_siblings),
            (label("operation", "put"), &stats.put_siblings),
        ],
    )?;
    page.counter("stator_minted", "Writes that this node minted as a replica.", stats.minted)?;
    page.counter("stator_merged", "Object states from peers that were merged here.", stats.merged)?;
    page.counter(
        "stator_hedged_reads",
        "Reads that queried one more replica because another was slow.",
        stats.hedged,
    )
}

fn shortfalls(snapshot: &MetricsSnapshot, page: &mut MetricsPage<'_>) -> fmt::Result {
    let counts = &snapshot.stats.shortfalls;
    let sample = |operation: &str, reason: &str, count: u64| {
        let labels = vec![("operation", operation.to_owned()), ("reason", reason.to_owned())];
        (labels, count as f64)
    };
    page.counters(
        "stator_quorum_shortfalls",
        "Gets and puts that had fewer replicas than they should: too few could be reached \
         (unreachable: refused) or answered in time (late), fallbacks stood in (fallbacks), or the \
         ring has fewer nodes than the bucket's number of replicas (small_ring); the last two were \
         acknowledged.",
        [
            sample("get", "unreachable", counts.gets_unreachable),
            sample("get", "late", counts.gets_timed_out),
            sample("put", "unreachable", counts.puts_unreachable),
            sample("put", "late", counts.puts_timed_out),
            sample("put", "fallbacks", counts.puts_on_fallbacks),
            sample("put", "small_ring", counts.puts_on_fewer_nodes),
        ],
    )
}
