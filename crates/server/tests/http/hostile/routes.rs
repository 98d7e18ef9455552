//! Sends large counts, repeated parameters, long patterns and bodies that expand when parsed, and measures
//! allocations on the connection's thread. The routes come from the OpenAPI description, so new ones are
//! covered automatically.

use serde_json::Value;
use stator_server::{ConnectionLimits, HttpConfig, Memory};

use crate::client::Api;
use crate::fake::Fake;

/// The most that a route may allocate on the connection's thread, excluding copies of the request. Heavier
/// work belongs on a worker.
const MAX_BYTES_ON_THREAD: usize = 4 << 20;
/// The number of request copies allowed for the client and the server combined.
const REQUEST_COPIES: usize = 12;
const MAX_RESPONSE_BYTES: usize = 1 << 20;

fn list(item: impl Fn(usize) -> String) -> String {
    (0..50_000).map(item).collect::<Vec<_>>().join(",")
}

/// Bodies that grow more than twentyfold when parsed.
fn expanding_bodies() -> [String; 3] {
    [
        format!(r#"{{"insert":[{}]}}"#, list(|n| format!(r#""{n}""#))),
        format!(r#"{{"fields":{{{}}}}}"#, list(|n| format!(r#""{n}":{{"add":1}}"#))),
        format!(
            r#"[{{"op":"put","key":"k","text":"","meta":{{{}}}}}]"#,
            list(|n| format!(r#""{n}":"""#))
        ),
    ]
}

fn requests(description: &Value) -> Vec<(String, String)> {
    let mut requests = Vec::new();
    for (path, methods) in description["paths"].as_object().expect("paths") {
        let path = path.replace(['{', '}'], "");
        for (method, operation) in methods.as_object().expect("methods") {
            let line = format!("{} {path}", method.to_uppercase());
            let parameters = operation["parameters"].as_array().into_iter().flatten();
            for parameter in parameters.filter(|parameter| parameter["in"] == "query") {
                let name = parameter["name"].as_str().expect("a name");
                let values = [
                    "4000000000".to_owned(),
                    "/".repeat(20_000),
                    format!("1&{name}=").repeat(2000),
                ];
                requests
                    .extend(values.map(|value| (format!("{line}?{name}={value}"), String::new())));
            }
            if operation.get("requestBody").is_some() {
                requests.extend(expanding_bodies().map(|body| (line.clone(), body)));
            }
        }
    }
    // Without this, a feed never ends.
    for (line, _) in requests.iter_mut().filter(|(line, _)| line.contains("/v1/changes/")) {
        line.push_str("&follow=false");
    }
    requests
}

#[test]
fn routes_do_bounded_work_on_connection_thread() {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let api = runtime.block_on(Api::open(Fake::refusing(
        stator_core::protocol::request::RequestError::NotMember,
    )));
    let description = runtime.block_on(api.get("/openapi.json")).json();
    let (requests, mut violations) = (requests(&description), Vec::new());
    assert!(requests.len() > 200, "{}", requests.len());
    for (line, body) in requests {
        let mut response = None;
        let allocations = allocation_counter::measure(|| {
            response = Some(runtime.block_on(api.send(&line, &[], body.as_bytes())));
        });
        let (response, allocated) =
            (response.expect("it was sent"), allocations.bytes_total as usize);
        if allocated > MAX_BYTES_ON_THREAD + REQUEST_COPIES * (line.len() + body.len())
            || response.body.len() > MAX_RESPONSE_BYTES
            || response.status == 500
        {
            violations
                .push(format!("{line:.60} {body:.20}: {}, {allocated} bytes", response.status));
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

#[tokio::test]
async fn update_is_refused_without_memory_to_parse_it() {
    let config = HttpConfig { memory: Memory::new(4 << 20), ..HttpConfig::default() };
    let fake = Fake::new();
    let api =
        Api::with_config(std::sync::Arc::clone(&fake), config, ConnectionLimits::default()).await;
    let [members, ..] = expanding_bodies();
    assert_eq!(api.put("/v1/kv/carts/7", members.as_bytes()).await.status, 204);
    let response = api.post("/v1/kv/carts/7", &members).await;
    assert_eq!(
        (
            response.status,
            response.json()["type"].as_str().map(|kind| kind.ends_with("overloaded"))
        ),
        (503, Some(true))
    );
    assert_eq!(fake.operations().len(), 1);
}
