//! Every route of the OpenAPI description gets large counts, repeated parameters, long patterns and bodies that expand.
//! The allocator of the connection's thread is the witness, so a new route is covered without an entry here.

use serde_json::Value;
use stator_server::{ConnectionLimits, HttpConfig, Memory};

use crate::client::Api;
use crate::fake::Fake;

/// Beside copies of the request: what a route may allocate in all before it moves to a worker.
const BYTES_ON_THREAD: usize = 4 << 20;
/// The client's copies and the server's.
const COPIES: usize = 12;
const MAX_RESPONSE_BYTES: usize = 1 << 20;

fn list(item: impl Fn(usize) -> String) -> String {
    (0..50_000).map(item).collect::<Vec<_>>().join(",")
}

/// Each takes more than twenty times its size once it is parsed.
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
fn no_route_works_long_on_the_thread_of_its_connection() {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let api = runtime.block_on(Api::open(Fake::refusing(
        stator_core::protocol::request::RequestError::NotMember,
    )));
    let description = runtime.block_on(api.get("/openapi.json")).json();
    let (requests, mut wrong) = (requests(&description), Vec::new());
    assert!(requests.len() > 200, "{}", requests.len());
    for (line, body) in requests {
        let mut answer = None;
        let counted = allocation_counter::measure(|| {
            answer = Some(runtime.block_on(api.send(&line, &[], body.as_bytes())));
        });
        let (answer, allocated) = (answer.expect("it was sent"), counted.bytes_total as usize);
        if allocated > BYTES_ON_THREAD + COPIES * (line.len() + body.len())
            || answer.body.len() > MAX_RESPONSE_BYTES
            || answer.status == 500
        {
            wrong.push(format!("{line:.60} {body:.20}: {}, {allocated} bytes", answer.status));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test]
async fn an_update_is_refused_if_there_is_no_memory_to_parse_it() {
    let config = HttpConfig { memory: Memory::of(4 << 20), ..HttpConfig::default() };
    let fake = Fake::new();
    let api = Api::with(std::sync::Arc::clone(&fake), config, ConnectionLimits::default()).await;
    let [members, ..] = expanding_bodies();
    assert_eq!(api.put("/v1/kv/carts/7", members.as_bytes()).await.status, 204);
    let refused = api.post("/v1/kv/carts/7", &members).await;
    assert_eq!(
        (refused.status, refused.json()["type"].as_str().map(|kind| kind.ends_with("overloaded"))),
        (503, Some(true))
    );
    assert_eq!(fake.operations().len(), 1);
}
