//! The lines of the manual's "Guarantees" that no checker states by itself.

use std::time::Duration;

use stator_core::object::context::SealedContext;
use stator_core::object::{Metadata, ObjectKey, Value};
use stator_core::time::WallTime;
use stator_db::{Expiry, Mutation, Preconditions};

use super::{Drill, add, key, run_drill};
use crate::network::Direction;

fn put(
    drill: &mut Drill,
    node: usize,
    key: &ObjectKey,
    text: &'static str,
    context: Option<&SealedContext>,
) {
    let key = key.clone();
    let mutation =
        Mutation::Put(Value { bytes: text.into(), metadata: Metadata::default() }, Expiry::Never);
    let preconditions = Preconditions { context: context.cloned(), ..Preconditions::default() };
    let result = drill.call(node, async |db| db.write(key, mutation, preconditions).await);
    result.expect("the put succeeds");
}

/// The number of values that a reader gets, and their context.
fn read(drill: &mut Drill, node: usize, key: &ObjectKey) -> (u32, Option<SealedContext>) {
    let key = key.clone();
    let reply = drill.call(node, async move |db| db.get(&key).await).expect("the get succeeds");
    (reply.state.count_visible(WallTime::default()).values, reply.context)
}

#[test]
fn sloppy_reads_see_the_last_write_in_a_healthy_cluster() {
    run_drill(5, 1, |drill| {
        let list = key("default", "list");
        let nodes = drill.nodes_for(&list);
        let late_primary = nodes[2];
        // The third copy is still on its way when the put is acknowledged.
        let until = drill.world.now.after(Duration::from_millis(300));
        drill.world.cut(Direction { from: nodes[0], to: late_primary }, until);
        put(drill, nodes[0], &list, "new", None);
        assert!(drill.stores(nodes[1], &list) && !drill.stores(late_primary, &list));
        for reader in [late_primary, nodes[3]] {
            assert_eq!(drill.get(reader, &list).as_deref(), Ok("new"));
        }
    });
}

#[test]
fn each_side_with_two_nodes_takes_writes() {
    // The side of two has two primaries, one, or none.
    for first in 1..=3 {
        run_drill(5, 1, |drill| {
            let [counter, list] = ["counter", "list"].map(|name| key("default", name));
            let lamp = key("redis.0", "lamp");
            let nodes = drill.nodes_for(&counter);
            drill.split(&nodes[first..first + 2], 60);
            drill.wait(30);
            for (node, text) in [(nodes[0], "earlier"), (nodes[first], "later")] {
                drill.update(node, &counter, add(1), Expiry::Never);
                put(drill, node, &list, text, None);
                put(drill, node, &lamp, text, None);
                drill.wait(2);
            }
            drill.wait(90);
            assert_eq!(drill.get(0, &counter).as_deref(), Ok("2"));
            assert_eq!(read(drill, 0, &list).0, 2);
            assert_eq!(drill.get(0, &lamp).as_deref(), Ok("later"));
        });
    }
}

#[test]
fn repeated_put_is_one_value_until_another_write_comes_between() {
    run_drill(3, 1, |drill| {
        let list = key("default", "list");
        put(drill, 0, &list, "old", None);
        let (_, first_read) = read(drill, 0, &list);
        for node in 0..2 {
            put(drill, node, &list, "mine", first_read.as_ref());
        }
        let (values, second_read) = read(drill, 2, &list);
        assert_eq!(values, 1);
        put(drill, 2, &list, "theirs", second_read.as_ref());
        put(drill, 0, &list, "mine", first_read.as_ref());
        assert_eq!(read(drill, 1, &list).0, 2);
    });
}
