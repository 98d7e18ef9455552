//! The final line that marks a streamed response as complete.

use stator_core::protocol::request::{ListPage, Operation, RequestError, Response};

use crate::client::Api;
use crate::fake::Fake;
use crate::resp::in_memory::memory_node;

const MARK: (&str, &str) = ("Stator-End-Mark", "true");
const NDJSON: (&str, &str) = ("Content-Type", "application/x-ndjson");
const END: &str = "{\"end\":true}\n";

#[tokio::test]
async fn end_mark_is_opt_in_and_only_for_streams() {
    let api = Api::open(memory_node()).await;
    assert_eq!(api.send("PUT /v1/kv/b/k", &[NDJSON], b"{}\n").await.status, 204);
    for (line, body, end) in [
        ("GET /v1/kv/b", "", END),
        ("GET /v1/kv/b?limit=1", "", END),
        ("GET /v1/kv/empty", "", END),
        ("POST /v1/batch", r#"{"op":"get","bucket":"b","key":"k"}"#, END),
        ("GET /v1/kv/b/k", "", ""),
    ] {
        let plain = api.send(line, &[NDJSON], body.as_bytes()).await;
        let marked = api.send(line, &[NDJSON, MARK], body.as_bytes()).await;
        assert_eq!(marked.text(), format!("{}{end}", plain.text()), "{line}");
        assert_eq!(plain.header("stator-end-mark"), None);
        assert_eq!(marked.header("stator-end-mark").is_some(), !end.is_empty());
    }
}

#[tokio::test]
async fn failed_stream_has_no_end_mark() {
    let fake = Fake::with_handler(|operation| match operation {
        Operation::List(request) if request.partition.get() == 0 => {
            Ok(Response::List(ListPage::default()))
        }
        _ => Err(RequestError::NotMember),
    });
    let response = Api::open(fake).await.send("GET /v1/kv/b", &[MARK], b"").await;
    assert_eq!(response.header("stator-end-mark"), Some("true"));
    assert!(response.text().contains("not-member") && !response.text().contains(END));
}
