//! Failed reads and writes. Success, refusal and an indeterminate outcome are never confused (rule 9).

use stator_core::protocol::request::{Operation, RequestError};

use super::client::Api;
use super::in_memory::read_only;
use crate::fake::{Fake, key, state, value};

#[tokio::test]
async fn error_prefix_reports_write_outcome() {
    for (error, prefix) in [
        (RequestError::Overloaded, "-REFUSED "),
        (RequestError::NotEnoughReplicas { needed: 2, reachable: 1 }, "-REFUSED "),
        (RequestError::Indeterminate { needed: 2, acked: 1 }, "-INDETERMINATE "),
    ] {
        let objects = [(key("redis.0", b"k"), state([value(b"v")]))];
        let message = error.to_string();
        let api = Api::open(read_only(objects, move || Err(error.clone()))).await;
        let mut conn = api.connect().await;
        for line in [
            "SET k v",
            "SET k v GET",
            "SETEX k 5 v",
            "MSET k v",
            "DEL k",
            "EXPIRE k 5",
            "GETDEL k",
            "GETEX k EX 5",
            "STATOR.PUT b k AA v",
        ] {
            assert_eq!(conn.call(line).await, format!("{prefix}{message}"), "{line}");
        }
    }
}

#[tokio::test]
async fn failed_read_is_error_not_nil() {
    let timeout = RequestError::ReadTimeout { needed: 2, received: 1 };
    let api = Api::open(Fake::refusing(timeout.clone())).await;
    let mut conn = api.connect().await;
    for line in [
        "GET k",
        "MGET a b",
        "EXISTS a",
        "STRLEN a",
        "TTL a",
        "TYPE a",
        "DEL a",
        "SCAN 0",
        "DBSIZE",
        "SET k v KEEPTTL",
        "STATOR.GET b k",
    ] {
        assert_eq!(conn.call(line).await, format!("-REFUSED {timeout}"), "{line}");
    }
}

#[tokio::test]
async fn partial_write_is_indeterminate() {
    let refuses_b = |operation: &Operation| match operation {
        Operation::Put(request) if request.key == key("redis.0", b"b") => {
            Err(RequestError::Overloaded)
        }
        Operation::Put(_) => Ok(stator_core::protocol::request::Response::Put(
            stator_core::protocol::request::PutResponse {
                context: crate::fake::sealed(),
                replicas: stator_core::protocol::request::ReplicaCounts::default(),
                versions: None,
                row: None,
                receipt: None,
            },
        )),
        other => panic!("{other:?}"),
    };
    let api = Api::open(Fake::with_handler(refuses_b)).await;
    let mut conn = api.connect().await;
    let reply = conn.call("MSET a 1 b 2 c 3").await;
    let expected = "-INDETERMINATE 1 of 3 keys failed and 2 were written; one failed because: ";
    assert!(reply.starts_with(expected), "{reply}");
    assert!(conn.call("MSET b 2").await.starts_with("-REFUSED "));
}
