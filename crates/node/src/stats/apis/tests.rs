use bytes::Bytes;
use stator_core::identity::ActorId;
use stator_core::object::context::Context;
use stator_core::object::{ConflictRule, Content, Metadata, ObjectDigest, Sibling, Value};
use stator_core::protocol::request::{GetResponse, ReplicaCounts};
use stator_core::quorum::QuorumOptions;
use stator_core::time::Stamp;
use stator_core::version::Dot;

use super::*;
use crate::me::tests::key;

const NOW: WallTime = WallTime::from_millis(1_000);

fn value(bytes: &'static str, expires_at: Option<WallTime>) -> Content {
    let metadata = Metadata { expires_at, ..Metadata::default() };
    Content::Value(Value { bytes: Bytes::from_static(bytes.as_bytes()), metadata })
}

fn got(versions: impl IntoIterator<Item = Content>) -> GetResponse {
    let mut state = ObjectState::default();
    for (counter, content) in (1..).zip(versions) {
        let dot = Dot { actor: ActorId::new(5), counter };
        let sibling = Sibling { dot, stamp: Stamp::at(NOW), content };
        state.write(ConflictRule::Siblings, &Context::default(), sibling);
    }
    let digest = ObjectDigest::new([0; 16]);
    GetResponse {
        state,
        context: None,
        digest,
        replicas: ReplicaCounts::default(),
        round: stator_core::protocol::collect::CollectRound(0),
        generation: None,
    }
}

#[test]
fn what_a_get_found_is_told_as_clients_see_it() {
    let of = |reply| RequestOutcome::of(OperationKind::Get, &Ok(Response::Get(reply)), NOW);
    assert_eq!(of(Box::new(got([]))), RequestOutcome::NotFound);
    assert_eq!(of(Box::new(got([Content::Tombstone]))), RequestOutcome::NotFound);
    assert_eq!(
        of(Box::new(got([value("milk", Some(NOW))]))),
        RequestOutcome::NotFound,
        "it has expired"
    );
    assert_eq!(of(Box::new(got([value("milk", None), Content::Tombstone]))), RequestOutcome::Done);
    assert_eq!(
        of(Box::new(got([value("milk", None), value("milk", None)]))),
        RequestOutcome::Done,
        "a repeated put"
    );
    assert_eq!(
        of(Box::new(got([value("milk", None), value("eggs", None)]))),
        RequestOutcome::Conflict
    );
}

#[test]
fn doubt_is_never_told_as_a_refusal_and_a_clients_fault_not_as_the_clusters() {
    let of = |error| RequestOutcome::of(OperationKind::Get, &Err(error), NOW);
    assert_eq!(
        of(RequestError::Indeterminate { needed: 2, acked: 1 }),
        RequestOutcome::Indeterminate
    );
    assert_eq!(
        of(RequestError::ReadTimeout { needed: 2, received: 1 }),
        RequestOutcome::Indeterminate
    );
    assert_eq!(of(RequestError::Overloaded), RequestOutcome::Refused);
    assert_eq!(
        of(RequestError::NotEnoughReplicas { needed: 2, reachable: 1 }),
        RequestOutcome::Refused
    );
    assert_eq!(of(RequestError::TooManySiblings { siblings: 9, max: 8 }), RequestOutcome::Invalid);
}

#[test]
fn each_api_counts_for_itself() {
    let counters = ApiCounters::default();
    counters.answered(
        Api::Resp,
        OperationKind::Put,
        RequestOutcome::Done,
        Duration::from_micros(300),
    );
    counters.answered(
        Api::Resp,
        OperationKind::Put,
        RequestOutcome::Refused,
        Duration::from_micros(30),
    );
    counters.slow(Api::Http);
    let read = counters.read();
    let at = |api: Api| read.iter().find(|each| each.api == api).expect("each API is counted");
    let puts = &at(Api::Resp).requests[OperationKind::Put as usize];
    assert_eq!(puts.asked, OperationKind::Put);
    assert_eq!(puts.outcome[RequestOutcome::Done as usize], (RequestOutcome::Done, 1));
    assert_eq!(puts.outcome[RequestOutcome::Refused as usize], (RequestOutcome::Refused, 1));
    assert_eq!((puts.micros.count(), puts.micros.sum), (2, 330));
    assert_eq!((at(Api::Http).slow, at(Api::Resp).slow), (1, 0));
    let of_http: u64 = at(Api::Http).requests.iter().map(|kind| kind.micros.count()).sum();
    assert_eq!(of_http, 0);
    let get =
        Operation::Get { key: key("k"), quorum: QuorumOptions::default(), with_context: true };
    assert_eq!(OperationKind::of(&get), OperationKind::Get);
}
