//! The line that shows a streamed response to be complete.

use stator_core::protocol::request::{ListPage, Operation, RequestError, Response};

use crate::client::Api;
use crate::fake::Fake;
use crate::resp::shelf::shelf;

const MARK: (&str, &str) = ("Stator-End-Mark", "true");
const NDJSON: (&str, &str) = ("Content-Type", "application/x-ndjson");
const END: &str = "{\"end\":true}\n";

#[tokio::test]
async fn only_streams_have_an_end_mark_and_only_on_request() {
    let api = Api::open(shelf()).await;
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
async fn a_failed_stream_has_no_end_mark() {
    let fake = Fake::answering(|operation| match operation {
        Operation::List(request) if request.partition.get() == 0 => {
            Ok(Response::List(ListPage::default()))
        }
        _ => Err(RequestError::NotMember),
    });
    let answer = Api::open(fake).await.send("GET /v1/kv/b", &[MARK], b"").await;
    assert_eq!(answer.header("stator-end-mark"), Some("true"));
    assert!(answer.text().contains("not-member") && !answer.text().contains(END));
}
