//! Tests the cost of hint delivery on a node that holds many hints.

use super::rig::Rig;
use crate::shard::handoff::{MAX_COUNTED_PER_STEP, MAX_HINTS_PER_STEP};

const N3_HINTS: usize = 1500;

fn run(rig: &mut Rig, line: &str) -> Vec<String> {
    let words: Vec<&str> = line.split_whitespace().collect();
    rig.command(&words);
    rig.take_trace()
}

fn settle(rig: &mut Rig) {
    for _ in 0..4 {
        run(rig, "deliver");
        run(rig, "sync");
    }
}

/// Sets up n5 with many hints for n3, interleaved with `n2_hints` for n2.
fn two_owners_down(n2_hints: usize) -> Rig {
    let mut rig = Rig::default();
    for line in ["nodes 5", "patrol n5", "down n3"] {
        run(&mut rig, line);
    }
    for number in 0..N3_HINTS {
        run(&mut rig, &format!("put n1 carts/{number} x"));
        settle(&mut rig);
    }
    run(&mut rig, "down n2");
    for number in 0..n2_hints {
        run(&mut rig, &format!("put n1 carts/other-{number} x"));
        settle(&mut rig);
    }
    assert_eq!(run(&mut rig, "status n5"), [expected_status(n2_hints)]);
    rig
}

fn expected_status(n2_hints: usize) -> String {
    format!("n5 holds hints: [{n2_hints} for n2, {N3_HINTS} for n3]")
}

#[test]
fn hint_scan_runs_in_bounded_steps() {
    let mut rig = two_owners_down(40);
    let before = rig.total_hints_read("n5");
    run(&mut rig, "up n2");
    for _ in 0..20 {
        settle(&mut rig);
        run(&mut rig, "wait 10");
    }
    run(&mut rig, "wait 1000");
    let expected = format!("n5 holds hints: [{N3_HINTS} for n3]");
    assert_eq!(run(&mut rig, "status n5"), [expected]);
    assert!(rig.max_hints_read("n5") <= MAX_HINTS_PER_STEP, "{} read", rig.max_hints_read("n5"));
    let read = rig.total_hints_read("n5") - before;
    assert!(read <= 3 * N3_HINTS, "{read} read to deliver 40");
}

#[test]
fn sparse_hints_are_delivered_promptly() {
    let mut rig = two_owners_down(3);
    run(&mut rig, "up n2");
    // Wait for the next tick, then for the work that didn't fit into one step.
    run(&mut rig, "wait 1000");
    for _ in 0..20 {
        settle(&mut rig);
        run(&mut rig, "wait 10");
    }
    let expected = format!("n5 holds hints: [{N3_HINTS} for n3]");
    assert_eq!(run(&mut rig, "status n5"), [expected]);
}

#[test]
fn restart_counts_hints_in_bounded_steps_then_delivers() {
    let mut rig = two_owners_down(40);
    run(&mut rig, "restart n5");
    run(&mut rig, "started n5");
    run(&mut rig, "wait 1100");
    assert_eq!(run(&mut rig, "status n5"), [expected_status(40)]);
    let max_read = rig.max_hints_read("n5");
    assert!(max_read <= MAX_COUNTED_PER_STEP + MAX_HINTS_PER_STEP, "{max_read} read");
    run(&mut rig, "up n3");
    for _ in 0..60 {
        settle(&mut rig);
        run(&mut rig, "wait 10");
    }
    run(&mut rig, "wait 1000");
    assert_eq!(run(&mut rig, "status n5"), ["n5 holds hints: [40 for n2]"]);
}
