//! Documents the deadline of writes, and the clock that it refers to.

use serde_json::json;
use utoipa::openapi::RefOr;
use utoipa::openapi::path::PathItem;

use super::parts;

pub(super) fn add_to(path: &str, mut item: PathItem) -> PathItem {
    let PathItem { get, head, put, post, patch, delete, .. } = &mut item;
    if path == "/v1/members" {
        for operation in [get, head].into_iter().flatten() {
            if let Some(RefOr::T(response)) = operation.responses.responses.get_mut("200") {
                let doc = "The node's time, in milliseconds since 1970.";
                let header = parts::header(doc, parts::text(), json!("1798221600000"));
                response.headers.insert("Stator-Time".to_owned(), RefOr::T(header));
            }
        }
    } else if ["/v1/kv/", "/v1/batch", "/v1/buckets/"].iter().any(|prefix| path.starts_with(prefix))
    {
        let doc = "No write starts after this time, in milliseconds since 1970 on the node's clock. The \
                   response has that clock in `Stator-Time`.";
        for operation in [put, post, patch, delete].into_iter().flatten() {
            let header =
                parts::in_header("Stator-Deadline", doc, parts::text(), json!("4102444800000"));
            operation.parameters.get_or_insert_default().push(RefOr::T(header));
        }
    }
    item
}
