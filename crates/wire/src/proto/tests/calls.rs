//! Client calls and their responses round-trip, and no message between nodes decodes as a call.

use std::time::Duration;

use proptest::collection::{btree_map, btree_set, vec};
use proptest::option;
use proptest::prelude::{BoxedStrategy, Just, Strategy, any, prop_oneof};
use proptest::{prop_assert, prop_assert_eq, proptest};
use stator_core::bucket::{BucketProperties, FixedProperties, MutableProperties};
use stator_core::identity::ActorId;
use stator_core::object::ObjectDigest;
use stator_core::protocol::request::{NewValue, Precedence, PutRequest};
use stator_core::time::{Stamp, WallTime};
use stator_core::version::Dot;

use super::super::generated::common::PutRequestMessage;
use super::super::*;
use super::{clusters, to_bytes, values};
use crate::client::{
    CallError, CallRequest, NodeAddresses, ObjectResponse, OversizedPart, ResponseSibling,
    RingSnapshot,
};
use crate::client::{CallResponse, ClientCall, NodeResponse};

fn request() -> BoxedStrategy<CallRequest> {
    let get = (values::object_key(), values::quorum(), option::of(values::sealed_context()));
    // Exclude typed updates, which clients send over HTTP instead.
    let is_plain = |request: &PutRequest| !matches!(request.value, NewValue::Typed(_));
    let put = (
        values::put_request().prop_filter("a plain value", is_plain),
        option::of(values::duration()),
    );
    let delete = (values::object_key(), values::quorum());
    prop_oneof![
        get.prop_map(|(key, quorum, seen)| CallRequest::Get { key, quorum, seen }),
        put.prop_map(|(request, ttl)| CallRequest::Put { request, ttl }),
        delete.prop_map(|(key, quorum)| CallRequest::Delete { key, quorum }),
        values::bucket().prop_map(CallRequest::Bucket),
        Just(CallRequest::Ring),
    ]
    .boxed()
}

pub(super) fn call() -> BoxedStrategy<ClientCall> {
    let timeout = any::<u32>().prop_map(|millis| Duration::from_millis(millis.into()));
    (1..u64::MAX, timeout, request())
        .prop_map(|(id, timeout, request)| ClientCall { id, timeout, request })
        .boxed()
}

fn object() -> impl Strategy<Value = ObjectResponse> {
    let sibling = (any::<u64>(), any::<u64>(), any::<u64>(), values::content()).prop_map(
        |(actor, counter, written_at, content)| ResponseSibling {
            dot: Dot { actor: ActorId::new(actor), counter },
            written_at: WallTime::from_millis(written_at),
            content,
        },
    );
    let digest = any::<[u8; 16]>().prop_map(ObjectDigest::new);
    (
        vec(sibling, 0..4),
        option::of(values::sealed_context()),
        digest,
        values::replica_counts(),
        any::<u32>(),
    )
        .prop_map(|(siblings, context, digest, replicas, deletions)| ObjectResponse {
            siblings,
            context,
            digest,
            replicas,
            deletions,
        })
}

fn properties() -> impl Strategy<Value = BucketProperties> {
    let fixed = (1..=u8::MAX, values::conflict_rule())
        .prop_map(|(n, conflicts)| FixedProperties { n, conflicts });
    let mutable = (values::quorum(), option::of(values::duration()), any::<u32>())
        .prop_map(|(quorum, ttl, max_siblings)| MutableProperties { quorum, ttl, max_siblings });
    (fixed, mutable).prop_map(|(fixed, mutable)| BucketProperties { fixed, mutable })
}

fn snapshot() -> impl Strategy<Value = RingSnapshot> {
    let addresses = ("[a-z0-9:.]{0,20}", "[a-z0-9:.]{0,20}")
        .prop_map(|(native, http)| NodeAddresses { native, http });
    (
        option::of(clusters::ring()),
        btree_map(values::node(), addresses, 0..4),
        btree_set(values::node(), 0..4),
        btree_map(values::bucket(), 1..=u8::MAX, 0..4),
    )
        .prop_map(|(ring, nodes, suspected, replicas)| RingSnapshot {
            ring,
            nodes,
            suspected,
            replicas,
        })
}

fn error() -> impl Strategy<Value = CallError> {
    let part = prop_oneof![
        Just(OversizedPart::Key),
        Just(OversizedPart::Object),
        Just(OversizedPart::Metadata)
    ];
    prop_oneof![
        values::request_error().prop_map(CallError::Request),
        (part, ".{0,20}").prop_map(|(part, text)| CallError::TooLarge { part, text }),
        Just(CallError::Behind),
        ".{0,20}".prop_map(|text| CallError::Unsupported { text }),
        (".{0,20}", any::<u64>())
            .prop_map(|(text, last_read_id)| CallError::Closing { text, last_read_id }),
    ]
}

pub(super) fn response() -> BoxedStrategy<NodeResponse> {
    let outcome = prop_oneof![
        object().prop_map(|object| Ok(CallResponse::Get(object))),
        values::put_response().prop_map(|response| Ok(CallResponse::Written(response))),
        properties().prop_map(|properties| Ok(CallResponse::Bucket(properties))),
        snapshot().prop_map(|snapshot| Ok(CallResponse::Ring(Box::new(snapshot)))),
        error().prop_map(Err),
    ];
    (any::<u64>(), values::ring_version(), outcome)
        .prop_map(|(id, ring, outcome)| NodeResponse { id, ring, outcome })
        .boxed()
}

proptest! {
    #[test]
    fn calls_round_trip(call in call()) {
        prop_assert_eq!(decode_call(to_bytes(&call, encode_call)), Ok(call));
    }

    #[test]
    fn stamp_limits_round_trip(mut request in values::put_request(), bits in any::<u64>()) {
        for limit in [Precedence::AtMost, Precedence::Yielding, Precedence::Exclusive] {
            request.precedence = limit(Stamp::from_bits(bits));
            let decoded = PutRequest::try_from(PutRequestMessage::from(&request)).ok();
            prop_assert_eq!(decoded.as_ref(), Some(&request));
        }
    }

    #[test]
    fn responses_round_trip(response in response()) {
        prop_assert_eq!(decode_response(to_bytes(&response, encode_response)), Ok(response));
    }

    /// An authenticated client can send any bytes, so no message between nodes may decode as a call.
    #[test]
    fn shard_message_does_not_decode_as_call(message in values::shard_message()) {
        let error = decode_call(to_bytes(&message, encode_shard)).unwrap_err();
        prop_assert_eq!(error.id, None);
    }

    #[test]
    fn membership_message_does_not_decode_as_call(message in clusters::membership_message()) {
        let error = decode_call(to_bytes(&message, encode_membership)).unwrap_err();
        prop_assert_eq!(error.id, None);
    }

    /// The converse: a call must not decode as a message between nodes.
    #[test]
    fn call_does_not_decode_as_peer_message(call in call()) {
        let bytes = to_bytes(&call, encode_call);
        prop_assert!(decode_shard(bytes.clone()).is_err());
        prop_assert!(decode_membership(bytes).is_err());
    }
}

#[test]
fn unknown_call_kind_error_includes_call_id() {
    let call = ClientCall { id: 7, timeout: Duration::from_secs(1), request: CallRequest::Ring };
    let mut out = BytesMut::new();
    encode_call(&call, &mut out);
    // Keep the id and the timeout, which come first, and replace the kind.
    let len = to_bytes(&call, encode_call).len();
    out.truncate(len - 3);
    prost::encoding::bytes::encode(999, &Bytes::from_static(b"new"), &mut out);
    let error = decode_call(out.freeze()).unwrap_err();
    assert_eq!(error.id, Some(7));
    assert!(error.error.is_from_newer_version(), "{error}");
}
