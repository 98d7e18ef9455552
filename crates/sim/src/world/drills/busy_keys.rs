//! A key that several nodes update at once stays writable (rule 24).

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use stator_core::object::ObjectKey;
use stator_core::types::{Document, Update};
use stator_db::{Db, Error, Expiry, Node, Put, json};

use super::{Drill, SimulatedNode, add, in_field, key, run_drill};

const INTERVAL: Duration = Duration::from_millis(50);

/// Lets a node repeat an update for a while. Returns the number of its updates, once they have all succeeded.
fn keep_updating(
    drill: &mut Drill,
    node: usize,
    key: &ObjectKey,
    update: Update,
    duration: Duration,
) -> Rc<Cell<Option<u32>>> {
    let key = key.clone();
    let updates = async move |node: SimulatedNode| {
        let end = node.instant().after(duration);
        let mut count = 0;
        while node.instant() < end {
            node.db().update(&key, &update, Expiry::Never).await?;
            count += 1;
            node.sleep(INTERVAL).await;
        }
        Ok::<_, Error>(count)
    };
    let count = Rc::new(Cell::new(None));
    let slot = Rc::clone(&count);
    drill.world.spawn(node, updates, move |_, result| slot.set(result.and_then(Result::ok)));
    count
}

#[test]
fn frozen_node_fails_no_update_at_the_others() {
    const FREEZE: Duration = Duration::from_secs(20);
    for (update, prefix, suffix) in [(add(1), "", ""), (in_field(add(1)), r#"{"field":"#, "}")] {
        run_drill(3, 1, |drill| {
            let key = key("redis.0", "hits");
            drill.update(0, &key, update.clone(), Expiry::Never);
            let nodes = drill.nodes_for(&key);
            drill.world.pause_for(nodes[0], FREEZE);
            let counts = [1, 2]
                .map(|index| keep_updating(drill, nodes[index], &key, update.clone(), FREEZE));
            drill.wait(60);
            let counts = counts.map(|count| count.get().expect("no update has failed"));
            assert!(counts.iter().all(|&count| count > 100), "{counts:?}");
            let total = 1 + counts[0] + counts[1];
            assert_eq!(drill.get(nodes[0], &key), Ok(format!("{prefix}{total}{suffix}")));
        });
    }
}

/// The clients read before each put, so a refusal could repeat for ever.
#[test]
fn put_with_context_replaces_a_busy_map() {
    let register = || Document::Register("text".into());
    for members in [200, 2_000] {
        run_drill(3, 1, |drill| {
            let key = key("default", "map");
            let fields = (0..members).map(|number| (format!("old {number}").into(), register()));
            drill.update(0, &key, Update::Set(Document::Map(fields.collect())), Expiry::Never);
            let rival = keep_updating(drill, 1, &key, in_field(add(1)), Duration::from_secs(5));
            let value = json::to_value(&Document::Map([("new".into(), register())].into()), None);
            let name = key.clone();
            let replace = async move |db: Db<'_>| {
                let context = db.get(&name).await?.context;
                db.node().sleep(4 * INTERVAL).await;
                db.put(Put::new(name, context, value, Expiry::Never)).await.map(drop)
            };
            assert_eq!(drill.call(0, replace), Ok(()));
            drill.wait(10);
            assert!(rival.get().is_some(), "an update has failed");
            let map = drill.get(2, &key).expect("it is readable");
            assert!(map.contains("new") && !map.contains("old"), "{map}");
        });
    }
}
