use super::*;
use crate::identity::BootNumber;

const PEER: NodeId = NodeId::new(2);

fn at(millis: u64) -> Instant {
    Instant::from_micros(millis * 1_000)
}

fn time(millis: u64) -> ProcessTime {
    ProcessTime { boot: BootNumber(3), instant: at(millis) }
}

fn untimed() -> ShardMessage {
    ShardMessage::ChangesAnswered {
        request: crate::protocol::message::RequestId::new(0, 1),
        page: None,
    }
}

/// The peer's clock is 5 s ahead.
fn connected() -> Probes {
    let mut probes = Probes::default();
    probes.connected(PEER);
    probes.probe_sent(at(0), PEER);
    probes.probe_answered(at(1), PEER, time(5_001));
    probes
}

#[test]
fn a_peer_that_misses_a_probe_is_slow_until_it_answers_ten_in_a_row() {
    let mut probes = connected();
    assert!(!probes.needs_review(at(1_000), PEER));
    probes.asked(at(1_000), PEER, &untimed());
    assert!(!probes.review(at(1_050), PEER, false) && probes.review(at(1_100), PEER, false));
    probes.probe_sent(at(1_100), PEER);
    probes.review(at(1_400), PEER, false);
    assert!(probes.is_slow(PEER) && !probes.is_silent(PEER));
    probes.review(at(2_600), PEER, false);
    assert!(probes.is_silent(PEER));
    probes.answered(at(3_000), PEER, &untimed());
    probes.probe_answered(at(3_000), PEER, time(8_000));
    assert!(!probes.is_silent(PEER));
    for now in (31..41).map(|tenths| tenths * 100) {
        assert!(probes.is_slow(PEER) && probes.review(at(now), PEER, false));
        probes.probe_sent(at(now), PEER);
        probes.probe_answered(at(now + 1), PEER, time(now + 5_001));
    }
    assert!(!probes.is_slow(PEER) && !probes.needs_review(at(4_100), PEER));
}

#[test]
fn a_deadline_is_never_later_on_the_clock_of_the_peer() {
    let deadline = |now| Deadline::after(at(now), Duration::from_secs(2));
    let mut unread = Probes::default();
    unread.connected(PEER);
    assert_eq!(unread.deadline_at(PEER, deadline(0)), Some(ProcessTime::default()));
    let mut probes = connected();
    assert_eq!(probes.deadline_at(PEER, deadline(1)), Some(time(6_999)));
    // An answer that has waited for 20 s would make every deadline 20 s too early.
    probes.probe_sent(at(1), PEER);
    probes.probe_answered(at(20_001), PEER, time(5_002));
    assert_eq!(probes.deadline_at(PEER, deadline(20_001)), Some(time(26_979)));
}
