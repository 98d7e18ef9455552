use bytes::Bytes;
use stator_core::identity::ActorId;
use stator_core::object::context::Context;
use stator_core::object::context::MemberSources;
use stator_core::object::{ConflictRule, Content, Metadata, ObjectDigest, Sibling, Value};
use stator_core::protocol::request::{GetResponse, ReplicaCounts};
use stator_core::quorum::QuorumSettings;
use stator_core::time::Stamp;
use stator_core::version::Dot;

use super::*;
use crate::me::tests::key;

const NOW: WallTime = WallTime::from_millis(1_000);

fn value(bytes: &'static str, expires_at: Option<WallTime>) -> Content {
    let metadata = Metadata { expires_at, ..Metadata::default() };
    Content::Value(Value { bytes: Bytes::from_static(bytes.as_bytes()), metadata })
}

fn get_response(versions: impl IntoIterator<Item = Content>) -> GetResponse {
    let mut state = ObjectState::default();
    for (counter, content) in (1..).zip(versions) {
        let dot = Dot { actor: ActorId::new(5), counter };
        let sibling = Sibling::new(dot, Stamp::at(NOW), content);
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
        members: None,
        member_sources: MemberSources::default(),
    }
}

#[test]
fn get_outcome_matches_client_view() {
    let outcome = |response| {
        RequestOutcome::from_result(OperationKind::Get, &Ok(Response::Get(response)), NOW)
    };
    assert_eq!(outcome(Box::new(get_response([]))), RequestOutcome::NotFound);
    assert_eq!(outcome(Box::new(get_response([Content::Tombstone]))), RequestOutcome::NotFound);
    assert_eq!(
        outcome(Box::new(get_response([value("milk", Some(NOW))]))),
        RequestOutcome::NotFound,
        "it has expired"
    );
    assert_eq!(
        outcome(Box::new(get_response([value("milk", None), Content::Tombstone]))),
        RequestOutcome::Done
    );
    assert_eq!(
        outcome(Box::new(get_response([value("milk", None), value("milk", None)]))),
        RequestOutcome::Done,
        "a repeated put"
    );
    assert_eq!(
        outcome(Box::new(get_response([value("milk", None), value("eggs", None)]))),
        RequestOutcome::Conflict
    );
}

#[test]
fn errors_map_to_indeterminate_refused_or_invalid() {
    let outcome = |error| RequestOutcome::from_result(OperationKind::Get, &Err(error), NOW);
    assert_eq!(
        outcome(RequestError::Indeterminate { needed: 2, acked: 1 }),
        RequestOutcome::Indeterminate
    );
    assert_eq!(
        outcome(RequestError::ReadTimeout { needed: 2, received: 1 }),
        RequestOutcome::Indeterminate
    );
    assert_eq!(outcome(RequestError::Overloaded), RequestOutcome::Refused);
    assert_eq!(
        outcome(RequestError::NotEnoughReplicas { needed: 2, reachable: 1 }),
        RequestOutcome::Refused
    );
    assert_eq!(
        outcome(RequestError::TooManySiblings { siblings: 9, max: 8 }),
        RequestOutcome::Invalid
    );
}

#[test]
fn counters_are_per_api() {
    let counters = ApiCounters::default();
    counters.record(
        Api::Resp,
        OperationKind::Put,
        RequestOutcome::Done,
        Duration::from_micros(300),
    );
    counters.record(
        Api::Resp,
        OperationKind::Put,
        RequestOutcome::Refused,
        Duration::from_micros(30),
    );
    counters.record_slow(Api::Http);
    let stats = counters.read();
    let stats_for =
        |api: Api| stats.iter().find(|entry| entry.api == api).expect("each API is counted");
    let puts = &stats_for(Api::Resp).requests[OperationKind::Put as usize];
    assert_eq!(puts.kind, OperationKind::Put);
    assert_eq!(puts.outcomes[RequestOutcome::Done as usize], (RequestOutcome::Done, 1));
    assert_eq!(puts.outcomes[RequestOutcome::Refused as usize], (RequestOutcome::Refused, 1));
    assert_eq!((puts.micros.count(), puts.micros.sum), (2, 330));
    assert_eq!((stats_for(Api::Http).slow, stats_for(Api::Resp).slow), (1, 0));
    let http_requests: u64 =
        stats_for(Api::Http).requests.iter().map(|kind| kind.micros.count()).sum();
    assert_eq!(http_requests, 0);
    let get = Operation::Get {
        key: key("k"),
        quorum: QuorumSettings::default(),
        with_context: true,
        members: None,
    };
    assert_eq!(OperationKind::from_operation(&get), OperationKind::Get);
}
