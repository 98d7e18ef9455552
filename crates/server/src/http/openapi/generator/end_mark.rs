//! Documents the end mark for every operation that streams NDJSON.

use serde_json::json;
use utoipa::openapi::RefOr;
use utoipa::openapi::path::{Operation, PathItem};

use super::parts;

const NAME: &str = "Stator-End-Mark";

pub(super) fn add_to(mut item: PathItem) -> PathItem {
    let PathItem { get, post, delete, .. } = &mut item;
    [get, post, delete].into_iter().flatten().for_each(describe);
    item
}

fn describe(operation: &mut Operation) {
    let Some(RefOr::T(response)) = operation.responses.responses.get_mut("200") else { return };
    if !response.content.contains_key("application/x-ndjson") {
        return;
    }
    let response_doc = "The response is complete only if its last line is `{\"end\":true}`.";
    let header = parts::header(response_doc, parts::text(), json!("true"));
    response.headers.insert(NAME.to_owned(), RefOr::T(header));
    let request_doc =
        "With `true`, a complete response in NDJSON has one more line, `{\"end\":true}`.";
    let parameter = parts::in_header(NAME, request_doc, parts::text(), json!("true"));
    operation.parameters.get_or_insert_default().push(RefOr::T(parameter));
}
