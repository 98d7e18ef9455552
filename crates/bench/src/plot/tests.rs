use std::time::Duration;

use super::*;
use crate::mix::OperationKind;

fn render(tally: &Tally) -> String {
    svg(&Figure { title: "put < get & more", tally, slot_seconds: 1.0, seconds: 2.5 })
}

/// The points of all curves.
fn curves(text: &str) -> Vec<Vec<(f64, f64)>> {
    let number = |text: &str| text.parse().expect("a number");
    let point = |pair: &str| pair.split_once(',').map(|(x, y)| (number(x), number(y)));
    let points = |text: &str| text.split(' ').map(|pair| point(pair).expect("a point")).collect();
    text.split("points=\"")
        .skip(1)
        .map(|rest| rest.split_once('"').expect("an end").0)
        .map(|list| if list.is_empty() { Vec::new() } else { points(list) })
        .collect()
}

#[test]
fn stall_shows_as_throughput_dip_and_latency_spike() {
    let mut tally = Tally::default();
    for (slot, count, millis) in [(0, 1000, 1), (1, 10, 900), (2, 500, 1)] {
        for _ in 0..count {
            let latency = Duration::from_millis(millis);
            tally.record(OperationKind::Put, latency, Ok(()));
            tally.record_in_slot(slot, latency, true);
        }
    }
    tally.record_in_slot(1, Duration::ZERO, false);
    let text = render(&tally);
    assert!(text.contains("put &lt; get &amp; more"));
    let curves = curves(&text);
    let [successes, errors, p50, ..] = &curves[..] else { panic!("{text}") };
    // Higher points have a smaller y. The last slot is half as long as the first, with the same rate.
    assert!((successes[0].1 - successes[2].1).abs() < 1e-9, "{successes:?}");
    assert!(successes[1].1 > successes[0].1 + 100.0, "{successes:?}");
    assert!(errors[1].1 < errors[0].1, "{errors:?}");
    assert!(p50[1].1 < p50[0].1 - 50.0 && p50[1].1 < p50[2].1 - 50.0, "{p50:?}");
    let inside = |point: &(f64, f64)| point.0 >= MARGIN_LEFT && point.0 <= WIDTH - MARGIN_RIGHT;
    assert!(curves.iter().flatten().all(inside));
}

#[test]
fn percentile_curve_rises_until_samples_run_out() {
    let mut tally = Tally::default();
    for millis in 1..=100 {
        tally.record(OperationKind::Get, Duration::from_millis(millis), Ok(()));
    }
    let curves = curves(&render(&tally));
    let last = curves.last().expect("a curve");
    assert!(last.windows(2).all(|pair| pair[1].1 <= pair[0].1 && pair[1].0 > pair[0].0));
    // 100 samples reach p99, which is two of the axis's five nines.
    let end = last.last().expect("a point").0;
    assert!((end - x_position(0.4)).abs() < 0.1, "{end}");
}

#[test]
fn empty_tally_draws_empty_axes() {
    let text = render(&Tally::default());
    assert!(text.ends_with("</svg>\n") && !text.contains("NaN") && !text.contains("inf"));
}
