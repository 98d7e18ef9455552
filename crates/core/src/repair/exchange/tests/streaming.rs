//! Tests that a replica streams its empty ranges, with several requests in flight.

use super::*;

/// Refills the second of two nodes. Returns its requests, and the maximum number in flight.
fn refill(objects: usize, faults: NetworkFaults) -> (Vec<ExchangeRequest>, usize) {
    let mut world = World::new(2, 5);
    fill(&mut world, 2, objects);
    world.start();
    world.run_for(seconds(20));
    world.sent.clear();
    world.faults = faults;
    world.restart(node(2), StoreCondition::Lost);
    let is_readable =
        |world: &World| world.status(node(2)).partitions.values().any(|status| status.is_readable);
    assert!(world.run_until(LONG_TIMEOUT, is_readable));
    assert_eq!(world.objects(node(1)), world.objects(node(2)));
    let (mut requests, mut in_flight, mut max_in_flight) = (Vec::new(), 0_usize, 0);
    for (from, _, message) in world.sent {
        match message {
            ShardMessage::Exchange { body, .. } if from == node(2) => {
                requests.push(body);
                in_flight += 1;
            }
            ShardMessage::ExchangeResponse { .. } if from == node(1) => {
                in_flight = in_flight.saturating_sub(1);
            }
            _ => {}
        }
        max_in_flight = max_in_flight.max(in_flight);
    }
    (requests, max_in_flight)
}

#[test]
fn empty_replica_refills_without_comparing_objects() {
    let (requests, in_flight) = refill(5_000, NetworkFaults::default());
    let pages =
        requests.iter().filter(|request| matches!(request, ExchangeRequest::Ranges { .. })).count();
    assert!((5_000 / MAX_STREAM_OBJECTS..5_000 / 100).contains(&pages), "{pages} pages");
    assert!(requests.iter().all(|request| matches!(
        request,
        ExchangeRequest::Root(_) | ExchangeRequest::Ranges { .. }
    )));
    assert!((2..=MAX_IN_FLIGHT).contains(&in_flight), "{in_flight} in flight");
}

#[test]
fn lost_and_repeated_pages_leave_no_gap() {
    refill(3_000, NetworkFaults { loss_percent: 10, duplicate_percent: 20 });
}
