//! Expiry never deletes data that may still be live (rule 25).

use std::time::Duration;

use stator_core::object::{Container, ObjectKey};
use stator_core::protocol::request::RequestError;
use stator_core::quorum::{Level, QuorumSettings};
use stator_core::token::Partition;
use stator_core::types::{Document, Update};
use stator_db::{
    BulkDelete, DoubtfulPolicy, Draft, Error, Expiry, KeyScan, Mutation, Preconditions,
    RescueOutcome, RescuedRow,
};

use super::{Drill, add, in_field, key, run_drill};
use crate::inspect::durable_object;
use crate::world::World;
use crate::world::rounds::latest_entry;

const MAP: &str = r#"{"field":"ann"}"#;
const TWO_HOURS_MS: i64 = 2 * 3_600_000;

fn session() -> Update {
    in_field(Update::Set(Document::Register("ann".into())))
}

fn is_stored(drill: &Drill, key: &ObjectKey) -> bool {
    let mut states = drill.world.nodes.iter().filter_map(|node| durable_object(&node.disk, key));
    states.any(|state| state.has_values())
}

#[test]
fn renewal_on_one_owner_and_in_hints_survives_split() {
    run_drill(5, 8, |drill| {
        let key = key("redis.0", "session");
        let nodes = drill.nodes_for(&key);
        drill.update(nodes[2], &key, session(), Expiry::At(drill.in_seconds(20)));
        drill.split(&nodes[..2], 90);
        drill.wait(10);
        drill.write(nodes[2], &key, Mutation::Renew(None)).expect("renewed");
        drill.wait(180);
        assert_eq!(drill.get(nodes[0], &key).as_deref(), Ok(MAP));
    });
}

/// The round proposes to prune the head, and runs so slowly that the old expiry time passes before it
/// completes.
#[test]
fn renewal_during_collection_round_survives() {
    run_drill(3, 1, |drill| {
        let key = key("redis.0", "session");
        let [leader, minter, slow] = drill.nodes_for(&key)[..] else { unreachable!() };
        for _ in 0..2 {
            drill.kill(&[0, 1, 2]);
            drill.start(&[0, 1, 2]);
            drill.wait(5);
            (0..3).for_each(|node| drill.update(node, &key, session(), Expiry::Never));
        }
        let expiry = drill.in_seconds(29);
        drill.write(leader, &key, Mutation::Renew(Some(expiry))).expect("renewed");
        let round = |world: &World, node: usize| {
            latest_entry(&world.nodes[node].disk, Partition::new(0)).agreed.0
        };
        drill.wait_until(|world| round(world, leader) > 0);
        assert!(
            (drill.in_seconds(1)..drill.in_seconds(5)).contains(&expiry),
            "{expiry:?} at {:?}",
            drill.in_seconds(0)
        );
        drill.world.nodes[slow].send_delay = Duration::from_secs(4);
        drill.advance(Duration::from_millis(100));
        assert_eq!(round(&drill.world, minter), round(&drill.world, leader));
        drill.world.nodes[minter].send_delay = Duration::from_secs(20);
        let (one, name) = (Some(Level::One), key.clone());
        let quorum = QuorumSettings { r: one, w: one, ..QuorumSettings::default() };
        let renewal = drill.call(minter, async move |db| {
            db.with_quorum(quorum)
                .write(name, Mutation::Renew(None), Preconditions::default())
                .await
        });
        renewal.expect("renewed in time");
        drill.wait(3);
        drill.world.recover(minter);
        drill.wait(6);
        assert!(drill.world.history.collections.rounds > 0);
        drill.world.recover(slow);
        drill.wait(90);
        assert_eq!(drill.get(leader, &key).as_deref(), Ok(MAP));
    });
}

/// Stores a map, a strong key and a string with a one-hour TTL, then kills nodes 0 to 2.
fn power_cut(drill: &mut Drill) -> [(ObjectKey, &'static str); 3] {
    let keys =
        [(key("redis.0", "map"), MAP), (key("strong.a", "k"), "a"), (key("redis.0", "k"), "a")];
    let expiry = Expiry::At(drill.in_seconds(3_600));
    drill.update(0, &keys[0].0, session(), expiry);
    keys[1..].iter().for_each(|(key, text)| drill.set(0, key, text, expiry));
    drill.wait(2);
    drill.kill(&[0, 1, 2]);
    keys
}

fn assert_intact_after_clock_fix(drill: &mut Drill, keys: &[(ObjectKey, &str)]) {
    drill.world.nodes.iter_mut().for_each(|node| node.clock_skew_ms = 0);
    drill.start(&[0, 1, 2]);
    drill.wait(70);
    for (key, text) in keys {
        assert_eq!(drill.get(0, key).as_deref(), Ok(*text), "{key}");
    }
}

#[test]
fn wrong_clocks_expire_nothing_unless_all_agree() {
    for (wrong_clocks, running) in [(1, 2), (2, 2), (2, 3)] {
        run_drill(3, 1, |drill| {
            let keys = power_cut(drill);
            let nodes = drill.nodes_for(&keys[0].0);
            for &node in &nodes[..wrong_clocks] {
                drill.world.nodes[node].clock_skew_ms = TWO_HOURS_MS;
            }
            drill.start(&nodes[..running]);
            drill.wait(100);
            for &node in &nodes {
                let string = durable_object(&drill.world.nodes[node].disk, &keys[2].0);
                assert!(string.is_some_and(|state| state.has_values()), "n{} stripped", node + 1);
            }
            assert_intact_after_clock_fix(drill, &keys);
        });
    }
}

#[test]
fn requests_delete_nothing_while_clocks_disagree() {
    run_drill(3, 1, |drill| {
        let keys = power_cut(drill);
        let nodes = drill.nodes_for(&keys[0].0);
        drill.world.nodes[nodes[0]].clock_skew_ms = TWO_HOURS_MS;
        drill.start(&nodes[..2]);
        drill.wait(10);
        let other_field = Update::Fields([("other".into(), Some(add(1)))].into());
        let update = Mutation::Update(other_field, Expiry::Never);
        assert!(drill.write(nodes[0], &keys[0].0, update).is_err());
        let _ = drill.get(nodes[0], &keys[1].0);
        let removal =
            Mutation::Update(Update::Fields([("field".into(), None)].into()), Expiry::Never);
        assert!(drill.write(nodes[0], &keys[0].0, removal).is_err(), "it would have no effect");
        for (key, _) in &keys {
            let mut scan =
                stator_db::KeyScan::new(key.bucket().clone(), key.key().as_bytes().clone(), None);
            let flush = drill.call(nodes[0], async move |db| {
                db.confirm_skipped(&scan.next_page(&db, 10).await?).await
            });
            assert!(flush.is_err(), "{key} would be skipped");
        }
        let (string, expiry) = (keys[2].0.clone(), Expiry::At(drill.in_seconds(5_000)));
        assert!(
            drill.call(nodes[0], async move |db| db.set(string, "a".into(), expiry).await).is_err()
        );
        assert_intact_after_clock_fix(drill, &keys);
    });
}

#[test]
fn slow_clock_does_not_shorten_time_to_live() {
    run_drill(3, 1, |drill| {
        let keys = power_cut(drill);
        drill.world.nodes[0].clock_skew_ms = -TWO_HOURS_MS;
        drill.start(&[0, 1]);
        drill.wait(10);
        for (key, text) in &keys[1..] {
            drill.set(0, key, text, Expiry::After(Duration::from_hours(1)));
        }
        assert_intact_after_clock_fix(drill, &keys);
    });
}

#[test]
fn minority_with_wrong_clocks_expires_nothing() {
    run_drill(5, 1, |drill| {
        let keys = power_cut(drill);
        let nodes = drill.nodes_for(&keys[0].0);
        drill.kill(&[3, 4]);
        for &node in &nodes[..2] {
            drill.world.nodes[node].clock_skew_ms = TWO_HOURS_MS;
        }
        drill.start(&nodes[..2]);
        // The time is disputed even before the silent peers are suspected.
        assert!(drill.world.view_of(nodes[0]).is_some_and(|view| view.dissenting_clock.is_some()));
        drill.wait(20);
        let update = Update::Fields([("other".into(), Some(add(1)))].into());
        assert!(
            drill.write(nodes[0], &keys[0].0, Mutation::Update(update, Expiry::Never)).is_err()
        );
        assert!(drill.get(nodes[0], &keys[1].0).is_err());
        drill.start(&[3, 4]);
        assert_intact_after_clock_fix(drill, &keys);
    });
}

#[test]
fn edit_with_fast_clock_keeps_strong_key_expiry() {
    run_drill(3, 1, |drill| {
        let keys = power_cut(drill);
        let (key, nodes) = (keys[1].0.clone(), drill.nodes_for(&keys[1].0));
        drill.world.nodes[nodes[1]].clock_skew_ms = TWO_HOURS_MS;
        drill.start(&nodes[..2]);
        drill.wait(10);
        let result = drill.call(nodes[1], async move |db| {
            let keep_ttl = async |draft: Draft| {
                let expiry = draft.db().find(&key).await?.expires_at();
                draft.db().set(key.clone(), "a".into(), expiry.into()).await
            };
            db.modify(&key, keep_ttl).await
        });
        assert_eq!(result, Ok(()));
        assert_intact_after_clock_fix(drill, &keys);
    });
}

#[test]
fn rescue_leaves_out_expired_counter() {
    run_drill(3, 1, |drill| {
        let [old, new] = ["old", "new"].map(|name| key("default", name));
        drill.update(0, &old, add(1), Expiry::At(drill.in_seconds(1)));
        drill.wait(2);
        let state = durable_object(&drill.world.nodes[0].disk, &old).expect("it is stored");
        let row = RescuedRow { state, ..RescuedRow::default() };
        let result =
            drill.call(0, async move |db| db.rescue(&new, &row, DoubtfulPolicy::Merge).await);
        assert_eq!(result, Ok(RescueOutcome::Known));
    });
}

#[test]
fn plain_put_outlives_expired_typed_sibling() {
    run_drill(3, 8, |drill| {
        let keys = ["before", "after a map", "after a counter"].map(|name| key("default", name));
        for (key, update) in keys.iter().zip([session(), session(), add(3)]) {
            drill.update(0, key, update, Expiry::At(drill.in_seconds(1)));
        }
        drill.set(0, &keys[0], "7", Expiry::Never);
        drill.wait(2);
        keys[1..].iter().for_each(|key| drill.set(0, key, "7", Expiry::Never));
        for seconds in [0, 120] {
            drill.wait(seconds);
            for key in &keys {
                assert_eq!(drill.get(1, key).as_deref(), Ok("7"), "{key}");
                let insert = Update::Members([("apple".into(), true)].into());
                assert!(drill.write(1, key, Mutation::Update(insert, Expiry::Never)).is_err());
            }
        }
    });
}

#[test]
fn late_renewal_keeps_key_or_returns_not_found() {
    run_drill(3, 8, |drill| {
        drill.world.network.zone_delay = Duration::from_millis(35);
        let mut renewals = 0;
        for margin in 0..20 {
            let (key, started_at) = (key("strict", format!("session {margin}")), drill.world.now);
            drill.update(0, &key, session(), Expiry::At(drill.in_seconds(2)));
            drill.world.run_until(started_at.after(Duration::from_millis(2_000 - 20 * margin)));
            let result = drill.write(0, &key, Mutation::Renew(None));
            drill.wait(1);
            let expected = if result == Err(Error::NotFound) { "" } else { MAP };
            assert_eq!(drill.get(1, &key).as_deref(), Ok(expected), "{key}: {result:?}");
            renewals += u32::from(result.is_ok());
        }
        assert!((1..20).contains(&renewals), "{renewals}");
    });
}

#[test]
fn expired_values_and_collections_are_freed_in_time() {
    run_drill(5, 8, |drill| {
        let (map, values) = (key("redis.0", "map"), [key("redis.0", "k"), key("strong.a", "k")]);
        let (field, expiry) = (map.member_key(Container::Map, b"field"), drill.in_seconds(1));
        drill.update(0, &map, session(), Expiry::At(expiry));
        for key in &values {
            drill.set(0, key, "a", Expiry::At(expiry));
        }
        assert!(values.iter().chain([&field]).all(|key| is_stored(drill, key)));
        drill.wait(6);
        assert!(!values.iter().any(|key| is_stored(drill, key)));
        drill.wait(65);
        assert!(!is_stored(drill, &field));
    });
}

#[test]
fn slow_bulk_delete_stops_at_a_key_whose_age_is_in_doubt() {
    run_drill(1, 1, |drill| {
        let cart = key("default", "cart");
        drill.set(0, &cart, "apple", Expiry::Never);
        drill.world.nodes[0].clock_skew_ms -= 8_000;
        let deletion = drill.call(0, async |db| BulkDelete::start(&db));
        drill.wait(20);
        drill.set(0, &key("default", "later"), "pear", Expiry::Never);
        let spared = drill.call(0, async move |db| {
            let mut scan = KeyScan::new(cart.bucket().clone(), "".into(), None);
            let page = scan.next_page(&db, 10).await.expect("listed");
            [deletion.spares(&db, &page[0]).await, deletion.spares(&db, &page[1]).await]
        });
        let expired = Err(RequestError::Expired.into());
        assert_eq!(spared, [expired.clone(), expired]);
    });
}

/// The owners start at different times, so that they strip in turn.
#[test]
fn reads_do_not_bring_back_stripped_value() {
    run_drill(3, 1, |drill| {
        for node in 0..3 {
            drill.kill(&[node]);
            drill.start(&[node]);
            drill.advance(Duration::from_millis(3_330));
        }
        let key = key("redis.0", "session");
        drill.set(0, &key, "apple", Expiry::At(drill.in_seconds(2)));
        for read in 0..1_000 {
            drill.get(read % 3, &key).expect("readable");
            drill.advance(Duration::from_millis(10));
        }
        assert!(!is_stored(drill, &key));
    });
}
