//! Tests the console's pages, headers and forms as a browser without JavaScript sees them.
//! `tests/stator/console.rs` uses a real browser.

use std::time::Duration;

use stator_core::encoded::EncodedState;
use stator_core::identity::NodeId;
use stator_core::membership::admin::{
    AdminRequest, AdminResponse, AdminResult, MemberState, MemberStatus,
};
use stator_core::membership::facts::Addresses;
use stator_core::object::{Content, Metadata, Value};
use stator_core::protocol::request::{ClientResult, NewValue, Operation, PutRequest, Response};
use stator_core::protocol::status::OwnCopy;
use stator_core::quorum::Level;
use stator_core::ring::{RingVersion, StagedChange, Weight};
use stator_core::time::WallTime;
use stator_server::{ConnectionLimits, HttpConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::client::{Api, RawResponse};
use crate::fake::{self, Fake, ME, default_response, sealed, value};
use crate::replica::copy;

fn members() -> Vec<MemberStatus> {
    vec![MemberStatus {
        id: ME,
        name: "n1".to_owned(),
        zone: "<zone>".to_owned(),
        weight: Weight::DEFAULT,
        addresses: Addresses::default(),
        state: MemberState::Up,
        phi: 0.0,
        share: 1.0,
        ring: RingVersion(1),
        silent_for: None,
        region: "default".to_owned(),
    }]
}

fn handle_admin(request: &AdminRequest) -> AdminResult {
    match request {
        AdminRequest::Status => Ok(fake::status(members())),
        AdminRequest::Discard => Ok(AdminResponse::Discarded),
        AdminRequest::Stage { .. } => Ok(AdminResponse::Staged),
        _ => Err(stator_core::membership::admin::AdminError::NothingStaged),
    }
}

/// Returns a fake node that responds to every get with `versions`.
fn fake_with(versions: Vec<Content>) -> std::sync::Arc<Fake> {
    let fake = Fake::with_admin_handler(handle_admin);
    fake.set_handler(move |operation: &Operation| -> ClientResult {
        match operation {
            Operation::Get { .. } => {
                Ok(Response::Get(Box::new(fake::get_response(fake::state(versions.clone())))))
            }
            other => Ok(default_response(other)),
        }
    });
    fake
}

const SAME_ORIGIN: [(&str, &str); 2] =
    [("Host", "127.0.0.1:7411"), ("Origin", "http://127.0.0.1:7411")];

async fn send(api: &Api, page: &str, form: &str) -> RawResponse {
    api.send(&format!("POST /console/{page}"), &SAME_ORIGIN, form.as_bytes()).await
}

fn put_request(fake: &Fake) -> PutRequest {
    let last = fake.operations().pop().expect("an operation");
    let Operation::Put(request) = last else { panic!("{last:?}") };
    *request
}

#[tokio::test]
async fn pages_work_without_script_and_have_strict_csp() {
    let fake = fake_with(vec![value(b"milk")]);
    fake.set_own_copy(copy(value(b"milk")));
    let api = Api::open(fake).await;
    for (page, expected) in [
        ("", "Capacity"),
        ("/", "Capacity"),
        ("/ring", "4 partitions"),
        ("/ring?partition=3", "Partition 3"),
        ("?partition=3", "Partition 3"),
        ("?partition=4", "There is no partition 4"),
        ("/nodes", "this node"),
        ("/buckets", "Nothing is stored yet"),
        ("/buckets?bucket=carts", "No key here has a value."),
        ("/buckets?bucket=carts&prefix=a%2Fb&text=x", "No key matches."),
        ("/key", "Bucket"),
        ("/key?bucket=carts&key=alice", "all replicas agree"),
        ("/changes", "Nothing is staged."),
        ("/traffic", "Staleness"),
        ("/traffic?node=n1", "Staleness"),
    ] {
        let response = api.get(&format!("/console{page}")).await;
        assert_eq!(response.status, 200, "{page}: {}", response.text());
        assert!(
            response.text().contains(expected),
            "{page} does not contain {expected}: {}",
            response.text()
        );
        let policy = response.header("content-security-policy").expect("a policy");
        assert!(policy.starts_with("default-src 'none'") && !policy.contains("unsafe"), "{policy}");
        assert!(policy.contains("frame-ancestors 'none'"), "{policy}");
        assert_eq!(response.header("x-content-type-options"), Some("nosniff"));
        assert_eq!(response.header("content-type"), Some("text/html; charset=utf-8"));
        for inline in [" style=", "<style", "onclick", "javascript:", "http://", "https://"] {
            assert!(!response.text().contains(inline), "{page} has {inline}");
        }
    }
}

#[tokio::test]
async fn stored_values_and_parameters_are_escaped() {
    let hostile = b"<script>alert(1)</script>";
    let fake = fake_with(vec![value(hostile), value(b"\"'><img src=x>")]);
    fake.set_own_copy(copy(value(hostile)));
    let api = Api::open(fake).await;
    let key = "%3Cscript%3E%22'%3E";
    for page in [
        format!("/console/key?bucket={key}&key={key}"),
        format!("/console/key?bucket={key}&key={key}&edit=yes"),
        format!("/console/key?key=x&form={key}"),
        format!("/console/buckets?bucket={key}&prefix={key}&text={key}"),
        format!("/console/traffic?node={key}"),
        format!("/console/changes?done={key}"),
        format!("/console/key?key=x&acked={key}&primaries=1&fallbacks=1&durable=1"),
        format!("/console/nodes?zone={key}&node={key}"),
        "/console/nodes".to_owned(),
    ] {
        let response = api.get(&page).await;
        let text = response.text();
        // The console's own script tags have a `src`, so they don't match.
        for markup in ["<script>", "<img", "<zone>"] {
            assert!(!text.contains(markup), "{page} has {markup}: {text}");
        }
    }
    assert!(api.get("/console/nodes").await.text().contains("&lt;zone&gt;"));
}

#[tokio::test]
async fn viewing_key_makes_no_quorum_read() {
    let fake = fake_with(vec![value(b"milk")]);
    fake.set_own_copy(copy(value(b"milk")));
    let api = Api::open(fake.clone()).await;
    api.get("/console/key?bucket=carts&key=alice").await;
    first_event(&api, "/console/events/key?bucket=carts&key=alice&edit=yes").await;
    assert!(fake.operations().is_empty(), "a get could trigger read repair");
    let edit_page = api.get("/console/key?bucket=carts&key=alice&edit=yes").await;
    assert!(edit_page.text().contains("<textarea"));
    assert!(matches!(fake.operations()[..], [Operation::Get { .. }]));
}

#[track_caller]
fn assert_in_order(page: &str, fragments: &[&str]) {
    let mut rest = page;
    for fragment in fragments {
        rest = rest
            .split_once(fragment)
            .unwrap_or_else(|| panic!("{fragment} is missing or too early: {page}"))
            .1;
    }
}

#[tokio::test]
async fn overview_shows_health_capacity_load_and_latency() {
    let api = Api::open(fake_with(Vec::new())).await;
    let page = api.get("/console").await;
    let fragments =
        [">Ring changes<", "\"Health\"", ">Capacity<", ">Load<", "y-axis", ">Latency<", "y-axis"];
    assert_in_order(page.text(), &fragments);
    assert!(!page.text().contains("wheel"), "the ring has a page of its own");
}

#[tokio::test]
async fn key_page_shows_value_first() {
    let fake = fake_with(vec![value(b"milk")]);
    fake.set_own_copy(copy(value(b"milk")));
    let api = Api::open(fake.clone()).await;
    let url = "/console/key?bucket=carts&key=alice";
    assert_in_order(api.get(url).await.text(), &[">Value", ">milk<", "Read and edit", ">Replicas"]);
    let edit_page = api.get(&format!("{url}&edit=yes")).await;
    assert_in_order(edit_page.text(), &[">Value", ">milk<", "<textarea", ">Replicas"]);

    fake.set_own_copy(copy(fake::expired(b"milk")));
    let page = api.get(url).await;
    let (top, _) = page.text().split_once(">Replicas").expect("replicas");
    assert!(top.contains("has expired") && !top.contains("milk"), "{top}");
}

#[tokio::test]
async fn siblings_are_read_on_page_load_but_not_on_live_updates() {
    let versions = vec![value(b"milk"), value(b"tea")];
    let fake = fake_with(versions.clone());
    let state = Ok(Some(EncodedState::from_state(&fake::state(versions))));
    fake.set_own_copy(OwnCopy { state, ..copy(value(b"milk")) });
    let api = Api::open(fake.clone()).await;
    first_event(&api, "/console/events/key?bucket=carts&key=alice").await;
    assert!(fake.operations().is_empty());
    let page = api.get("/console/key?bucket=carts&key=alice").await;
    assert_in_order(page.text(), &["2 siblings: keep one", ">Replicas"]);
}

/// Opens an API for a cluster of `count` nodes (n1, n2, ...) in zones a, b and c. Nodes n2 and n10 are down.
async fn cluster_of(count: u64) -> Api {
    let member = |number: u64| MemberStatus {
        id: if number == 1 { ME } else { NodeId::new(number) },
        name: format!("n{number}"),
        zone: ["c", "a", "b"][number as usize % 3].to_owned(),
        state: if [2, 10].contains(&number) { MemberState::Down } else { MemberState::Up },
        ..members().remove(0)
    };
    let mut members: Vec<MemberStatus> = (1..=count).map(member).collect();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    let handler = move |request: &AdminRequest| match request {
        AdminRequest::Status => Ok(fake::status(members.clone())),
        other => handle_admin(other),
    };
    Api::open(Fake::with_admin_handler(handler)).await
}

#[tokio::test]
async fn nodes_are_listed_in_natural_order() {
    let api = cluster_of(12).await;
    for page in ["", "/nodes", "/traffic", "/ring", "/changes"] {
        let page = api.get(&format!("/console{page}")).await;
        assert_in_order(page.text(), &[">n1", ">n2", ">n9", ">n10", ">n12"]);
        assert!(!page.text().contains("zone=a") && !page.text().contains('`'), "{}", page.text());
    }
    assert!(api.get("/console").await.text().contains("<code>stator cluster remove --help</code>"));
}

#[tokio::test]
async fn large_cluster_is_grouped_by_zone_and_names_down_nodes() {
    let api = cluster_of(60).await;
    for page in ["", "/nodes", "/ring"] {
        let page = api.get(&format!("/console{page}")).await;
        let rows = ["zone=a", "19 up", "1 down", "zone=b", "19 up", "1 down", "zone=c", "20 up"];
        assert_in_order(page.text(), &rows);
    }
    assert_in_order(
        api.get("/console").await.text(),
        &["57 nodes can't be queried", ">down:<", ">n2<", ">n10<", "Show all 60 nodes"],
    );
    // Only n1 is reachable and healthy.
    for (query, cards) in
        [("", 59), ("?all=yes", 60), ("?zone=b", 20), ("?node=n1", 1), ("?zone=x", 0)]
    {
        let page = api.get(&format!("/console/nodes{query}")).await;
        assert_eq!(page.text().matches("class=\"card ").count(), cards, "{query}");
    }
}

#[tokio::test]
async fn put_form_sends_context_and_value() {
    let fake = fake_with(vec![value(b"milk")]);
    let api = Api::open(fake.clone()).await;
    let fields = hidden_fields(api.get("/console/key?bucket=carts&key=a+b&edit=yes").await.text());
    let form =
        format!("{fields}action=put&w=all&content_type=text%2Fplain&value=one%0D%0Atwo+%26+three");
    let response = send(&api, "key", &form).await;
    let location = response.header("location").expect("a redirect").to_owned();
    assert_eq!(response.status, 303);
    assert_eq!(
        location,
        "/console/key?bucket=carts&key=a+b&acked=3&primaries=2&fallbacks=1&durable=3"
    );
    let request = put_request(&fake);
    assert_eq!(request.key, fake::key("carts", b"a b"));
    assert_eq!((request.context, request.quorum.w), (Some(sealed()), Some(Level::All)));
    let NewValue::Value(stored) = request.value else { panic!("a value") };
    assert_eq!(stored.bytes, "one\ntwo & three", "CRLF is converted back to LF");
    assert_eq!(stored.metadata.content_type, "text/plain");
    let page = api.get(&location).await;
    assert!(page.text().contains("2 primaries and 1 fallbacks"), "{}", page.text());
}

/// Extracts the hidden fields of the put form or of a question, encoded as a browser would submit them.
fn hidden_fields(page: &str) -> String {
    let form = page.split("class=\"put\"").nth(1).or(page.split("id=\"question\"").nth(1));
    let form = form.expect("the form");
    let form = form.split("</form>").next().expect("its end");
    let fields = form.split("type=\"hidden\" name=\"").skip(1).filter_map(|field| {
        let (name, rest) = field.split_once("\" value=\"")?;
        Some(format!("{name}={}&", rest.split_once('"')?.0))
    });
    fields.collect()
}

/// Editing a value must not remove its expiry.
#[tokio::test]
async fn edit_preserves_metadata_and_expiry() {
    let metadata = Metadata {
        content_type: "text/plain".into(),
        user: vec![("colour".into(), "käse".into()), ("zone".into(), "north".into())],
        expires_at: Some(WallTime::from_millis(4_102_444_800_000)),
    };
    let content = |bytes: &'static str| {
        Content::Value(Value { bytes: bytes.into(), metadata: metadata.clone() })
    };
    let fake = fake_with(vec![content("milk")]);
    let api = Api::open(fake.clone()).await;
    let page = api.get("/console/key?bucket=carts&key=alice&edit=yes").await;
    for expected in ["stator-meta-zone: north", "expiry time: 2100-01-01T00:00:00.000Z"] {
        assert!(page.text().contains(expected), "{expected}: {}", page.text());
    }
    let form =
        format!("{}action=put&content_type=text%2Fplain&value=tea", hidden_fields(page.text()));
    assert_eq!(send(&api, "key", &form).await.status, 303, "{form}");
    assert_eq!(put_request(&fake).value, content("tea").into());

    // The same form, after the value has expired.
    let fake = fake_with(vec![fake::expired(b"milk")]);
    let response = send(&Api::open(fake.clone()).await, "key", &form).await;
    assert_eq!(response.status, 409);
    assert!(response.text().contains("has expired"), "{}", response.text());
    assert!(fake.operations().iter().all(|operation| matches!(operation, Operation::Get { .. })));
}

#[tokio::test]
async fn siblings_are_resolved_by_keeping_one_or_deleting_all() {
    let fake = fake_with(vec![value(b"milk"), value(b"\xff\x00tea")]);
    let api = Api::open(fake.clone()).await;
    let page = api.get("/console/key?bucket=carts&key=alice&edit=yes").await;
    let tags: Vec<&str> = page.text().split("name=\"etag\" value=\"").skip(1).collect();
    let tags: Vec<&str> =
        tags.iter().filter_map(|rest| rest.split_once("\">")).map(|t| t.0).collect();
    assert_eq!(tags.len(), 2, "{}", page.text());
    let tag = tags[1].replace("&quot;", "%22");
    let fields = hidden_fields(page.text());
    let form = format!("{fields}action=keep&confirm=yes&etag={tag}");
    assert_eq!(send(&api, "key", &form).await.status, 303);
    let request = put_request(&fake);
    assert_eq!(request.context, Some(sealed()));
    assert_eq!(request.value, value(b"\xff\x00tea").into(), "byte for byte, with its metadata");

    let response =
        send(&api, "key", &format!("{fields}action=keep&confirm=yes&etag=%22x%22")).await;
    assert_eq!(response.status, 404);
    assert!(response.text().contains("read the object again"));

    let question = send(&api, "key", &format!("{fields}action=delete")).await;
    assert_eq!(question.status, 200);
    assert_eq!(send(&api, "key", &hidden_fields(question.text())).await.status, 303);
    let request = put_request(&fake);
    assert_eq!((request.value, request.context), (Content::Tombstone.into(), Some(sealed())));
}

#[tokio::test]
async fn cross_origin_forms_are_refused() {
    let fake = fake_with(Vec::new());
    let api = Api::open(fake.clone()).await;
    let form = b"bucket=carts&key=alice&action=put&value=x";
    let host = ("Host", "127.0.0.1:7411");
    for headers in [
        vec![host],
        vec![host, ("Origin", "null")],
        vec![host, ("Origin", "http://127.0.0.1:8000")],
        vec![host, ("Origin", "http://evil.example")],
        vec![("Host", "evil.example"), ("Origin", "http://evil.example")],
    ] {
        let response = api.send("POST /console/key", &headers, form).await;
        assert_eq!(
            (response.status, response.outcome().as_deref()),
            (403, Some("refused")),
            "{headers:?}"
        );
        let response = api.send("POST /console/changes", &headers, b"action=discard").await;
        assert_eq!(response.status, 403);
    }
    assert!(fake.operations().is_empty() && fake.admin_requests().is_empty());
    assert_eq!(send(&api, "changes", "action=discard&shown=empty").await.status, 303);
    assert_eq!(fake.admin_requests(), [AdminRequest::Plan, AdminRequest::Discard]);
}

#[tokio::test]
async fn form_stages_ring_change() {
    let fake = fake_with(Vec::new());
    let api = Api::open(fake.clone()).await;
    // A browser also sends the fields that this kind of change doesn't use.
    let form = format!("action=stage&node={ME}&kind=weight&weight=50&zone=z&with=");
    let response = send(&api, "changes", &form).await;
    assert_eq!(response.header("location"), Some("/console/changes?done=staged"));
    let change = StagedChange::Weight(Weight::new(50).expect("a weight"));
    assert_eq!(fake.admin_requests(), [AdminRequest::Stage { node: ME, change }]);
    let response =
        send(&api, "changes", &format!("action=stage&node={ME}&kind=weight&weight=")).await;
    assert_eq!(response.status, 400);
    assert!(response.text().contains("whole number"), "{}", response.text());
    assert_eq!(fake.admin_requests().len(), 1);
}

#[tokio::test]
async fn form_requires_token_off_loopback() {
    let config = HttpConfig {
        is_loopback: false,
        admin_token: Some("t0ken".to_owned()),
        ..HttpConfig::default()
    };
    let fake = fake_with(Vec::new());
    let api = Api::with_config(fake.clone(), config, ConnectionLimits::default()).await;
    let same_origin = [("Host", "n1.example:7411"), ("Origin", "http://n1.example:7411")];
    let discard = async |form: &str| {
        api.send("POST /console/changes", &same_origin, form.as_bytes()).await.status
    };
    assert_eq!(discard("action=discard").await, 401);
    assert_eq!(discard("action=discard&token=wrong").await, 403);
    assert!(fake.admin_requests().is_empty());
    assert_eq!(discard("action=discard&shown=empty&token=t0ken").await, 303);
    assert_eq!(fake.admin_requests(), [AdminRequest::Plan, AdminRequest::Discard]);
    let page = api.send("GET /console/changes", &same_origin, b"").await;
    assert!(page.text().contains("type=\"password\""), "the form has a token field");

    let form = b"bucket=carts&action=drop&token=t0ken";
    let question = api.send("POST /console/buckets", &same_origin, form).await;
    assert!(question.text().contains("type=\"password\""), "{}", question.text());
    assert!(!question.text().contains("t0ken"), "a question doesn't repeat the token");
}

#[tokio::test]
async fn assets_have_strong_etags() {
    let api = Api::open(Fake::new()).await;
    for (name, content_type) in [
        ("style.css", "text/css"),
        ("console.js", "text/javascript"),
        ("icon.svg", "image/svg+xml"),
    ] {
        let line = format!("GET /console/{name}");
        let response = api.send(&line, &[], b"").await;
        let tag = response.header("etag").expect("a tag").to_owned();
        assert!(
            response.header("content-type").is_some_and(|header| header.starts_with(content_type)),
            "{name}"
        );
        assert!(tag.starts_with('"') && !response.body.is_empty());
        let revalidation = api.send(&line, &[("If-None-Match", &tag)], b"").await;
        assert_eq!((revalidation.status, revalidation.body.len()), (304, 0));
        assert_eq!(api.send(&line, &[("If-None-Match", "\"x\"")], b"").await.status, 200);
        assert_eq!(api.post(&format!("/console/{name}"), "").await.status, 405);
    }
}

/// Opens an event stream and reads up to the end of its first event.
async fn first_event(api: &Api, path: &str) -> String {
    let mut stream = api.connect().await;
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("the API reads");
    let reading = async {
        let mut text = String::new();
        while !text.contains("event: part") || !text.ends_with("\n\n\r\n") {
            let mut chunk = [0; 4096];
            let read = stream.read(&mut chunk).await.expect("the API answers");
            assert!(read > 0, "the stream ended: {text}");
            text.push_str(&String::from_utf8_lossy(&chunk[..read]));
        }
        text
    };
    tokio::time::timeout(Duration::from_secs(30), reading).await.expect("an event in time")
}

#[tokio::test]
async fn event_stream_sends_page_blocks_and_ends_on_shutdown() {
    let mut api = Api::open(fake_with(Vec::new())).await;
    let text = first_event(&api, "/console/events/ring").await;
    assert!(text.contains("text/event-stream"), "{text}");
    assert!(text.contains("event: part\ndata: {\"id\":\"ring\",\"html\":\"<div"), "{text}");
    let mut stream = api.connect().await;
    let request = b"GET /console/events/ HTTP/1.1\r\nHost: localhost\r\n\r\n";
    stream.write_all(request).await.expect("the API reads");
    stream.read_u8().await.expect("the stream has begun");
    drop(api.stop.take());
    let mut rest = Vec::new();
    let shutdown = async {
        stream.read_to_end(&mut rest).await.expect("a clean close");
        (&mut api.server_task).await.expect("it ends").expect("without an error");
    };
    tokio::time::timeout(Duration::from_secs(5), shutdown)
        .await
        .expect("streams must not delay shutdown");
    assert!(rest.ends_with(b"0\r\n\r\n"), "the last chunk was sent");
}

#[tokio::test]
async fn event_streams_are_limited() {
    let api = Api::open(fake_with(Vec::new())).await;
    let mut streams = Vec::new();
    for _ in 0..64 {
        let mut stream = api.connect().await;
        let request = b"GET /console/events/ HTTP/1.1\r\nHost: localhost\r\n\r\n";
        stream.write_all(request).await.expect("the API reads");
        stream.read_u8().await.expect("the stream has begun");
        streams.push(stream);
    }
    let response = api.get("/console/events/").await;
    assert_eq!((response.status, response.slug().as_str()), (503, "overloaded"));
}
