use super::*;

const A: NodeId = NodeId::new(1);
const B: NodeId = NodeId::new(2);

fn latency(seconds: f64) -> NodeLatency {
    NodeLatency { seconds, updated_at: Instant::now(), responded_at: None, in_flight: 0 }
}

fn approx_eq(node: NodeLatency, seconds: f64) -> bool {
    (node.seconds - seconds).abs() < 1e-9
}

#[test]
fn average_rises_fast_and_falls_slowly() {
    let mut node = latency(0.001);
    let now = node.updated_at;
    node.observe(0.101, CallOutcome::Completed, now);
    assert!(node.seconds > 0.05, "{}", node.seconds);
    let mut samples = 0;
    while node.seconds > 0.002 {
        node.observe(0.001, CallOutcome::Completed, now);
        samples += 1;
    }
    assert!((20..80).contains(&samples), "{samples} samples");
}

#[test]
fn cancelled_call_only_raises_average() {
    let mut node = latency(0.010);
    let now = node.updated_at;
    node.observe(0.005, CallOutcome::Cancelled, now);
    assert!(approx_eq(node, 0.010), "{}", node.seconds);
    node.observe(0.100, CallOutcome::NotSent, now);
    assert!(approx_eq(node, 0.010), "{}", node.seconds);
    node.observe(0.100, CallOutcome::Cancelled, now);
    assert!(node.seconds > 0.05, "{}", node.seconds);
}

#[test]
fn average_decays_over_time() {
    let node = latency(1.0);
    assert!(node.decayed(node.updated_at + Duration::from_secs(1)) > 0.5);
    assert!(node.decayed(node.updated_at + Duration::from_mins(2)) < 0.001);
}

#[test]
fn first_sample_sets_average() {
    let mut node = latency(0.0);
    let now = node.updated_at;
    node.observe(0.004, CallOutcome::Completed, now);
    assert!(approx_eq(node, 0.004), "{}", node.seconds);
}

#[test]
fn in_flight_calls_raise_cost() {
    let latencies = Latencies::default();
    latencies.nodes.lock().extend([(A, latency(0.002)), (B, latency(0.003))]);
    assert!(latencies.cost(A) < latencies.cost(B));
    let call = latencies.start(A);
    assert!(latencies.cost(A) > latencies.cost(B), "A has a call in flight");
    call.discard();
    assert!(latencies.cost(A) < latencies.cost(B));
}

#[test]
fn hedge_delay_tracks_recent_reads() {
    let latencies = Latencies::default();
    assert_eq!(latencies.start_read(), INITIAL_HEDGE_DELAY);
    for number in 0..WINDOW_SIZE as u64 {
        latencies.record_read(Duration::from_millis(2 + number % 100));
    }
    let delay = latencies.start_read();
    assert!((90..=101).contains(&delay.as_millis()), "{delay:?}");
    for _ in 0..WINDOW_SIZE {
        latencies.record_read(Duration::from_micros(10));
    }
    assert_eq!(
        latencies.start_read(),
        MIN_HEDGE_DELAY,
        "old samples expire and the minimum applies"
    );
}

#[test]
fn hedges_are_limited_to_one_in_ten() {
    let latencies = Latencies::default();
    let hedged = (0..1000)
        .filter(|_| {
            latencies.start_read();
            latencies.try_hedge()
        })
        .count();
    assert!((100..=112).contains(&hedged), "{hedged}");
}

#[test]
fn departed_nodes_are_dropped_when_idle() {
    let latencies = Latencies::default();
    latencies.start(A).complete();
    let call = latencies.start(B);
    latencies.retain(|_| false);
    assert_eq!(latencies.nodes.lock().keys().copied().collect::<Vec<_>>(), [B]);
    drop(call);
}
