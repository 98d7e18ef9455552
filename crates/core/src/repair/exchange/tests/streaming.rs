//! A replica that has nothing in a range streams it, with several requests in flight.

use super::*;

/// Refills the second of two nodes. Returns its requests, and the most that were in flight.
fn refill(objects: usize, weather: Weather) -> (Vec<ExchangeAsk>, usize) {
    let mut world = World::new(2, 5);
    fill(&mut world, 2, objects);
    world.start();
    world.pass(seconds(20));
    world.sent.clear();
    world.weather = weather;
    world.restart(node(2), StoreStanding::Lost);
    let is_readable = |world: &World| {
        world.condition(node(2)).partitions.values().any(|status| status.is_readable)
    };
    assert!(world.until(LONG, is_readable));
    assert_eq!(world.objects(node(1)), world.objects(node(2)));
    let (mut asks, mut in_flight, mut most) = (Vec::new(), 0_usize, 0);
    for (from, _, message) in world.sent {
        match message {
            ShardMessage::Exchange { ask, .. } if from == node(2) => {
                asks.push(ask);
                in_flight += 1;
            }
            ShardMessage::ExchangeAnswered { .. } if from == node(1) => {
                in_flight = in_flight.saturating_sub(1);
            }
            _ => {}
        }
        most = most.max(in_flight);
    }
    (asks, most)
}

#[test]
fn an_empty_replica_is_refilled_without_comparing_objects() {
    let (asks, in_flight) = refill(5_000, Weather::default());
    let pages = asks.iter().filter(|ask| matches!(ask, ExchangeAsk::Ranges { .. })).count();
    assert!((5_000 / PAGE_OBJECTS..5_000 / 100).contains(&pages), "{pages} pages");
    assert!(
        asks.iter().all(|ask| matches!(ask, ExchangeAsk::Root(_) | ExchangeAsk::Ranges { .. }))
    );
    assert!((2..=MAX_IN_FLIGHT).contains(&in_flight), "{in_flight} in flight");
}

#[test]
fn lost_and_repeated_pages_leave_no_gap() {
    refill(3_000, Weather { lost: 10, twice: 20 });
}
