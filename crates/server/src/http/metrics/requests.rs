//! Requests of clients and their results.

use std::fmt;

use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use stator_node::{ApiStats, RequestOutcome, RequestStats};

use super::page::{Labels, MICROS_IN_A_SECOND, Page, by};
use super::reading::Reading;

/// The label of all buckets that are not counted by name.
const OTHER_BUCKETS: &str = "*";
/// What would break a label, or make it ambiguous.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%').add(b'*').add(b'"').add(b'\\');

pub(super) fn write(reading: &Reading, page: &mut Page<'_>) -> fmt::Result {
    asked(reading, page)?;
    buckets(reading, page)?;
    page.counter(
        "stator_failed_sign_ins",
        "Sign-ins with a wrong name, password or token, through any API.",
        reading.failed_sign_ins,
    )?;
    coordinated(reading, page)?;
    shortfalls(reading, page)
}

fn labels(api: &ApiStats, kind: &RequestStats) -> Labels {
    vec![("door", api.api.name().to_owned()), ("operation", kind.kind.name().to_owned())]
}

/// Whether an operation can have this result: only gets find nothing, or several versions.
fn can_be(kind: &RequestStats, outcome: RequestOutcome) -> bool {
    kind.kind == stator_node::OperationKind::Get
        || !matches!(outcome, RequestOutcome::NotFound | RequestOutcome::Conflict)
}

fn asked(reading: &Reading, page: &mut Page<'_>) -> fmt::Result {
    let stats = &reading.stats;
    let kinds = || stats.apis.iter().flat_map(|api| api.requests.iter().map(move |k| (api, k)));
    page.counters(
        "stator_requests",
        "Operations that clients requested from this node, by API and outcome.",
        kinds().flat_map(|(api, kind)| {
            kind.outcomes.iter().filter(|(outcome, _)| can_be(kind, *outcome)).map(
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
        MICROS_IN_A_SECOND,
        kinds().map(|(api, kind)| (labels(api, kind), &kind.micros)),
    )?;
    page.counters(
        "stator_slow_requests",
        "Client operations that took longer than the slow log's threshold.",
        stats.apis.iter().map(|api| (by("door", api.api.name()), api.slow as f64)),
    )?;
    page.gauge(
        "stator_requests_in_flight",
        "Client operations in progress.",
        stats.in_flight as f64,
    )?;
    let classes = ["1xx", "2xx", "3xx", "4xx", "5xx"].into_iter().zip(reading.responses);
    page.counters(
        "stator_http_responses",
        "HTTP responses to any request, by class of status.",
        classes.map(|(class, count)| (by("status", class), count as f64)),
    )
}

fn buckets(reading: &Reading, page: &mut Page<'_>) -> fmt::Result {
    let stats = &reading.stats.buckets;
    let named = stats.by_name.iter();
    let named =
        named.map(|(name, load)| (percent_encode(name.as_bytes(), ESCAPED).to_string(), load));
    let samples =
        named.chain([(OTHER_BUCKETS.to_owned(), &stats.other)]).flat_map(|(name, load)| {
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

fn coordinated(reading: &Reading, page: &mut Page<'_>) -> fmt::Result {
    let stats = &reading.stats;
    let of = |operation: &str, outcome: &str, count: u64| {
        let labels = vec![("operation", operation.to_owned()), ("outcome", outcome.to_owned())];
        (labels, count as f64)
    };
    page.counters(
        "stator_coordinated",
        "Gets and puts that this node coordinated, for its own clients and for other nodes; a \
         delete counts as a put.",
        [
            of("get", "done", stats.gets),
            of("get", "failed", stats.gets_failed),
            of("put", "done", stats.puts),
            of("put", "refused", stats.puts_refused),
            of("put", "indeterminate", stats.puts_indeterminate),
        ],
    )?;
    page.histograms(
        "stator_coordination_duration_seconds",
        "Time that the coordinator of a get or put took, from start to answer.",
        MICROS_IN_A_SECOND,
        [(by("operation", "get"), &stats.get_micros), (by("operation", "put"), &stats.put_micros)],
    )?;
    page.histograms(
        "stator_siblings",
        "Versions of an object that a get returned (0: never written), or that existed after a put \
         was minted here.",
        1.0,
        [
            (by("operation", "get"), &stats.get_siblings),
            (by("operation", "put"), &stats.put_siblings),
        ],
    )?;
    page.counter("stator_minted", "Writes that this node minted as a replica.", stats.minted)?;
    page.counter("stator_merged", "Object states from peers that were merged here.", stats.merged)?;
    page.counter(
        "stator_hedged_reads",
        "Reads that asked one more replica because another was slow.",
        stats.hedged,
    )
}

fn shortfalls(reading: &Reading, page: &mut Page<'_>) -> fmt::Result {
    let short = &reading.stats.shortfalls;
    let of = |operation: &str, reason: &str, count: u64| {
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
            of("get", "unreachable", short.gets_unreachable),
            of("get", "late", short.gets_timed_out),
            of("put", "unreachable", short.puts_unreachable),
            of("put", "late", short.puts_timed_out),
            of("put", "fallbacks", short.puts_on_fallbacks),
            of("put", "small_ring", short.puts_on_fewer_nodes),
        ],
    )
}
