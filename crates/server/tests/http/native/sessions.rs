//! A read that names what its reader has seen is never answered with less.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use stator_core::object::context::{ContextError, SealedContext};
use stator_core::protocol::request::{
    GetResponse, Operation, ReplicaCounts, RequestError, Response,
};
use stator_core::quorum::{Level, QuorumOptions};
use stator_wire::client::{CallError, CallRequest, CallResponse};

use super::client::Api;
use crate::fake::{Fake, found, key, sealed, state, value};

fn get(seen: &SealedContext) -> CallRequest {
    let (quorum, seen) = (QuorumOptions::default(), Some(seen.clone()));
    CallRequest::Get { key: key("carts", b"alice"), quorum, seen }
}

fn newer() -> SealedContext {
    SealedContext::new(bytes::Bytes::from_static(b"newer"))
}

/// A node whose first reads do not have what the reader has seen; the one with `r=all` is answered
/// as told.
fn behind(at_all: Result<GetResponse, RequestError>) -> (Arc<Fake>, Arc<AtomicUsize>) {
    let reads = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&reads);
    let fake = Fake::answering(move |operation| {
        let Operation::Get { quorum, .. } = operation else { panic!("{operation:?}") };
        counted.fetch_add(1, Ordering::Relaxed);
        match quorum.r {
            Some(Level::All) => at_all.clone().map(|reply| Response::Get(Box::new(reply))),
            _ => Ok(Response::Get(Box::new(found(state([value(b"old")]))))),
        }
    });
    (fake, reads)
}

async fn ask(fake: Arc<Fake>, seen: &SealedContext) -> Result<CallResponse, CallError> {
    let api = Api::open(fake);
    let outcome = api.client().await.ask(1, get(seen)).await.outcome;
    api.close().await;
    outcome
}

fn all_primaries(context: SealedContext) -> GetResponse {
    let answered =
        ReplicaCounts { primaries: 3, configured: 3, existing: 3, ..ReplicaCounts::default() };
    GetResponse { context: Some(context), replicas: answered, ..found(state([value(b"new")])) }
}

#[tokio::test]
async fn what_has_all_that_was_seen_is_answered_at_once() {
    let (fake, reads) = behind(Err(RequestError::Overloaded));
    assert!(ask(fake, &sealed()).await.is_ok());
    assert_eq!(reads.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn what_lacks_something_is_read_from_all() {
    let two =
        ReplicaCounts { primaries: 2, configured: 3, existing: 3, ..ReplicaCounts::default() };
    let (fake, reads) = behind(Ok(GetResponse { replicas: two, ..all_primaries(newer()) }));
    let Ok(CallResponse::Get(got)) = ask(fake, &newer()).await else { panic!("it was found") };
    assert_eq!(got.siblings[0].content, value(b"new"));
    assert_eq!(reads.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn less_than_was_seen_is_no_answer() {
    let two = ReplicaCounts { primaries: 2, fallbacks: 1, configured: 3, existing: 3, durable: 0 };
    let lacking = GetResponse { replicas: two, ..all_primaries(sealed()) };
    let (few, late) = (
        RequestError::NotEnoughReplicas { needed: 3, reachable: 2 },
        RequestError::ReadTimeout { needed: 3, received: 2 },
    );
    for at_all in [Ok(lacking), Err(few), Err(late)] {
        let (fake, _) = behind(at_all);
        assert_eq!(ask(fake, &newer()).await, Err(CallError::Behind));
    }
}

/// What no primary knows any more was collected.
#[tokio::test]
async fn what_all_primaries_say_is_the_answer() {
    let (fake, _) = behind(Ok(all_primaries(sealed())));
    assert!(ask(fake, &newer()).await.is_ok());
}

#[tokio::test]
async fn a_context_that_can_not_be_opened_is_refused() {
    let (fake, _) = behind(Ok(all_primaries(sealed())));
    let refused = ask(fake, &SealedContext::new(bytes::Bytes::new())).await;
    let malformed = RequestError::Context(ContextError::Malformed);
    assert_eq!(refused, Err(CallError::Request(malformed)));
}
