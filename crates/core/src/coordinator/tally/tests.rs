use proptest::prelude::*;

use super::*;

#[derive(Clone, Copy, Debug)]
enum Event {
    Expect(u8),
    Received(u8),
    Durable(u8),
    Failed(u8),
}

fn event() -> impl Strategy<Value = Event> {
    (0_u8..4, 0_u8..5).prop_map(|(kind, node)| match kind {
        0 => Event::Expect(node),
        1 => Event::Received(node),
        2 => Event::Durable(node),
        _ => Event::Failed(node),
    })
}

fn node(number: u8) -> NodeId {
    NodeId::new(u64::from(number))
}

fn apply(tally: &mut Tally, event: Event) {
    match event {
        Event::Expect(n) => {
            let role = if n < 3 { Role::Primary } else { Role::Fallback };
            tally.expect(node(n), role);
        }
        Event::Received(n) => tally.mark_received(node(n)),
        Event::Durable(n) => tally.mark_durable(node(n)),
        Event::Failed(n) => tally.mark_failed(node(n)),
    }
}

proptest! {
    /// Rule 8: W acknowledgements from different nodes, of which `dw` are durable and `pw` from primaries.
    #[test]
    fn met_iff_all_thresholds_hold(
        events in prop::collection::vec(event(), 0..30),
        total in 1_u8..4, primaries in 0_u8..4, durable in 0_u8..4,
    ) {
        let thresholds = Thresholds { total, primaries, durable };
        let mut tally = Tally::new(thresholds);
        for event in events {
            let before = tally.verdict();
            apply(&mut tally, event);
            let counts = tally.replica_counts(3, 3);
            let is_met = counts.total() >= total
                && counts.primaries >= primaries
                && counts.durable >= durable;
            prop_assert_eq!(tally.verdict() == Verdict::Met, is_met);
            // `Met` is final, since responses are never retracted.
            if before == Verdict::Met {
                prop_assert_eq!(tally.verdict(), Verdict::Met);
            }
        }
    }

    /// The verdict is `Impossible` only if no further response from a contacted node could meet the quorum.
    #[test]
    fn impossible_iff_best_case_fails(
        events in prop::collection::vec(event(), 0..30), total in 1_u8..4, durable in 0_u8..4,
    ) {
        let thresholds = Thresholds { total, primaries: 0, durable: durable.min(total) };
        let mut tally = Tally::new(thresholds);
        for event in events {
            apply(&mut tally, event);
        }
        let mut best_case = tally.clone();
        let live_nodes: Vec<NodeId> = (0..5)
            .map(node)
            .filter(|n| tally.slot(*n).is_some_and(|entry| entry.state >= AckState::Waiting))
            .collect();
        for n in live_nodes {
            best_case.mark_durable(n);
        }
        let possible = best_case.verdict() == Verdict::Met;
        prop_assert_eq!(tally.verdict() == Verdict::Impossible, !possible);
    }
}

#[test]
fn duplicate_acks_count_once() {
    let mut tally = Tally::new(Thresholds { total: 2, primaries: 0, durable: 2 });
    tally.expect(node(0), Role::Primary);
    tally.expect(node(1), Role::Primary);
    for _ in 0..3 {
        tally.mark_durable(node(0));
    }
    assert_eq!(tally.verdict(), Verdict::Pending);
    tally.mark_durable(node(1));
    assert_eq!(tally.verdict(), Verdict::Met);
}

#[test]
fn unexpected_ack_is_ignored() {
    let mut tally = Tally::new(Thresholds { total: 1, primaries: 0, durable: 0 });
    tally.expect(node(0), Role::Primary);
    tally.mark_durable(node(9));
    assert_eq!(tally.verdict(), Verdict::Pending);
}

/// A hint is deleted after delivery, so the acknowledgements of an owner and its fallback represent one copy.
/// Counting both can lose a write (simulator seed 243).
#[test]
fn primary_and_its_fallback_count_once() {
    let mut tally = Tally::new(Thresholds { total: 2, primaries: 0, durable: 2 });
    tally.expect(node(0), Role::Primary);
    tally.expect(node(1), Role::Primary);
    tally.expect_fallback(node(2), node(0));
    tally.mark_durable(node(2));
    tally.mark_durable(node(0));
    assert_eq!(tally.verdict(), Verdict::Pending);
    assert_eq!(
        (tally.replica_counts(3, 3).primaries, tally.replica_counts(3, 3).fallbacks),
        (1, 0)
    );
    tally.mark_durable(node(1));
    assert_eq!(tally.verdict(), Verdict::Met);
}

/// A failed primary doesn't make the quorum impossible while its fallback may still respond.
#[test]
fn fallback_keeps_quorum_pending_after_primary_fails() {
    let mut tally = Tally::new(Thresholds { total: 1, primaries: 0, durable: 1 });
    tally.expect(node(0), Role::Primary);
    tally.expect_fallback(node(2), node(0));
    tally.mark_failed(node(0));
    assert_eq!(tally.verdict(), Verdict::Pending);
    tally.mark_durable(node(2));
    assert_eq!(tally.verdict(), Verdict::Met);
    assert_eq!(
        (tally.replica_counts(3, 3).primaries, tally.replica_counts(3, 3).fallbacks),
        (0, 1)
    );
}
