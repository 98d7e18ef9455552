//! Session guarantees: a read with a `seen` context never returns an older state.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use stator_core::object::context::{ContextError, SealedContext};
use stator_core::protocol::request::{
    GetResponse, Operation, ReplicaCounts, RequestError, Response,
};
use stator_core::quorum::{Level, QuorumSettings};
use stator_wire::client::{CallError, CallRequest, CallResponse};

use super::client::Api;
use crate::fake::{Fake, get_response, key, sealed, state, value};

fn get(seen: &SealedContext) -> CallRequest {
    let (quorum, seen) = (QuorumSettings::default(), Some(seen.clone()));
    CallRequest::Get { key: key("carts", b"alice"), quorum, seen }
}

fn newer() -> SealedContext {
    SealedContext::new(bytes::Bytes::from_static(b"newer"))
}

/// A node that returns a stale state, except that a read with `r=all` returns `read_all`.
fn stale_fake(read_all: Result<GetResponse, RequestError>) -> (Arc<Fake>, Arc<AtomicUsize>) {
    let reads = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&reads);
    let fake = Fake::with_handler(move |operation| {
        let Operation::Get { quorum, .. } = operation else { panic!("{operation:?}") };
        counter.fetch_add(1, Ordering::Relaxed);
        match quorum.r {
            Some(Level::All) => read_all.clone().map(|reply| Response::Get(Box::new(reply))),
            _ => Ok(Response::Get(Box::new(get_response(state([value(b"old")]))))),
        }
    });
    (fake, reads)
}

async fn read(fake: Arc<Fake>, seen: &SealedContext) -> Result<CallResponse, CallError> {
    let api = Api::open(fake);
    let outcome = api.client().await.call(1, get(seen)).await.outcome;
    api.close().await;
    outcome
}

fn all_primaries(context: SealedContext) -> GetResponse {
    let counts =
        ReplicaCounts { primaries: 3, configured: 3, existing: 3, ..ReplicaCounts::default() };
    GetResponse { context: Some(context), replicas: counts, ..get_response(state([value(b"new")])) }
}

#[tokio::test]
async fn fresh_read_is_not_retried() {
    let (fake, reads) = stale_fake(Err(RequestError::Overloaded));
    assert!(read(fake, &sealed()).await.is_ok());
    assert_eq!(reads.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn stale_read_is_retried_on_all_replicas() {
    let two_primaries =
        ReplicaCounts { primaries: 2, configured: 3, existing: 3, ..ReplicaCounts::default() };
    let (fake, reads) =
        stale_fake(Ok(GetResponse { replicas: two_primaries, ..all_primaries(newer()) }));
    let Ok(CallResponse::Get(object)) = read(fake, &newer()).await else {
        panic!("expected an object")
    };
    assert_eq!(object.siblings[0].content, value(b"new"));
    assert_eq!(reads.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn stale_or_failed_retry_returns_behind() {
    let two_primaries = ReplicaCounts {
        primaries: 2,
        fallbacks: 1,
        configured: 3,
        existing: 3,
        durable: 0,
        regions: 0,
    };
    let stale = GetResponse { replicas: two_primaries, ..all_primaries(sealed()) };
    let (too_few, timeout) = (
        RequestError::NotEnoughReplicas { needed: 3, reachable: 2 },
        RequestError::ReadTimeout { needed: 3, received: 2 },
    );
    for read_all in [Ok(stale), Err(too_few), Err(timeout)] {
        let (fake, _) = stale_fake(read_all);
        assert_eq!(read(fake, &newer()).await, Err(CallError::Behind));
    }
}

/// If no primary has the version that the client has seen, it must have been garbage-collected.
#[tokio::test]
async fn response_from_all_primaries_is_authoritative() {
    let (fake, _) = stale_fake(Ok(all_primaries(sealed())));
    assert!(read(fake, &newer()).await.is_ok());
}

#[tokio::test]
async fn malformed_context_is_refused() {
    let (fake, _) = stale_fake(Ok(all_primaries(sealed())));
    let result = read(fake, &SealedContext::new(bytes::Bytes::new())).await;
    let malformed = RequestError::Context(ContextError::Malformed);
    assert_eq!(result, Err(CallError::Request(malformed)));
}
