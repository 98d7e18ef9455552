//! Each request has an id that clients and operators can refer to.

use std::collections::BTreeSet;

use stator_core::protocol::request::RequestError;

use crate::client::Api;
use crate::fake::Fake;

const ID_HEADER: &str = "stator-request-id";

#[tokio::test]
async fn request_ids_are_unique_and_appear_in_problems() {
    let api = Api::open(Fake::refusing(RequestError::Overloaded)).await;
    let mut seen = BTreeSet::new();
    for path in ["/livez", "/v1/node", "/v1/kv/b/k", "/nowhere", "/metrics"] {
        let response = api.get(path).await;
        let id =
            response.header(ID_HEADER).unwrap_or_else(|| panic!("{path} has no id")).to_owned();
        assert_eq!(id.len(), 16, "{id}");
        if response.status >= 400 {
            assert_eq!(response.json()["request_id"], id.as_str(), "{path}");
        }
        assert!(seen.insert(id), "{path} has the id of another request");
    }
}

#[tokio::test]
async fn valid_client_id_is_reused() {
    let api = Api::open(Fake::new()).await;
    let id_for = async |name: &str, value: &str| {
        let response = api.send("GET /v1/kv/b/k", &[(name, value)], b"").await;
        response.header(ID_HEADER).expect("an id").to_owned()
    };
    assert_eq!(id_for("X-Request-Id", "order-4711").await, "order-4711");
    let trace = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    assert_eq!(id_for("traceparent", trace).await, "0af7651916cd43dd8448eb211c80319c");
    for invalid in ["x".repeat(65).as_str(), "two words", "<script>"] {
        assert_eq!(id_for("X-Request-Id", invalid).await.len(), 16, "{invalid} is not reused");
    }
}
