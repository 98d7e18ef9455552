//! A renewal of a plain value makes no new version, so it never outlives a delete or a put (rule 25).

use std::future::ready;
use std::time::Duration;

use futures_util::future::BoxFuture;
use stator_core::object::ObjectKey;
use stator_core::protocol::request::{ClientResult, Operation};
use stator_core::quorum::{Level, QuorumSettings};
use stator_core::ring::StagedChange;
use stator_core::time::WallTime;
use stator_db::{Db, Error, Expiry, Mutation, Node, Preconditions};

use super::collections::write_alone;
use super::failing_node::{FailingNode, Hook};
use super::{Drill, SimulatedNode, add, key, run_drill, run_drill_on};
use crate::inspect::durable_object;
use crate::release::Release;

const BUCKETS: [&str; 2] = ["default", "redis.0"];
const FOR_EVER: Mutation = Mutation::Renew(None);

fn sign_in(drill: &mut Drill, node: usize, key: &ObjectKey, seconds: u64) {
    drill.set(node, key, "ann", Expiry::At(drill.in_seconds(seconds)));
    drill.wait(1);
}

fn expiries(drill: &Drill, node: usize, key: &ObjectKey) -> Vec<Option<WallTime>> {
    let state = durable_object(&drill.world.nodes[node].disk, key).expect("it is stored");
    let values = state.siblings().iter().filter_map(|sibling| sibling.live(WallTime::default()));
    values.map(|value| value.metadata.expires_at).collect()
}

/// Renews a key for ever at node 0. The hook runs before each operation.
fn renew_with(drill: &mut Drill, key: &ObjectKey, hook: Hook) -> Result<(), Error> {
    let key = key.clone();
    drill.call_node(0, async move |node| {
        let node = FailingNode::new(node, usize::MAX, Some(hook));
        let db = Db::new(&node, Duration::from_secs(2), 1 << 20);
        db.write(key, FOR_EVER, Preconditions::default()).await.map(drop)
    })
}

#[test]
fn renewal_keeps_one_version_and_fails_without_a_value() {
    run_drill(3, 1, |drill| {
        for bucket in BUCKETS {
            let key = key(bucket, "session");
            assert_eq!(drill.write(0, &key, FOR_EVER), Err(Error::NotFound));
            sign_in(drill, 0, &key, 5);
            let expiry = Some(drill.in_seconds(20));
            for node in 0..3 {
                drill.write(node, &key, Mutation::Renew(expiry)).expect("renewed");
            }
            drill.wait(15);
            assert_eq!(expiries(drill, 1, &key), [expiry]);
            assert_eq!(drill.get(2, &key).as_deref(), Ok("ann"));
            drill.wait(6);
            assert_eq!(drill.write(0, &key, FOR_EVER), Err(Error::NotFound));
            drill.wait_until(|world| durable_object(&world.nodes[0].disk, &key).is_none());
        }
    });
}

#[test]
fn renewals_beyond_a_split_lose_to_any_delete_or_put() {
    let one = Some(Level::One);
    let alone = QuorumSettings { r: one, w: one, ..QuorumSettings::default() };
    for bucket in BUCKETS {
        run_drill(3, 1, |drill| {
            let keys = ["deleted", "taken", "replaced"].map(|name| key(bucket, name));
            for key in &keys {
                sign_in(drill, 0, key, 60);
            }
            drill.split(&[0], 20);
            let [deleted, taken, replaced] = keys.clone();
            let writes = async move |db: Db<'_>| {
                let db = db.with_quorum(alone);
                db.remove(deleted).await?;
                db.remove_observed(taken.clone(), db.find(&taken).await?).await?;
                let current = db.find(&replaced).await?;
                db.replace(replaced, current, "bob".into(), Expiry::Never).await
            };
            drill.call(0, writes).expect("the writes succeed");
            for key in keys.iter().chain(&keys) {
                drill.write(1, key, FOR_EVER).expect("renewed");
            }
            drill.wait(90);
            assert_eq!(
                keys.map(|key| drill.get(2, &key).expect("it is readable")),
                ["", "", "bob"]
            );
        });
    }
}

/// The other owners strip the value, and the first one takes part in no round.
#[test]
fn renewal_on_one_owner_outlives_the_old_expiry() {
    for bucket in BUCKETS {
        run_drill(3, 1, |drill| {
            let key = key(bucket, "session");
            sign_in(drill, 0, &key, 10);
            drill.split(&[0], 60);
            write_alone(drill, 0, &key, FOR_EVER);
            drill.wait(40);
            let stripped = durable_object(&drill.world.nodes[1].disk, &key).expect("it is stored");
            assert!(!stripped.has_values());
            drill.wait(120);
            assert_eq!([0, 1, 2].map(|node| expiries(drill, node, &key)), [[None]; 3]);
        });
    }
}

#[test]
fn slow_renewal_does_not_outlive_a_collected_tombstone() {
    fn delete_and_wait<'a>(
        node: &'a SimulatedNode,
        operation: &Operation,
        _: usize,
    ) -> BoxFuture<'a, Option<ClientResult>> {
        let Operation::Put(put) = operation else { return Box::pin(ready(None)) };
        let key = put.key.clone();
        Box::pin(async move {
            node.db().remove(key).await.expect("deleted");
            node.sleep(Duration::from_mins(2)).await;
            None
        })
    }
    for bucket in BUCKETS {
        run_drill(3, 1, |drill| {
            let key = key(bucket, "session");
            sign_in(drill, 0, &key, 600);
            assert_eq!(renew_with(drill, &key, delete_and_wait), Err(Error::NotFound));
            assert!(drill.world.history.collections.dropped > 0);
            assert_eq!(drill.get(1, &key).as_deref(), Ok(""));
        });
    }
}

#[test]
fn renewal_leaves_alone_a_value_that_follows_its_read() {
    fn replace<'a>(
        node: &'a SimulatedNode,
        operation: &Operation,
        _: usize,
    ) -> BoxFuture<'a, Option<ClientResult>> {
        let Operation::Put(put) = operation else { return Box::pin(ready(None)) };
        let key = put.key.clone();
        Box::pin(async move {
            let db = node.db();
            let current = db.find(&key).await.expect("it is readable");
            let expiry = Expiry::After(Duration::from_mins(1));
            db.replace(key, current, "bob".into(), expiry).await.expect("replaced");
            None
        })
    }
    for bucket in BUCKETS {
        run_drill(3, 1, |drill| {
            let key = key(bucket, "session");
            sign_in(drill, 0, &key, 600);
            assert_eq!(renew_with(drill, &key, replace), Ok(()));
            assert_eq!(drill.get(1, &key).as_deref(), Ok("bob"));
            assert!(matches!(expiries(drill, 0, &key)[..], [Some(_)]));
        });
    }
}

#[test]
fn renewal_covers_all_siblings_of_any_type() {
    run_drill(3, 1, |drill| {
        let key = key("default", "session");
        let expiry = Expiry::At(drill.in_seconds(60));
        drill.split(&[0], 10);
        write_alone(drill, 0, &key, Mutation::Update(add(1), expiry));
        drill.set(1, &key, "ann", expiry);
        drill.set(2, &key, "bob", expiry);
        drill.wait(40);
        drill.write(0, &key, FOR_EVER).expect("renewed");
        drill.wait(120);
        let read = async move |db: Db<'_>| {
            db.get(&key).await.map(|read| read.state.count_visible(db.now()))
        };
        assert_eq!(drill.call(1, read).map(|versions| versions.values), Ok(3));
    });
}

#[test]
fn renewals_go_on_while_a_node_joins() {
    run_drill(3, 8, |drill| {
        let key = key("default", "session");
        sign_in(drill, 0, &key, 600);
        drill.start(&[3]);
        drill.wait(2);
        drill.commit(0, None, StagedChange::Rebalance(drill.world.layout.ring.version));
        for node in (0..3).cycle().take(300) {
            assert_ne!(drill.write(node, &key, FOR_EVER), Err(Error::NotRenewable));
            drill.advance(Duration::from_millis(20));
        }
        assert_eq!(drill.world.live_members().len(), 4);
    });
}

#[test]
fn only_expire_renews_a_plain_value_during_an_upgrade() {
    run_drill_on(Release::V0_3, 3, 1, |drill| {
        drill.kill(&[0]);
        drill.world.nodes[0].installed_release = Release::Current;
        drill.start(&[0]);
        drill.wait(10);
        let key = key("redis.0", "session");
        sign_in(drill, 0, &key, 600);
        assert_eq!(drill.write(0, &key, FOR_EVER), Err(Error::NotRenewable));
        let renewed = key.clone();
        let persist = async move |db: Db<'_>| {
            db.expire(renewed.clone(), db.find(&renewed).await?, None).await
        };
        assert_eq!(drill.call(0, persist), Ok(true));
        let state = durable_object(&drill.world.nodes[0].disk, &key).expect("it is stored");
        assert_eq!((state.last_expiry(), state.newest_renewal()), (None, None));
    });
}
