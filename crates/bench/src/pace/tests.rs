use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn open_loop(rate: u32) -> (Instant, Pacer) {
    let start = Instant::now();
    let window = Window { start: start + SECOND, end: start + 3 * SECOND };
    let rate = NonZeroU32::new(rate).expect("not zero");
    (start, Pacer::Open(window, Arrivals::new(start, rate)))
}

#[test]
fn open_loop_arrivals_are_evenly_spaced() {
    for rate in [1, 3, 7, 1000, 999_983] {
        let (start, pacer) = open_loop(rate);
        let due: Vec<Instant> = std::iter::from_fn(|| pacer.next(start)).collect();
        assert_eq!(due.len(), 3 * rate as usize, "{rate}");
        let in_window = due.iter().filter(|due| pacer.window().contains(**due)).count();
        assert_eq!(pacer.expected_requests(), Some(in_window as u64), "{rate}");
        assert_eq!(in_window, 2 * rate as usize, "{rate}");
        let step = SECOND / rate;
        for pair in due.windows(2) {
            assert!((pair[1] - pair[0]).abs_diff(step) <= Duration::from_nanos(1), "{rate}");
        }
    }
}

#[test]
fn next_due_returns_only_due_requests() {
    let (start, pacer) = open_loop(10);
    let now = start + Duration::from_millis(350);
    let due_times: Vec<Instant> = std::iter::from_fn(|| pacer.next_due(now)).collect();
    let offsets_ms: Vec<u128> = due_times.iter().map(|due| (*due - start).as_millis()).collect();
    assert_eq!(offsets_ms, [0, 100, 200, 300]);
    assert_eq!(pacer.next(now), Some(start + Duration::from_millis(400)));
}

#[test]
fn no_requests_after_window_closes() {
    let (_, pacer) = open_loop(10);
    let end = pacer.window().end;
    assert_eq!(pacer.next(end), None);
    let closed = Pacer::Closed(pacer.window());
    assert_eq!(closed.next(end), None);
    let before = end.checked_sub(Duration::from_nanos(1)).expect("later than its start");
    assert_eq!(closed.next(before), Some(before));
}

#[test]
fn once_yields_one_request_per_key() {
    let (now, pacer) = open_loop(10);
    let once = Pacer::Once { window: pacer.window(), remaining: AtomicU64::new(3) };
    assert_eq!((once.next(now), once.next_due(now)), (Some(now), Some(now)));
    assert_eq!((once.next(now), once.next(now)), (Some(now), None));
}
