//! Generators for messages about strong keys.

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::{BoxedStrategy, Just, Strategy, any, prop_oneof};
use stator_core::object::{Ballot, Content, StrongState, WriteId, WriteRecord};
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::message::{RequestId, ShardMessage};
use stator_core::protocol::request::{StrongOutcome, StrongRequest};
use stator_core::strong::{
    Change, Condition, EncodedStrong, PaxosRequest, PaxosResponse, Refusal, Revision, Work, Write,
};
use stator_core::time::WallTime;

use super::values;

fn ballot() -> impl Strategy<Value = Ballot> {
    any::<(u64, u64)>().prop_map(|(round, draw)| Ballot { round, draw })
}

fn time() -> impl Strategy<Value = WallTime> {
    any::<u64>().prop_map(WallTime::from_millis)
}

fn id() -> impl Strategy<Value = WriteId> {
    any::<u128>().prop_map(WriteId)
}

fn state() -> BoxedStrategy<StrongState> {
    let write = (id(), any::<(bool, bool)>(), time(), any::<u64>(), option::of(any::<i64>()))
        .prop_map(|(id, (has_client_id, is_refused), requested_at, version, sum)| WriteRecord {
            id,
            is_retryable: has_client_id,
            is_refused,
            requested_at,
            version,
            sum,
        });
    let numbers = (ballot(), any::<u64>(), any::<u64>());
    let recent = vec(write, 0..=StrongState::MAX_RECENT_WRITES);
    let legacy = option::of(values::object_state());
    (numbers, values::content(), legacy, time(), recent, [time(), time()])
        .prop_map(
            |((ballot, version, fence), content, legacy, written_at, recent, forgotten_until)| {
                let state = StrongState {
                    ballot,
                    version,
                    content,
                    legacy: None,
                    fence,
                    written_at,
                    recent,
                    forgotten_until,
                };
                legacy.into_iter().fold(state, StrongState::with_legacy)
            },
        )
        .boxed()
}

fn acceptor_request() -> BoxedStrategy<PaxosRequest> {
    prop_oneof![
        Just(PaxosRequest::Read),
        Just(PaxosRequest::ReadBallot),
        ballot().prop_map(PaxosRequest::Prepare),
        (state(), ballot()).prop_map(|(state, next)| PaxosRequest::Accept {
            state: EncodedStrong::from_state(&state),
            next
        }),
        state().prop_map(|state| PaxosRequest::Copy(EncodedStrong::from_state(&state))),
    ]
    .boxed()
}

fn acceptor_response() -> BoxedStrategy<PaxosResponse> {
    prop_oneof![
        (state(), any::<bool>())
            .prop_map(|(state, is_durable)| PaxosResponse::State { state, is_durable }),
        ballot().prop_map(PaxosResponse::Ballot),
        Just(PaxosResponse::Accepted),
        ballot().prop_map(PaxosResponse::Outbid),
    ]
    .boxed()
}

fn write() -> BoxedStrategy<Write> {
    let condition = prop_oneof![
        Just(Condition::None),
        vec(any::<u64>(), 0..3).prop_map(Condition::Versions),
        vec(any::<u64>(), 0..3).prop_map(Condition::Not),
        Just(Condition::Exists),
        (any::<(u64, bool, u128)>(), option::of(time())).prop_map(
            |((version, has_value, id), expires_at)| {
                Condition::Unchanged(Revision {
                    version,
                    has_value,
                    expires_at,
                    last_write: WriteId(id),
                })
            }
        ),
        values::bytes(20).prop_map(Condition::Equals),
    ];
    let change = prop_oneof![
        values::content().prop_map(|content| match content {
            Content::Value(value) => Change::Put(value),
            Content::Tombstone => Change::Delete,
        }),
        (any::<i64>(), option::of(time()))
            .prop_map(|(delta, expires_at)| Change::Add { delta, expires_at }),
        values::bytes(20).prop_map(Change::Append),
        option::of(time()).prop_map(Change::Expire),
    ];
    let identity = (id(), any::<bool>(), time(), any::<bool>());
    (identity, condition, option::of(any::<u64>()), change)
        .prop_map(
            |((id, has_client_id, requested_at, may_be_applied), condition, fence, change)| Write {
                id,
                has_client_id,
                requested_at,
                may_be_applied,
                condition,
                fence,
                // Drawing it would change the samples of the golden file.
                keeps_expiry: false,
                change,
            },
        )
        .boxed()
}

fn strong_response() -> BoxedStrategy<StrongOutcome> {
    let refusal = prop_oneof![
        Just(Refusal::Condition),
        any::<u64>().prop_map(Refusal::Fence),
        Just(Refusal::NotANumber),
        Just(Refusal::TooLarge),
        Just(Refusal::IdReused),
    ];
    prop_oneof![
        state().prop_map(StrongOutcome::State),
        (any::<u64>(), option::of(any::<i64>()))
            .prop_map(|(version, sum)| StrongOutcome::Duplicate { version, sum }),
        (refusal, state()).prop_map(|(reason, state)| StrongOutcome::Refused(reason, state)),
    ]
    .boxed()
}

pub(super) fn message() -> BoxedStrategy<ShardMessage> {
    let request = || any::<u64>().prop_map(RequestId::from_bits);
    let header = (request(), any::<u64>(), values::epoch(), any::<u64>());
    let acceptor_result =
        prop_oneof![acceptor_response().prop_map(Ok), values::epoch().prop_map(Err)];
    let work = prop_oneof![Just(Work::Read), write().prop_map(Work::Write)];
    let result = prop_oneof![strong_response().prop_map(Ok), values::request_error().prop_map(Err)];
    prop_oneof![
        (header, values::object_key(), acceptor_request()).prop_map(
            |((request, number, epoch, round), key, body)| {
                let round = CollectRound(round);
                ShardMessage::Paxos { request, number, epoch, round, key, body: Box::new(body) }
            }
        ),
        (request(), any::<u64>(), acceptor_result, values::mark()).prop_map(
            |(request, number, response, mark)| {
                ShardMessage::PaxosResponse { request, number, response: Box::new(response), mark }
            }
        ),
        (
            request(),
            values::ring_version(),
            values::object_key(),
            work,
            values::duration(),
            proptest::option::of(values::process_time())
        )
            .prop_map(|(request, ring, key, work, remaining, expires)| {
                let body = StrongRequest { key, work, context: None };
                ShardMessage::ForwardStrong {
                    request,
                    ring,
                    body: Box::new(body),
                    remaining,
                    expires,
                    keeps_value: false,
                }
            }),
        (request(), result).prop_map(|(request, result)| ShardMessage::StrongResponse {
            request,
            result: Box::new(result)
        }),
    ]
    .boxed()
}
