//! The metrics page: its two formats, and its contents when membership doesn't respond.

use crate::client::Api;
use crate::fake::Fake;

const PLAIN: &str = "text/plain; version=0.0.4; charset=utf-8";
const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The `Accept` header sent by recent Prometheus versions.
const ACCEPT: &str =
    "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.2";

#[tokio::test]
async fn accept_header_selects_metrics_format() {
    let api = Api::open(Fake::new()).await;
    let plain = api.get("/metrics").await;
    assert_eq!((plain.status, plain.header("content-type")), (200, Some(PLAIN)));
    let text = plain.text();
    assert!(text.contains("# TYPE stator_requests_total counter\n"), "{text}");
    assert!(!text.contains("# EOF"));

    let openmetrics = api.send("GET /metrics", &[("Accept", ACCEPT)], b"").await;
    assert_eq!((openmetrics.status, openmetrics.header("content-type")), (200, Some(OPENMETRICS)));
    let text = openmetrics.text();
    assert!(text.contains("# TYPE stator_requests counter\n"), "{text}");
    assert!(text.ends_with("# EOF\n"));
}

#[tokio::test]
async fn metrics_are_partial_when_membership_is_busy() {
    // The fake's membership always returns `Busy`.
    let page = Api::open(Fake::new()).await.get("/metrics").await;
    let text = page.text();
    assert!(text.contains("\nstator_ring_version 1"), "{text}");
    assert!(text.contains("\nstator_tolerable_node_losses{keeps=\"data\"} 0"), "{text}");
    assert!(!text.contains("\nstator_peer_phi{"), "unknown values are omitted");
}

#[tokio::test]
async fn responses_are_counted_by_class() {
    let api = Api::open(Fake::new()).await;
    api.get("/v1/kv/b/absent").await;
    api.put("/v1/kv/b/k", b"v").await;
    api.put("/v1/kv/b/k", b"v").await;
    let page = api.get("/metrics").await;
    let text = page.text();
    assert!(text.contains("\nstator_http_responses_total{status=\"2xx\"} 2"), "{text}");
    assert!(text.contains("\nstator_http_responses_total{status=\"4xx\"} 1"), "{text}");
    assert_eq!(api.post("/metrics", "").await.status, 405);
}
