use http::HeaderValue;

use super::*;

fn headers(content_type: &str, accept: Option<&str>) -> HeaderMap {
    let value = |text| HeaderValue::from_str(text).expect("a header's value");
    let mut headers = HeaderMap::new();
    headers.insert(CONTENT_TYPE, value(content_type));
    headers.extend(accept.map(|text| (ACCEPT, value(text))));
    headers
}

#[test]
fn content_type_selects_format() {
    for ndjson in ["application/x-ndjson", "Application/NDJSON; charset=utf-8", "application/jsonl"]
    {
        assert_eq!(
            BatchFormat::for_request(&headers(ndjson, None)),
            BatchFormat::Ndjson,
            "{ndjson}"
        );
    }
    for json in ["application/json", "application/x-www-form-urlencoded", "", "x-ndjson"] {
        assert_eq!(BatchFormat::for_request(&headers(json, None)), BatchFormat::Json, "{json}");
    }
    assert_eq!(BatchFormat::for_request(&HeaderMap::new()), BatchFormat::Json);
}

#[test]
fn response_format_follows_accept_then_request() {
    let response_format =
        |content_type, accept| BatchFormat::for_response(&headers(content_type, Some(accept)));
    let (json, ndjson) = ("application/json", "application/x-ndjson");
    assert_eq!(response_format(json, "*/*"), BatchFormat::Json);
    assert_eq!(response_format(ndjson, "*/*"), BatchFormat::Ndjson);
    assert_eq!(response_format(ndjson, "application/*"), BatchFormat::Ndjson);
    assert_eq!(response_format(json, ndjson), BatchFormat::Ndjson);
    assert_eq!(response_format(ndjson, json), BatchFormat::Json);
    assert_eq!(
        response_format(ndjson, "application/json;q=0.5, application/x-ndjson;q=0.4"),
        BatchFormat::Json
    );
    assert_eq!(BatchFormat::for_response(&headers(ndjson, None)), BatchFormat::Ndjson);
}

#[test]
fn split_enforces_operation_limit() {
    let list = |count: usize| format!("[{}]", vec!["{\"a\":[1,{}]}"; count].join(","));
    let lines = BatchFormat::Json.split(" [ {\"a\":[1,{}]} , 2 ] ").map_err(|_| ());
    assert_eq!(lines, Ok(vec!["{\"a\":[1,{}]}", "2"]));
    let at_limit = list(MAX_OPERATIONS);
    assert_eq!(
        BatchFormat::Json.split(&at_limit).map(|lines| lines.len()).ok(),
        Some(MAX_OPERATIONS)
    );
    let over_limit = list(MAX_OPERATIONS + 1);
    assert_eq!(BatchFormat::Json.split(&over_limit).map_err(|problem| problem.status()), Err(413));
    let lines = "{}\n".repeat(MAX_OPERATIONS);
    assert_eq!(
        BatchFormat::Ndjson.split(&lines).map(|lines| lines.len()).ok(),
        Some(MAX_OPERATIONS)
    );
    let over_limit = format!("{lines}\r\n\n{{}}");
    assert_eq!(
        BatchFormat::Ndjson.split(&over_limit).map_err(|problem| problem.status()),
        Err(413)
    );
}
