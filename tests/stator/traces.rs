//! The spans that real nodes export to a collector.

mod collector;

use collector::{Collector, RecordedSpan};

use crate::harness::{Cluster, Request, wait_until};

/// Starts a three-node cluster that traces every request and exports the spans to `collector`.
fn cluster(collector: &Collector) -> Cluster {
    cluster_of(3, collector)
}

fn cluster_of(nodes: usize, collector: &Collector) -> Cluster {
    let endpoint = collector.endpoint();
    let flags = ["--otlp-endpoint", &endpoint, "--trace-ratio", "1"];
    Cluster::with_flags(nodes, &flags)
}

/// Waits until a trace has at least the expected number of spans of each name, and returns its spans. There
/// may be more on a busy machine, where a fallback can stand in for a slow replica.
fn wait_for_trace(
    collector: &Collector,
    id: &[u8],
    expected: &[(&str, usize)],
) -> Vec<RecordedSpan> {
    wait_until("the collector has all spans", || {
        let spans: Vec<RecordedSpan> =
            collector.spans().into_iter().filter(|span| span.trace_id == id).collect();
        let has_enough = |(name, count): &(&str, usize)| spans_named(&spans, name).len() >= *count;
        expected.iter().all(has_enough).then_some(spans)
    })
}

fn spans_named<'a>(spans: &'a [RecordedSpan], name: &str) -> Vec<&'a RecordedSpan> {
    spans.iter().filter(|span| span.name == name).collect()
}

fn nodes(spans: &[&RecordedSpan]) -> Vec<String> {
    let mut nodes: Vec<String> = spans.iter().map(|span| span.node.clone()).collect();
    nodes.sort();
    nodes.dedup();
    nodes
}

/// Waits for the root span of the request with this id.
fn root_span(collector: &Collector, request_id: &str) -> RecordedSpan {
    wait_until("the collector has the root", || {
        collector.spans().into_iter().find(|span| {
            span.parent_id.is_empty() && span.attribute("stator.request_id") == Some(request_id)
        })
    })
}

#[test]
fn put_spans_form_one_trace() {
    let collector = Collector::start();
    let cluster = cluster(&collector);
    let put =
        Request::put("/v1/kv/carts/milk?w=3&dw=3", b"two").header("X-Request-Id", "put-of-milk");
    assert!(cluster.nodes[0].send(&put).status < 300);

    let root = root_span(&collector, "put-of-milk");
    assert_eq!((root.name.as_str(), root.node.as_str()), ("put", "n1"));
    assert_eq!(root.attribute("stator.bucket"), Some("carts"));
    assert_eq!(root.attribute("stator.outcome"), Some("done"));
    let expected = [("coordinate put", 1), ("replicate", 2), ("sync", 3)];
    let spans = wait_for_trace(&collector, &root.trace_id, &expected);
    assert_eq!(spans.len(), 7, "{spans:?}");

    let coordinator = spans_named(&spans, "coordinate put")[0];
    assert_eq!((&coordinator.parent_id, &coordinator.node), (&root.span_id, &root.node));
    assert_eq!(coordinator.attribute("stator.replicas"), Some("3"));
    let replicas = spans_named(&spans, "replicate");
    assert_eq!(nodes(&replicas), ["n2", "n3"]);
    assert!(replicas.iter().all(|replica| replica.parent_id == coordinator.span_id));
    for sync in spans_named(&spans, "sync") {
        let parent = spans.iter().find(|span| span.span_id == sync.parent_id).expect("a parent");
        assert_eq!(parent.node, sync.node);
        assert!(parent.name == "replicate" || parent.name == "coordinate put", "{parent:?}");
    }
    assert_eq!(nodes(&spans_named(&spans, "sync")), ["n1", "n2", "n3"]);
    assert!(spans.iter().all(|span| span.started_at <= span.ended_at && span.failure.is_none()));
}

#[test]
fn request_also_appears_in_client_trace() {
    let collector = Collector::start();
    let cluster = cluster(&collector);
    let client_trace_id = "0af7651916cd43dd8448eb211c80319c";
    let get = |flags: &str, id: &str| {
        let parent = format!("00-{client_trace_id}-b7ad6b7169203331-{flags}");
        let get = Request::get("/v1/kv/carts/nothing?r=3").header("traceparent", &parent);
        assert_eq!(cluster.nodes[1].send(&get.header("X-Request-Id", id)).status, 404);
    };
    get("00", "not-kept");
    get("01", "kept");

    let server_root = root_span(&collector, "kept");
    let links = |target: &RecordedSpan| vec![(target.trace_id.clone(), target.span_id.clone())];
    let expected = vec![(hex(client_trace_id), hex("b7ad6b7169203331"))];
    assert_eq!(server_root.links, expected);
    let spans =
        wait_for_trace(&collector, &server_root.trace_id, &[("read", 2), ("coordinate get", 1)]);
    assert_eq!(nodes(&spans_named(&spans, "read")), ["n1", "n3"]);

    let client_spans = wait_for_trace(&collector, &hex(client_trace_id), &[("get", 1)]);
    assert_eq!(client_spans[0].parent_id, hex("b7ad6b7169203331"));
    assert_eq!(client_spans[0].links, links(&server_root));
    assert_eq!(client_spans[0].attribute("stator.outcome"), Some("not_found"));
    // An unsampled client trace gets no span, but the server's own trace is still exported.
    assert_eq!(root_span(&collector, "not-kept").links, expected);
    assert_eq!(client_spans.len(), 1);
}

#[test]
fn delete_links_read_and_write_traces() {
    let collector = Collector::start();
    let cluster = cluster(&collector);
    assert!(cluster.nodes[0].send(&Request::put("/v1/kv/carts/milk", b"two")).status < 300);
    let delete = Request::new("DELETE", "/v1/kv/carts/milk?r=3&w=3&dw=3")
        .header("X-Request-Id", "delete-of-milk");
    assert!(cluster.nodes[2].send(&delete).status < 300);

    let root = root_span(&collector, "delete-of-milk");
    let spans =
        wait_for_trace(&collector, &root.trace_id, &[("coordinate delete", 1), ("read", 2)]);
    let read = spans_named(&spans, "coordinate delete")[0];
    assert_eq!(read.parent_id, root.span_id);
    let write = wait_until("the collector has the second half", || {
        let link = (read.trace_id.clone(), read.span_id.clone());
        collector.spans().into_iter().find(|span| span.links.contains(&link))
    });
    assert_eq!(write.name, "coordinate delete");
    let spans = wait_for_trace(&collector, &write.trace_id, &[("replicate", 2), ("sync", 3)]);
    assert!(spans_named(&spans, "replicate").iter().all(|span| span.parent_id == write.span_id));
    assert!(read.ended_at <= write.ended_at && read.started_at <= write.started_at);
}

#[test]
fn forwarded_put_creates_two_linked_traces() {
    let collector = Collector::start();
    let cluster = cluster_of(4, &collector);
    // With three replicas on four nodes, n1 forwards a quarter of the keys.
    for number in 0..32 {
        let put = Request::put(format!("/v1/kv/carts/{number}?w=3&dw=3"), b"two");
        assert!(cluster.nodes[0].send(&put).status < 300);
    }
    let (serve_span, mint_span) = wait_until("the collector has a forwarded put", || {
        let spans = collector.spans();
        let candidates = spans_named(&spans, "forwarded put").into_iter();
        candidates.cloned().find_map(|serve_span| {
            let link = (serve_span.trace_id.clone(), serve_span.parent_id.clone());
            let mint_span = spans.iter().find(|span| span.links.contains(&link))?;
            Some((serve_span, mint_span.clone()))
        })
    });
    let forwarder_spans =
        wait_for_trace(&collector, &serve_span.trace_id, &[("coordinate put", 1), ("put", 1)]);
    let forward_span = spans_named(&forwarder_spans, "coordinate put")[0];
    assert_eq!((&serve_span.parent_id, forward_span.node.as_str()), (&forward_span.span_id, "n1"));
    assert_eq!(serve_span.attribute("stator.bucket"), Some("carts"));

    assert_eq!((mint_span.name.as_str(), &mint_span.node), ("coordinate put", &serve_span.node));
    assert_ne!(mint_span.trace_id, serve_span.trace_id);
    let primary_spans =
        wait_for_trace(&collector, &mint_span.trace_id, &[("replicate", 2), ("sync", 3)]);
    assert!(
        spans_named(&primary_spans, "replicate")
            .iter()
            .all(|span| span.parent_id == mint_span.span_id)
    );
}

#[test]
fn unreachable_collector_is_logged_and_harmless() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut node = crate::harness::Node::new(dir.path(), "n1");
    // Nothing listens on this port.
    let dead_endpoint = format!("http://127.0.0.1:{}", crate::harness::free_ports(1));
    node.start(&["--otlp-endpoint", &dead_endpoint, "--trace-ratio", "1"]);
    wait_until("a put succeeds", || {
        (node.send(&Request::put("/v1/kv/carts/milk", b"two")).status < 300).then_some(())
    });
    wait_until("the failure is logged", || {
        node.read_log().contains("the collector did not accept spans").then_some(())
    });
    assert_eq!(node.send(&Request::get("/v1/kv/carts/milk")).status, 200);
}

fn hex(text: &str) -> Vec<u8> {
    let pairs =
        (0..text.len()).step_by(2).map(|index| u8::from_str_radix(&text[index..index + 2], 16));
    pairs.map(|byte| byte.expect("hex digits")).collect()
}
