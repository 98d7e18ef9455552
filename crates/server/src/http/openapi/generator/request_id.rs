//! Describes the request id, which every response carries, once for all operations.

use serde_json::json;
use stator_node::RequestTag;
use utoipa::openapi::path::{Operation, Parameter, PathItem};
use utoipa::openapi::{Header, RefOr};

use super::parts;

/// An example of a node-assigned id.
pub(super) fn example() -> RequestTag {
    RequestTag::from_u64(0x9d3f_0a6b_5c2e_4718)
}

/// Adds the request id headers to every operation on a path, and to its responses.
pub(super) fn add_to(mut item: PathItem) -> PathItem {
    let PathItem { get, put, post, patch, delete, head, .. } = &mut item;
    [get, put, post, patch, delete, head].into_iter().flatten().for_each(describe);
    item
}

fn describe(operation: &mut Operation) {
    let parameters = operation.parameters.get_or_insert_default();
    parameters.extend(request_headers().map(RefOr::T));
    for response in operation.responses.responses.values_mut() {
        if let RefOr::T(response) = response {
            response.headers.insert("Stator-Request-Id".to_owned(), RefOr::T(response_header()));
        }
    }
}

/// The headers that let a client supply its own request id.
fn request_headers() -> [Parameter; 2] {
    [
        parts::in_header(
            "X-Request-Id",
            "An id for this request, if you want to choose it: 1 to 64 letters, digits, dots, \
             dashes and underscores. Anything else is ignored.",
            parts::text(),
            json!("order-4711"),
        ),
        parts::in_header(
            "traceparent",
            "The place of this request in a trace (W3C Trace Context). Its trace id is the \
             request's id if no other is chosen.",
            parts::text(),
            json!("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"),
        ),
    ]
}

fn response_header() -> Header {
    parts::header(
        "The id of this request, which the node's log names: the one that the client chose, or a \
         number.",
        parts::text(),
        json!(example().as_str()),
    )
}
