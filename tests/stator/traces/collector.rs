//! A mock collector that records spans, sent as OTLP protobuf over HTTP/1.1.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue, any_value::Value};
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, Span};
use parking_lot::Mutex;
use prost::Message;

/// A span that the collector received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RecordedSpan {
    /// The node's label.
    pub(super) node: String,
    pub(super) name: String,
    pub(super) trace_id: Vec<u8>,
    pub(super) span_id: Vec<u8>,
    /// Empty for a root span.
    pub(super) parent_id: Vec<u8>,
    pub(super) links: Vec<(Vec<u8>, Vec<u8>)>,
    pub(super) started_at: u64,
    pub(super) ended_at: u64,
    pub(super) failure: Option<String>,
    attributes: BTreeMap<String, String>,
}

impl RecordedSpan {
    pub(super) fn attribute(&self, name: &str) -> Option<&str> {
        self.attributes.get(name).map(String::as_str)
    }
}

/// Accepts spans until the test process exits.
pub(super) struct Collector {
    address: SocketAddr,
    spans: Arc<Mutex<Vec<RecordedSpan>>>,
}

impl Collector {
    pub(super) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("loopback has a free port");
        let address = listener.local_addr().expect("it is bound");
        let spans: Arc<Mutex<Vec<RecordedSpan>>> = Arc::default();
        let shared = Arc::clone(&spans);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let spans = Arc::clone(&shared);
                std::thread::spawn(move || serve(stream, &spans));
            }
        });
        Self { address, spans }
    }

    pub(super) fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    /// All spans so far.
    pub(super) fn spans(&self) -> Vec<RecordedSpan> {
        self.spans.lock().clone()
    }
}

/// Reads requests until the node hangs up.
fn serve(stream: TcpStream, spans: &Mutex<Vec<RecordedSpan>>) {
    let mut writer = stream.try_clone().expect("a socket can be shared");
    let mut reader = BufReader::new(stream);
    while let Some((head, body)) = read_request(&mut reader) {
        let mut status = "400 Bad Request";
        if head[0] == "post /v1/traces http/1.1"
            && head.iter().any(|line| line == "content-type: application/x-protobuf")
            && let Ok(message) = ExportTraceServiceRequest::decode(body.as_slice())
        {
            let batch = message.resource_spans.into_iter().flat_map(convert_spans);
            spans.lock().extend(batch);
            status = "200 OK";
        }
        let response = format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n");
        if writer.write_all(response.as_bytes()).is_err() {
            return;
        }
    }
}

/// Reads a request, returning its lowercased header lines and its body.
fn read_request(stream: &mut impl BufRead) -> Option<(Vec<String>, Vec<u8>)> {
    let mut head = Vec::new();
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line).ok()? == 0 {
            return None;
        }
        let line = line.trim_end().to_ascii_lowercase();
        if line.is_empty() {
            break;
        }
        head.push(line);
    }
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: "))?;
    let mut body = vec![0; length.parse().ok()?];
    stream.read_exact(&mut body).ok()?;
    Some((head, body))
}

fn convert_spans(resource_spans: ResourceSpans) -> Vec<RecordedSpan> {
    let resource = attributes(resource_spans.resource.unwrap_or_default().attributes);
    assert_eq!(resource["service.name"], "stator");
    let node = &resource["service.instance.id"];
    let spans = resource_spans.scope_spans.into_iter().flat_map(|scope| scope.spans);
    spans.map(|span| convert_span(node, span)).collect()
}

fn convert_span(node: &str, span: Span) -> RecordedSpan {
    RecordedSpan {
        node: node.to_owned(),
        name: span.name,
        trace_id: span.trace_id,
        span_id: span.span_id,
        parent_id: span.parent_span_id,
        links: span.links.into_iter().map(|link| (link.trace_id, link.span_id)).collect(),
        started_at: span.start_time_unix_nano,
        ended_at: span.end_time_unix_nano,
        failure: span.status.filter(|status| status.code == 2).map(|status| status.message),
        attributes: attributes(span.attributes),
    }
}

fn attributes(pairs: Vec<KeyValue>) -> BTreeMap<String, String> {
    pairs.into_iter().map(|pair| (pair.key, text(pair.value))).collect()
}

fn text(value: Option<AnyValue>) -> String {
    match value.and_then(|value| value.value) {
        Some(Value::StringValue(text)) => text,
        Some(Value::IntValue(number)) => number.to_string(),
        other => panic!("neither text nor a number: {other:?}"),
    }
}
