//! Background work keeps to its budget in whole shards (rule 20).

use super::world::{World, node, object, written};
use super::*;
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::Input;
use crate::protocol::request::{ClientRequest, ClientRequestId, Operation};
use crate::quorum::QuorumOptions;
use crate::time::{BytesPerSecond, Deadline};

const OBJECTS: usize = 200;
const VALUE: usize = 10 << 10;

/// One side has everything. Returns how long it takes until the other side has it too.
fn time_to_copy(ceiling: u64) -> Duration {
    let ceiling = BytesPerSecond::new(ceiling).expect("not 0");
    let mut world = World::with_ceiling(2, 7, ceiling);
    for number in 0..OBJECTS {
        let state = EncodedState::of(&written(number as u64 + 1, vec![7; VALUE].into()));
        world.store(node(1), &object(&format!("key {number}")), &state);
    }
    world.start();
    let began = world.now;
    let transferred =
        |world: &World| world.exchanges().iter().any(|(_, transferred)| *transferred > Some(0));
    assert!(world.until(LONG, transferred), "it was starved");
    assert_eq!(world.objects(node(1)), world.objects(node(2)));
    assert_eq!(world.objects(node(2)).len(), OBJECTS);
    world.now.since(began)
}

#[test]
fn much_data_under_a_small_ceiling_takes_its_time_and_arrives() {
    let bytes = (OBJECTS * VALUE) as u64;
    let ceiling = 64 << 10;
    let least = Duration::from_secs(bytes / ceiling);
    let took = time_to_copy(ceiling);
    // The budget may have saved up a quarter of a second.
    assert!(took + Duration::from_secs(1) >= least, "{took:?}, less than {least:?}");
    // Both sides read, and one of them first scrubs everything that it has.
    assert!(took < least * 5, "{took:?}, and {least:?} would do");
    assert!(time_to_copy(64 << 20) < least / 4);
}

/// Sends this many gets, one every 20 ms, whose answers take this long.
fn ask(world: &mut World, gets: u64, takes: Duration) {
    for number in 0..gets {
        let began = world.now;
        let request = ClientRequest {
            id: ClientRequestId(number),
            operation: Operation::Get {
                key: object("key"),
                quorum: QuorumOptions::default(),
                with_context: true,
            },
            deadline: Deadline::after(began, Duration::from_secs(5)),
        };
        world.step(node(1), Input::Client(request));
        world.now = began.after(takes);
        world.run_to(began.after(Duration::from_millis(20)).max(world.now));
    }
}

#[test]
fn slow_answers_to_gets_shrink_the_allowance_and_fast_ones_restore_it() {
    let mut world = World::new(3, 8);
    world.start();
    let usual = Duration::from_millis(2);
    ask(&mut world, 50 * 60, usual);
    let allowance = |world: &World| world.condition(node(1)).budget;
    let ceiling = BytesPerSecond::DEFAULT_CEILING.get();
    assert_eq!(allowance(&world), ceiling);
    ask(&mut world, 30 * 3, Duration::from_millis(30));
    let cut = allowance(&world);
    assert!(cut <= ceiling / 2, "{cut}");
    assert_eq!(world.condition(node(2)).budget, ceiling, "nobody asks this node");
    ask(&mut world, 30 * 30, Duration::from_millis(30));
    let lowest = allowance(&world);
    assert!(lowest >= BytesPerSecond::FLOOR.get());
    ask(&mut world, 50 * 60, usual);
    assert_eq!(allowance(&world), ceiling);
    let told = world.observed.iter().filter_map(|(at, observation)| match observation {
        Observation::BudgetCut { .. } if *at == node(1) => Some("cut"),
        Observation::BudgetRestored if *at == node(1) => Some("restored"),
        _ => None,
    });
    assert_eq!(told.collect::<Vec<_>>()[..2], ["cut", "restored"]);
}

/// A state that waits for the budget may be deleted and collected meanwhile. Sent as it was, it would bring the object back.
#[test]
fn a_state_that_waited_for_the_budget_is_read_when_it_is_sent() {
    let mut world = World::with_ceiling(2, 7, BytesPerSecond::new(VALUE as u64).expect("not 0"));
    let names: Vec<String> = (0..20).map(|number| format!("key {number}")).collect();
    for at in [node(1), node(2)] {
        // Each side lacks something, so whichever begins has to push.
        for name in &names {
            let state = EncodedState::of(&written(1, vec![7; VALUE].into()));
            world.store(at, &object(&format!("{name} of {at}")), &state);
        }
    }
    world.start();
    let is_push = |(_, _, message): &(_, _, _)| matches!(message, ShardMessage::Replicate { .. });
    assert!(world.until(LONG, |world| world.sent.iter().any(is_push)));
    let (pusher, ..) = *world.sent.iter().find(|sent| is_push(sent)).expect("a push");

    let newer = EncodedState::of(&written(2, Bytes::from_static(b"newer")));
    for name in &names {
        world.offer(pusher, (&format!("{name} of {pusher}"), &newer), CollectRound::default());
    }
    world.sent.clear();
    world.pass(seconds(60));
    let siblings = world.sent.iter().filter_map(|(from, _, message)| match message {
        ShardMessage::Replicate { state, .. } if *from == pusher => {
            Some(state.decode().expect("a state").siblings().len())
        }
        _ => None,
    });
    assert_eq!(siblings.collect::<Vec<_>>(), [2; 19]);
}
