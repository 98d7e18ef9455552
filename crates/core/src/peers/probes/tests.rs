use super::*;
use crate::identity::BootNumber;
use crate::protocol::mark::Mark;
use crate::protocol::message::RequestId;
use crate::strong::PaxosResponse;

const PEER: NodeId = NodeId::new(2);

fn at(millis: u64) -> Instant {
    Instant::from_micros(millis * 1_000)
}

fn time(millis: u64) -> ProcessTime {
    ProcessTime { boot: BootNumber(3), instant: at(millis) }
}

fn untimed_message() -> ShardMessage {
    ShardMessage::ChangesResponse { request: RequestId::new(0, 1), page: None }
}

/// Connects a peer whose clock is 5 s ahead.
fn connected_probes() -> Probes {
    let mut probes = Probes::default();
    probes.on_connected(PEER);
    let number = probes.on_probe_sent(at(0), PEER);
    probes.on_probe_response(at(1), PEER, number, time(5_001));
    probes
}

#[test]
fn peer_is_slow_until_ten_probes_succeed() {
    let mut probes = connected_probes();
    assert!(!probes.needs_poll(at(1_000), PEER));
    probes.on_request(at(1_000), PEER, &untimed_message());
    assert!(!probes.poll(at(1_050), PEER, false) && probes.poll(at(1_100), PEER, false));
    let number = probes.on_probe_sent(at(1_100), PEER);
    probes.poll(at(1_400), PEER, false);
    assert!(probes.is_slow(PEER) && !probes.is_silent(PEER));
    probes.poll(at(2_600), PEER, false);
    assert!(probes.is_silent(PEER));
    probes.on_response(at(3_000), PEER, &untimed_message());
    probes.on_probe_response(at(3_000), PEER, number, time(8_000));
    assert!(!probes.is_silent(PEER));
    for now in (31..41).map(|tenths| tenths * 100) {
        assert!(probes.is_slow(PEER) && probes.poll(at(now), PEER, false));
        let number = probes.on_probe_sent(at(now), PEER);
        probes.on_probe_response(at(now + 1), PEER, number, time(now + 5_001));
    }
    assert!(!probes.is_slow(PEER) && !probes.needs_poll(at(4_100), PEER));
}

#[test]
fn converted_deadline_is_never_late() {
    let deadline = |now| Deadline::after(at(now), Duration::from_secs(2));
    let mut without_clock = Probes::default();
    without_clock.on_connected(PEER);
    assert_eq!(without_clock.deadline_at(PEER, deadline(0)), Some(ProcessTime::default()));
    let mut probes = connected_probes();
    assert_eq!(probes.deadline_at(PEER, deadline(1)), Some(time(6_999)));
    // Using a response that was delayed by 20 s would make every deadline 20 s too early.
    let number = probes.on_probe_sent(at(1), PEER);
    probes.on_probe_response(at(20_001), PEER, number, time(5_002));
    assert_eq!(probes.deadline_at(PEER, deadline(20_001)), Some(time(26_979)));
}

#[test]
fn second_response_to_a_probe_does_not_end_the_next_one() {
    let mut probes = Probes::default();
    probes.on_connected(PEER);
    let first = probes.on_probe_sent(at(0), PEER);
    assert_eq!(probes.on_probe_sent(at(500), PEER), first);
    probes.on_probe_response(at(600), PEER, first, time(300));
    probes.on_probe_sent(at(1_090), PEER);
    probes.on_probe_response(at(1_100), PEER, first, time(800));
    assert_eq!(probes.probe_time(PEER), Duration::from_millis(600));
}

#[test]
fn late_promise_is_not_timed_as_an_accept() {
    let request = RequestId::new(0, 1);
    let response = |number| {
        let response = Box::new(Ok(PaxosResponse::Accepted));
        ShardMessage::PaxosResponse { request, number, response, mark: Mark::default() }
    };
    let mut probes = connected_probes();
    let state = probes.peers.get_mut(PEER).expect("it is connected");
    state.round_trip.on_request(at(100), (request, 2));
    assert_eq!(probes.on_response(at(110), PEER, &response(1)), None);
    assert_eq!(probes.on_response(at(300), PEER, &response(2)), Some(Duration::from_millis(200)));
}
