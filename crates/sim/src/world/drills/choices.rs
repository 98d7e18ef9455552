//! An acknowledged `n` or `conflicts` stays, or the status names it (rule 7).

use std::time::Duration;

use stator_core::bucket::{LostChoice, MutableProperties};
use stator_core::membership::admin::{AdminError, AdminId, AdminRequest, AdminResult};
use stator_core::object::{BucketName, ConflictRule, ObjectKey};
use stator_core::quorum::{Level, QuorumSettings};
use stator_db::Expiry;

use super::{Drill, key, run_drill};
use crate::world::choices::{TTL, Wish};

fn key_in(bucket: String) -> ObjectKey {
    let bucket = BucketName::new(bucket.into()).expect("the name is short");
    ObjectKey::new(bucket, key("default", "first").key().clone())
}

fn reply_to(drill: &mut Drill, id: AdminId) -> AdminResult {
    drill.wait_until(|world| world.reply_to_choice(id).is_some());
    drill.world.reply_to_choice(id).cloned().expect("the node has replied")
}

fn lost_choices(drill: &Drill, node: usize) -> Vec<(BucketName, LostChoice)> {
    let view = drill.world.view_of(node).expect("the node is a member");
    view.lost_choices().map(|(bucket, choice)| (bucket.clone(), choice)).collect()
}

/// Asserts that all nodes have the wish and the time to live if `reply` acknowledges them, and neither otherwise.
#[track_caller]
fn assert_follows_reply(drill: &Drill, bucket: &BucketName, wish: Wish, reply: &AdminResult) {
    assert!(matches!(reply, Ok(_) | Err(AdminError::BucketFixed { .. })), "{reply:?}");
    for node in drill.world.live_members() {
        let properties = drill.world.view_of(node).expect("the node is a member").bucket(bucket);
        let holds = match wish {
            Wish::OneReplica => properties.fixed.n == 1,
            Wish::LastWriteWins => properties.fixed.conflicts == ConflictRule::LastWriteWins,
        };
        let name = node + 1;
        assert_eq!(holds, reply.is_ok(), "{wish:?} holds for {bucket} at n{name}, after {reply:?}");
        assert_eq!(properties.mutable.ttl, reply.is_ok().then_some(TTL), "{bucket}");
        assert_eq!(lost_choices(drill, node), []);
    }
}

/// Writes a key through a node that may be cut off.
fn write_alone(drill: &mut Drill, node: usize, key: &ObjectKey) {
    let key = key.clone();
    let one = Some(Level::One);
    let quorum = QuorumSettings { r: one, w: one, ..QuorumSettings::default() };
    let result = drill.call(node, async move |db| {
        db.with_quorum(quorum).set(key, "apple".into(), Expiry::Never).await
    });
    result.expect("a first write needs no majority");
}

#[test]
fn choice_just_after_a_first_write_elsewhere_is_refused() {
    run_drill(3, 1, |drill| {
        for wish in [Wish::LastWriteWins, Wish::OneReplica] {
            let key = key_in(format!("{wish:?}"));
            drill.set(0, &key, "apple", Expiry::Never);
            let id = drill.world.request_choice(1, key.bucket().clone(), wish);
            let view =
                |drill: &Drill| drill.world.view_of(1).expect("a member").bucket(key.bucket());
            let defaults = view(drill).fixed;
            while drill.world.reply_to_choice(id).is_none() {
                drill.advance(Duration::from_micros(200));
                assert_eq!(view(drill).fixed, defaults, "{wish:?} was applied to an older bucket");
            }
            let reply = reply_to(drill, id);
            drill.wait(10);
            assert_follows_reply(drill, key.bucket(), wish, &reply);
            assert!(reply.is_err());
        }
    });
}

/// The writer's clock is slow, so its creation also wins if it comes a little later. Seed 2 loses the choice
/// if the members are asked only once, or not at all.
#[test]
fn acknowledged_choice_stays_whenever_the_first_write_comes() {
    run_drill(3, 1, |drill| {
        drill.world.network.zone_delay = Duration::from_millis(5);
        drill.world.nodes[0].clock_skew_ms = -500;
        let mut acknowledged = 0;
        for delay in 0..40 {
            let key = key_in(format!("after-{delay}"));
            let wish = [Wish::LastWriteWins, Wish::OneReplica][delay as usize % 2];
            let id = drill.world.request_choice(1, key.bucket().clone(), wish);
            drill.advance(Duration::from_millis(2 * delay));
            drill.set(0, &key, "apple", Expiry::Never);
            let reply = reply_to(drill, id);
            drill.wait(10);
            assert_follows_reply(drill, key.bucket(), wish, &reply);
            acknowledged += u32::from(reply.is_ok());
        }
        assert!((1..40).contains(&acknowledged), "{acknowledged}");
    });
}

#[test]
fn choice_that_loses_in_a_split_is_reported_until_the_winner_is_accepted() {
    run_drill(3, 1, |drill| {
        let key = key("sessions", "first");
        let bucket = key.bucket().clone();
        drill.split(&[0], 30);
        drill.wait(20);
        write_alone(drill, 0, &key);
        drill.wait(1);
        let id = drill.world.request_choice(1, bucket.clone(), Wish::LastWriteWins);
        reply_to(drill, id).expect("a majority is enough");
        drill.wait(30);
        drill.kill(&[0, 1, 2]);
        drill.start(&[0, 1, 2]);
        drill.wait(5);
        let lost =
            LostChoice { property: "conflicts", chosen: "lww".into(), actual: "siblings".into() };
        for node in [1, 2] {
            assert_eq!(lost_choices(drill, node), [(bucket.clone(), lost.clone())]);
        }
        drill.world.check_choices();
        let accept = AdminRequest::SetBucket {
            bucket,
            n: None,
            conflicts: Some(ConflictRule::Siblings),
            mutable: MutableProperties::default(),
            changed: Vec::new(),
        };
        drill.world.send_admin_request(0, accept);
        drill.wait(1);
        (0..3).for_each(|node| assert_eq!(lost_choices(drill, node), []));
    });
}

#[test]
fn choice_waits_for_a_slow_member() {
    run_drill(3, 1, |drill| {
        let key = key("sessions", "first");
        drill.world.nodes[0].send_delay = Duration::from_millis(700);
        write_alone(drill, 0, &key);
        let id = drill.world.request_choice(1, key.bucket().clone(), Wish::LastWriteWins);
        let reply = reply_to(drill, id);
        drill.wait(10);
        assert_follows_reply(drill, key.bucket(), Wish::LastWriteWins, &reply);
    });
}
