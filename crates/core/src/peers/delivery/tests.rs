use super::*;
use crate::encoded::EncodedState;
use crate::object::ObjectState;

const PEER: NodeId = NodeId::new(2);

/// Starts `states` deliveries of `bytes` each.
fn with_in_flight(states: u64, bytes: usize) -> Deliveries {
    let mut deliveries = Deliveries::default();
    let key = ObjectKey::from_names("carts", "alice").expect("short names");
    let digest = EncodedState::from_state(&ObjectState::default()).digest();
    for number in 1..=states {
        let (key, reason, deadline) = (key.clone(), DeliveryReason::ReadRepair, Instant::default());
        let delivery =
            Delivery { to: PEER, key, digest, bytes, reason, sent_at: deadline, deadline };
        deliveries.start(RequestId::new(0, number), delivery);
    }
    deliveries
}

#[test]
fn deliveries_per_peer_are_bounded_by_count_and_bytes() {
    for mut full in
        [with_in_flight(MAX_STATES_IN_FLIGHT as u64, 1), with_in_flight(1, MAX_BYTES_IN_FLIGHT)]
    {
        assert!(!full.has_capacity(PEER, 1));
        assert!(full.has_capacity(NodeId::new(3), 1));
        let before = full.len();
        assert!(full.end(RequestId::new(0, 1), PEER).is_some());
        assert!(full.has_capacity(PEER, 1), "one has arrived");
        assert_eq!(full.len(), before - 1);
    }
    assert!(with_in_flight(MAX_STATES_IN_FLIGHT as u64 - 1, 1).has_capacity(PEER, 1));
    assert!(with_in_flight(1, MAX_BYTES_IN_FLIGHT - 1).has_capacity(PEER, 1));
}

#[test]
fn backlog_lasts_until_an_exchange_that_began_after_its_last_write() {
    let at = |seconds| Instant::default().after(Duration::from_secs(seconds));
    let pair = (Partition::new(0), PEER);
    let mut deliveries = Deliveries::default();
    deliveries.record_missed(pair, at(7), at(7));
    deliveries.record_missed(pair, at(4), at(9));
    for (exchange, oldest) in [(3, Some(4)), (8, Some(8)), (10, None)] {
        deliveries.take_missed();
        deliveries.record_caught_up(pair, at(exchange));
        assert_eq!(deliveries.take_missed().contains(&pair), oldest.is_some());
        assert_eq!(deliveries.unconfirmed_writes().next(), oldest.map(|oldest| (PEER, at(oldest))));
    }
}
