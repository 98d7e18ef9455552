//! Tests on complete shards that background work stays within its budget (rule 20).

use super::world::{World, node, object, state_with_write};
use super::*;
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::Input;
use crate::protocol::request::{ClientRequest, ClientRequestId, Operation};
use crate::quorum::QuorumSettings;
use crate::time::{BytesPerSecond, Deadline};

const OBJECTS: usize = 200;
const VALUE_BYTES: usize = 10 << 10;

/// Measures how long it takes to copy all objects to an empty replica.
fn time_to_copy(ceiling: u64) -> Duration {
    let ceiling = BytesPerSecond::new(ceiling).expect("not 0");
    let mut world = World::with_ceiling(2, 7, ceiling);
    for number in 0..OBJECTS {
        let state = EncodedState::from_state(&state_with_write(
            number as u64 + 1,
            vec![7; VALUE_BYTES].into(),
        ));
        world.store(node(1), &object(&format!("key {number}")), &state);
    }
    world.start();
    let started_at = world.now;
    let transferred =
        |world: &World| world.exchanges().iter().any(|(_, transferred)| *transferred > Some(0));
    assert!(world.run_until(LONG_TIMEOUT, transferred), "the exchange was starved");
    assert_eq!(world.objects(node(1)), world.objects(node(2)));
    assert_eq!(world.objects(node(2)).len(), OBJECTS);
    world.now.since(started_at)
}

#[test]
fn low_ceiling_slows_but_completes_transfer() {
    let bytes = (OBJECTS * VALUE_BYTES) as u64;
    let ceiling = 64 << 10;
    let min_time = Duration::from_secs(bytes / ceiling);
    let elapsed = time_to_copy(ceiling);
    // Allow for a burst of a quarter second's budget.
    assert!(elapsed + Duration::from_secs(1) >= min_time, "{elapsed:?}, less than {min_time:?}");
    // Both sides read, and one of them first scrubs everything that it has.
    assert!(elapsed < min_time * 5, "{elapsed:?}, and {min_time:?} would do");
    assert!(time_to_copy(64 << 20) < min_time / 4);
}

/// Sends `gets` gets, one every 20 ms, each with this latency.
fn run_gets(world: &mut World, gets: u64, latency: Duration) {
    for number in 0..gets {
        let started_at = world.now;
        let request = ClientRequest {
            id: ClientRequestId(number),
            operation: Operation::Get {
                key: object("key"),
                quorum: QuorumSettings::default(),
                with_context: true,
                members: None,
            },
            deadline: Deadline::after(started_at, Duration::from_secs(5)),
        };
        world.step(node(1), Input::Client(request));
        world.now = started_at.after(latency);
        world.run_to(started_at.after(Duration::from_millis(20)).max(world.now));
    }
}

#[test]
fn allowance_follows_get_latency() {
    let mut world = World::new(3, 8);
    world.start();
    let baseline = Duration::from_millis(2);
    run_gets(&mut world, 50 * 60, baseline);
    let allowance = |world: &World| world.status(node(1)).budget;
    let ceiling = BytesPerSecond::DEFAULT_CEILING.get();
    assert_eq!(allowance(&world), ceiling);
    run_gets(&mut world, 30 * 3, Duration::from_millis(30));
    let reduced = allowance(&world);
    assert!(reduced <= ceiling / 2, "{reduced}");
    assert_eq!(world.status(node(2)).budget, ceiling, "this node has no clients");
    run_gets(&mut world, 30 * 30, Duration::from_millis(30));
    let lowest = allowance(&world);
    assert!(lowest >= BytesPerSecond::FLOOR.get());
    run_gets(&mut world, 50 * 60, baseline);
    assert_eq!(allowance(&world), ceiling);
    let changes = world.observations.iter().filter_map(|(id, observation)| match observation {
        Observation::BudgetCut { .. } if *id == node(1) => Some("cut"),
        Observation::BudgetRestored if *id == node(1) => Some("restored"),
        _ => None,
    });
    assert_eq!(changes.collect::<Vec<_>>()[..2], ["cut", "restored"]);
}

/// A state may be deleted and collected while it waits for budget. Sending the stale copy would resurrect the
/// object.
#[test]
fn deferred_state_is_reread_before_sending() {
    let mut world =
        World::with_ceiling(2, 7, BytesPerSecond::new(VALUE_BYTES as u64).expect("not 0"));
    let names: Vec<String> = (0..20).map(|number| format!("key {number}")).collect();
    for owner in [node(1), node(2)] {
        // Each side is missing some objects, so either initiator has to push.
        for name in &names {
            let state = EncodedState::from_state(&state_with_write(1, vec![7; VALUE_BYTES].into()));
            world.store(owner, &object(&format!("{name} of {owner}")), &state);
        }
    }
    world.start();
    let is_push = |(_, _, message): &(_, _, _)| matches!(message, ShardMessage::Replicate { .. });
    assert!(world.run_until(LONG_TIMEOUT, |world| world.sent.iter().any(is_push)));
    let (pusher, ..) = *world.sent.iter().find(|sent| is_push(sent)).expect("a push");

    let newer = EncodedState::from_state(&state_with_write(2, Bytes::from_static(b"newer")));
    for name in &names {
        world.replicate(pusher, &format!("{name} of {pusher}"), &newer, CollectRound::default());
    }
    world.sent.clear();
    world.run_for(seconds(60));
    let siblings = world.sent.iter().filter_map(|(from, _, message)| match message {
        ShardMessage::Replicate { state, .. } if *from == pusher => {
            Some(state.decode().expect("a state").siblings().len())
        }
        _ => None,
    });
    assert_eq!(siblings.collect::<Vec<_>>(), [2; 19]);
}
