use super::*;

fn new_input(freezes: &FreezeDetector) -> Input {
    let input = Input::since_start(freezes);
    input.age().check_queue(|| true);
    input.for_connection()
}

#[test]
fn longest_freeze_since_arrival_applies() {
    let freezes = FreezeDetector::default();
    let arrivals = [1, 9, 2, 3, 3].map(|seconds| {
        let arrival = new_input(&freezes);
        freezes.record(Duration::from_secs(seconds));
        arrival
    });
    let min_timeout = |arrival: Input| {
        (0..20).find(|&seconds| arrival.check(Duration::from_secs(seconds)).is_ok())
    };
    assert_eq!(arrivals.map(min_timeout), [9, 9, 3, 3, 3].map(Some));
    assert_eq!(min_timeout(new_input(&freezes)), Some(0));
}
