//! Tests the responder, including with requests that no correct peer would send.

use super::world::{World, node};
use super::*;
use crate::merkle::{BranchSet, LEAVES};
use crate::protocol::message::{MAX_LEAVES_PER_REQUEST, MAX_STATES_PER_REQUEST};
use crate::ring::RingVersion;
use crate::token::Token;

fn response_to(partition: u32, body: ExchangeRequest) -> ExchangeResponse {
    let mut world = World::new(2, 1);
    fill(&mut world, 2, 10);
    world.start();
    world.run_for(Duration::from_secs(10));
    let message = ShardMessage::Exchange {
        request: RequestId::new(0, 1),
        ring: RingVersion(2),
        partition: Partition::new(partition),
        round: crate::protocol::collect::CollectRound::default(),
        body,
    };
    let responses =
        world.inject(node(2), node(1), message).into_iter().filter_map(|message| match message {
            ShardMessage::ExchangeResponse { response, .. } => Some(response),
            _ => None,
        });
    responses.last().expect("every request gets a response")
}

#[test]
fn responses_have_expected_sizes() {
    let root = ExchangeRequest::Root(TreeSum::default());
    assert!(matches!(response_to(0, root), ExchangeResponse::Branches(sums) if sums.len() == 64));
    let leaves = ExchangeRequest::Leaves(BranchSet(0b101));
    assert!(matches!(response_to(0, leaves), ExchangeResponse::Leaves(sums) if sums.len() == 128));
    let states = ExchangeRequest::States(vec![object("key 1").token(), object("unknown").token()]);
    let ExchangeResponse::States { token_count, states } = response_to(0, states) else {
        panic!("expected states")
    };
    assert_eq!((token_count, states.len()), (2, 1));
}

#[test]
fn unknown_partition_is_not_ready() {
    let root = ExchangeRequest::Root(TreeSum::default());
    assert_eq!(response_to(1, root.clone()), ExchangeResponse::NotReady);
    assert_eq!(response_to(u32::MAX, root), ExchangeResponse::NotReady);
}

#[test]
fn request_at_limit_is_served() {
    let leaves = (0..LEAVES as u16).filter_map(LeafIndex::new);
    let items = ExchangeRequest::Items(leaves.take(MAX_LEAVES_PER_REQUEST).collect());
    assert!(matches!(response_to(0, items), ExchangeResponse::Items(_)));
    let states = ExchangeRequest::States(vec![Token::new(1); MAX_STATES_PER_REQUEST]);
    assert!(matches!(response_to(0, states), ExchangeResponse::States { .. }));
}

#[test]
fn request_over_limit_is_refused() {
    let leaves = (0..LEAVES as u16).filter_map(LeafIndex::new);
    let too_many = leaves.take(MAX_LEAVES_PER_REQUEST + 1).collect();
    assert_eq!(response_to(0, ExchangeRequest::Items(too_many)), ExchangeResponse::NotReady);
    let too_many = vec![Token::new(1); MAX_STATES_PER_REQUEST + 1];
    assert_eq!(response_to(0, ExchangeRequest::States(too_many)), ExchangeResponse::NotReady);
}
