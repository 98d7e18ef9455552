//! Round-trips every error and rare response explicitly, since random generation could miss some.

use stator_core::identity::{ActorId, BootNumber};
use stator_core::object::context::ContextError;
use stator_core::protocol::collect::{CollectResponse, CollectRound};
use stator_core::protocol::message::{Completeness, ExchangeResponse};
use stator_core::protocol::request::RequestError;
use stator_core::quorum::ImpossibleQuorum;
use stator_core::token::Partition;

use super::*;

fn errors() -> Vec<RequestError> {
    let mut errors = vec![
        RequestError::Context(ContextError::Malformed),
        RequestError::Context(ContextError::UnknownFormat),
        RequestError::Context(ContextError::UnknownKey),
        RequestError::Context(ContextError::Forged),
        RequestError::NotEnoughReplicas { needed: 3, reachable: 1 },
        RequestError::NotEnoughRegions { needed: 2, reachable: 1 },
        RequestError::Quorum(ImpossibleQuorum::MoreThanRegions { requested: 3, regions: 2 }),
        RequestError::Quorum(ImpossibleQuorum::Zero { name: "region_confirms" }),
        RequestError::TooManySiblings { siblings: 101, max: 100 },
        RequestError::Overtaken,
        RequestError::Overloaded,
        RequestError::ClocksDisagree,
        RequestError::Moving { partition: Partition::new(9) },
        RequestError::NotMember,
        RequestError::Expired,
        RequestError::Indeterminate { needed: 3, acked: 1 },
        RequestError::ReadTimeout { needed: 3, received: 1 },
        RequestError::Damaged("a record's checksum is wrong".to_owned()),
    ];
    for name in ["r", "pr", "w", "pw", "dw", "node_confirms"] {
        errors.push(ImpossibleQuorum::MoreThanReplicas { name, requested: 4, n: 3 }.into());
        errors.push(ImpossibleQuorum::Zero { name }.into());
        for total_name in ["r", "w"] {
            let error =
                ImpossibleQuorum::MoreThanTotal { name, requested: 3, total_name, total: 2 };
            errors.push(error.into());
        }
    }
    errors
}

#[test]
fn forwarded_put_errors_round_trip() {
    for error in errors() {
        let sent = ShardMessage::PutResponse { request: RequestId::new(1, 2), result: Err(error) };
        assert_eq!(decode_shard(to_bytes(&sent, encode_shard)), Ok(sent));
    }
}

/// The generators omit these messages, because adding them would alter the golden digests of released
/// messages.
#[test]
fn pins_and_loss_states_round_trip() {
    let (request, round) = (RequestId::new(1, 2), CollectRound(3));
    let pinned = [(1, ActorId::new(7))].into();
    let response = CollectResponse::Agreed { matches: vec![false, true], live: None, pinned };
    for sent in [
        ShardMessage::CollectResponse { request, partition: Partition::new(9), round, response },
        ShardMessage::ExchangeResponse {
            request,
            round,
            completeness: Completeness::Reset { lost_at: BootNumber(4), is_acknowledged: true },
            response: ExchangeResponse::Same,
        },
        ShardMessage::ExchangeResponse {
            request,
            round,
            completeness: Completeness::Reset { lost_at: BootNumber(4), is_acknowledged: false },
            response: ExchangeResponse::Same,
        },
        ShardMessage::ExchangeResponse {
            request,
            round,
            completeness: Completeness::Lost(BootNumber(5)),
            response: ExchangeResponse::Same,
        },
    ] {
        assert_eq!(decode_shard(to_bytes(&sent, encode_shard)), Ok(sent));
    }
}
