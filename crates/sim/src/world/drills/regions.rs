//! Each region serves by itself, and only all together destroy data (rule 32).

use std::time::Duration;

use stator_core::membership::admin::AdminRequest;
use stator_core::object::ObjectKey;
use stator_core::protocol::request::{Outcome, RequestError};
use stator_core::quorum::{Level, QuorumSettings};
use stator_core::ring::StagedChange;
use stator_core::token::Partition;
use stator_core::types::{Document, Kind, Positions, ScoreRange, Update};
use stator_db::{ConfirmedReads, Db, Error, Expiry, KeyScan, Mutation, Preconditions};

use super::last_copy::{is_readable, wipe};
use super::{Drill, add, in_field, key, run_drill_in};
use crate::network::Site;
use crate::release::Release;
use crate::tracer::TraceMode;
use crate::tuning::Tuning;
use crate::world::regions::RegionPlan;
use crate::world::rounds::latest_entry;
use crate::world::{Life, RunConfig, World};

const ONE_WAY: Duration = Duration::from_millis(100);

/// Runs a script on regions of these sizes, with one partition. The nodes are numbered region by region.
pub(super) fn run_regions(sizes: &'static [usize], script: impl Fn(&mut Drill)) {
    let regions = RegionPlan { sizes, replicas: 3, is_destructible: false };
    let (life, tuning, trace_mode) = (Life::Elastic, Some(Tuning::DEFAULT), TraceMode::Hash);
    let config = |seed| RunConfig { seed, minutes: 0, nodes: None, tuning, life, trace_mode };
    run_drill_in(
        |seed| World::with_regions(config(seed), Some(regions)),
        Release::Current,
        1,
        |drill| {
            drill.world.network.region_delay = ONE_WAY;
            drill.world.network.region_bandwidth = None;
            script(drill);
        },
    );
}

fn cut_off(drill: &mut Drill, site: Site, seconds: u64) {
    drill.split(&drill.world.nodes_at(site), seconds);
}

pub(super) fn two_regions() -> QuorumSettings {
    QuorumSettings { region_confirms: Some(Level::Count(2)), ..QuorumSettings::default() }
}

/// Runs a call as Redis runs a command in a bucket with `region_confirms=2`, as soon as the other region can be reached.
fn command<T: 'static>(
    drill: &mut Drill,
    node: usize,
    key: &ObjectKey,
    call: impl AsyncFnOnce(&Db<'_>, ObjectKey) -> Result<T, Error> + Copy + 'static,
) -> Result<T, Error> {
    for _ in 0..500 {
        let key = key.clone();
        let result = drill.call(node, async move |db| {
            let db = db.with_quorum(two_regions());
            let reads = ConfirmedReads::new(&db);
            let result = call(&reads.db(), key).await?;
            reads.confirm().await.map(|()| result)
        });
        if !matches!(result, Err(Error::Request(RequestError::NotEnoughRegions { .. }))) {
            return result;
        }
        drill.advance(Duration::from_millis(20));
    }
    panic!("the regions don't reconnect");
}

/// Runs `write` in region 0 during a cut, and returns when the cut ends, before any exchange has run.
fn write_in_first_region_only(drill: &mut Drill, write: impl FnOnce(&mut Drill)) {
    drill.wait(1);
    cut_off(drill, 1, 2);
    write(drill);
    drill.wait(2);
}

fn write_to_two(
    drill: &mut Drill,
    node: usize,
    key: &ObjectKey,
    mutation: Mutation,
) -> Result<(), Error> {
    let key = key.clone();
    drill.call(node, async move |db| {
        db.with_quorum(two_regions()).write(key, mutation, Preconditions::default()).await.map(drop)
    })
}

fn update(update: Update) -> Mutation {
    Mutation::Update(update, Expiry::Never)
}

fn delete(drill: &mut Drill, node: usize, key: &ObjectKey) {
    drill.write(node, key, Mutation::Delete).expect("the delete succeeds");
}

/// Commits the same change for each of these members.
pub(super) fn commit_all(drill: &mut Drill, via: usize, members: &[usize], change: &StagedChange) {
    for &member in &members[1..] {
        let node = drill.world.layout.nodes[member];
        drill.world.send_admin_request(via, AdminRequest::Stage { node, change: change.clone() });
    }
    drill.commit(via, Some(members[0]), change.clone());
}

/// Starts the spare region, commits its join, and returns its nodes.
fn add_region(drill: &mut Drill) -> Vec<usize> {
    let (nodes, version) =
        (drill.world.nodes_at(drill.world.layout.spare_site()), drill.world.layout.ring.version);
    drill.start(&nodes);
    drill.wait(10);
    drill.world.send_admin_request(
        0,
        AdminRequest::Commit { version: version.next(), give_up: [].into() },
    );
    drill.wait_until(|world| world.layout.ring.version > version);
    nodes
}

fn wait_until_settled(drill: &mut Drill) {
    drill.wait(60);
    assert_eq!(drill.world.unsettled_reasons(), [""; 0]);
}

#[test]
fn ordinary_requests_wait_for_no_other_region() {
    run_regions(&[4, 3], |drill| {
        let (cart, likes) = (key("strict", "cart"), key("default", "likes"));
        for node in 0..7 {
            let (cart, likes) = (cart.clone(), likes.clone());
            let elapsed = drill.call(node, async move |db| {
                let started_at = db.now();
                db.set(cart.clone(), "apple".into(), Expiry::Never).await.expect("written");
                db.get(&cart).await.expect("read");
                db.update(&likes, &in_field(add(1)), Expiry::Never).await.expect("updated");
                db.now().as_millis() - started_at.as_millis()
            });
            assert!(Duration::from_millis(elapsed) < 2 * ONE_WAY, "{elapsed} ms");
        }
    });
}

#[test]
fn both_sides_of_a_cut_count_and_refuse_to_wait_for_each_other() {
    run_regions(&[3, 3], |drill| {
        let (likes, lock) = (key("strict", "likes"), key("strong.a", "lock"));
        cut_off(drill, 1, 60);
        drill.wait(20);
        for (node, amount) in [(0, 1), (3, 10)] {
            drill.update(node, &likes, add(amount), Expiry::Never);
            assert_eq!(drill.get(node + 1, &likes), Ok(amount.to_string()));
            let refusal = write_to_two(drill, node, &likes, update(add(100)));
            assert_eq!(
                refusal,
                Err(RequestError::NotEnoughRegions { needed: 2, reachable: 1 }.into())
            );
            assert!(drill.get(node, &lock).is_err());
        }
        drill.wait(60);
        (0..6).for_each(|node| assert_eq!(drill.get(node, &likes).as_deref(), Ok("11")));
    });
}

#[test]
fn missed_delivery_is_repaired_within_seconds() {
    run_regions(&[3, 3], |drill| {
        drill.wait(70);
        for number in 0..3 {
            let key = key("default", number.to_string());
            drill.kill(&[4]);
            drill.set(0, &key, "apple", Expiry::Never);
            drill.advance(2 * ONE_WAY);
            assert!(drill.stores(3, &key), "a write is delivered at once");
            drill.start(&[4]);
            drill.wait(12);
            assert!(drill.stores(4, &key));
        }
    });
}

#[test]
fn repeated_removal_still_waits_for_the_other_region() {
    run_regions(&[3, 3], |drill| {
        let set = key("strict", "set");
        let members = |is_present| update(Update::Members([("a".into(), is_present)].into()));
        write_to_two(drill, 0, &set, members(true)).expect("inserted");
        drill
            .world
            .nodes_at(1)
            .into_iter()
            .for_each(|node| drill.world.nodes[node].send_delay = Duration::from_secs(30));
        let first = write_to_two(drill, 0, &set, members(false)).expect_err("unconfirmed");
        assert_eq!(first.outcome(), Outcome::Indeterminate);
        assert!(write_to_two(drill, 0, &set, members(false)).is_err());
    });
}

#[test]
fn repeated_delete_outlives_its_region() {
    run_regions(&[4, 3], |drill| {
        let cart = key("redis.0", "cart");
        let fallback = drill.nodes_for(&cart).into_iter().rfind(|&node| node < 4).expect("a node");
        drill.set(0, &cart, "apple", Expiry::Never);
        write_in_first_region_only(drill, |drill| delete(drill, 0, &cart));
        assert_eq!(drill.get(4, &cart).as_deref(), Ok("apple"));
        let is_removed = command(drill, fallback, &cart, async |db, key| db.remove(key).await);
        assert_eq!(is_removed, Ok(false));
        drill.kill(&[0, 1, 2, 3]);
        assert_eq!(drill.get(4, &cart).as_deref(), Ok(""));
    });
}

#[test]
fn repeated_range_removal_outlives_its_region() {
    let score = || Some(Update::Set(Document::Register("1".into())));
    for uses_index in [true, false] {
        run_regions(&[3, 3], |drill| {
            let ranks = key("redis.0", "ranks");
            let members = [("a".into(), score()), ("b".into(), score())];
            drill.update(0, &ranks, Update::Scores(members.into()), Expiry::Never);
            write_in_first_region_only(drill, |drill| {
                drill.update(0, &ranks, Update::Scores([("a".into(), None)].into()), Expiry::Never);
            });
            assert_eq!(drill.get(3, &ranks).map(|text| text.contains(r#""a""#)), Ok(true));
            let count = command(drill, 0, &ranks, async move |db, key| {
                Ok(if uses_index {
                    db.range_by_score(&key, &ScoreRange::all(false), Positions::ALL).await?.len()
                } else {
                    db.document(&key, Kind::Sorted).await?.map_or(0, |members| members.len())
                })
            });
            assert_eq!(count, Ok(1));
            drill.kill(&[0, 1, 2]);
            assert_eq!(drill.get(3, &ranks).map(|text| text.contains(r#""a""#)), Ok(false));
        });
    }
}

#[test]
fn skipped_empty_collection_stays_empty_without_its_region() {
    run_regions(&[3, 3], |drill| {
        let set = key("default", "set");
        let members = |is_present| Update::Members([("a".into(), is_present)].into());
        drill.update(0, &set, members(true), Expiry::Never);
        write_in_first_region_only(drill, |drill| {
            drill.update(0, &set, members(false), Expiry::Never);
        });
        assert_eq!(drill.get(3, &set).as_deref(), Ok(r#"["a"]"#));
        let confirmed = command(drill, 0, &set, async |db, key| {
            let mut scan = KeyScan::new(key.bucket().clone(), "".into(), None);
            db.confirm_skipped(&scan.next_page(db, 10).await?).await
        });
        assert_eq!(confirmed, Ok(()));
        drill.kill(&[0, 1, 2]);
        assert_eq!(drill.get(3, &set).as_deref(), Ok(""));
    });
}

#[test]
fn confirmation_spares_a_concurrent_write() {
    run_regions(&[3, 3], |drill| {
        let (session, cart) = (key("redis.0", "session"), key("redis.0", "cart"));
        let expiry = drill.in_seconds(3);
        drill.set(0, &session, "ann", Expiry::At(expiry));
        drill.set(0, &cart, "apple", Expiry::Never);
        delete(drill, 0, &cart);
        let remove = |drill: &mut Drill, key| {
            assert_eq!(command(drill, 0, key, async |db, key| db.remove(key).await), Ok(false));
        };
        let until_expiry = |drill: &Drill| {
            Duration::from_millis(
                expiry.as_millis().saturating_sub(drill.in_seconds(0).as_millis()),
            )
        };
        drill.advance(until_expiry(drill).saturating_sub(ONE_WAY / 2));
        let name = session.clone();
        let is_renewed = drill
            .call(3, async move |db| db.expire(name.clone(), db.find(&name).await?, None).await);
        assert_eq!(is_renewed, Ok(true));
        drill.advance(until_expiry(drill) + Duration::from_millis(1));
        remove(drill, &session);
        drill.set(3, &cart, "pear", Expiry::Never);
        remove(drill, &cart);
        drill.wait(90);
        // A renewal is no write of its own, so the sign-out wins although the session only looked expired.
        assert_eq!(drill.get(0, &session).as_deref(), Ok(""));
        assert_eq!(drill.get(0, &cart).as_deref(), Ok("pear"));
    });
}

#[test]
fn tombstone_stays_while_a_region_is_away() {
    run_regions(&[3, 3], |drill| {
        let cart = key("default", "cart");
        drill.set(0, &cart, "apple", Expiry::Never);
        drill.wait(1);
        cut_off(drill, 1, 900);
        delete(drill, 0, &cart);
        drill.wait(890);
        assert!(drill.stores(0, &cart));
        drill.wait(900);
        assert_eq!(drill.get(3, &cart).as_deref(), Ok(""));
        assert!((0..6).all(|node| !drill.stores(node, &cart)));
    });
}

#[test]
fn tombstone_stays_while_a_distant_fallback_is_away() {
    run_regions(&[3, 4], |drill| {
        let cart = key("default", "cart");
        let nodes = drill.nodes_for(&cart);
        drill.kill(&[nodes[5]]);
        drill.wait(1);
        drill.set(nodes[3], &cart, "apple", Expiry::Never);
        drill.wait(1);
        drill.kill(&[nodes[6]]);
        drill.start(&[nodes[5]]);
        delete(drill, 0, &cart);
        drill.wait(900);
        assert!(drill.stores(0, &cart));
        drill.start(&[nodes[6]]);
        drill.wait(30);
        assert_eq!(drill.get(nodes[5], &cart).as_deref(), Ok(""));
    });
}

#[test]
fn renewal_in_one_of_three_regions_survives_a_cut() {
    run_regions(&[3, 3, 3], |drill| {
        let session = key("redis.0", "session");
        let fields = in_field(Update::Set(Document::Register("ann".into())));
        drill.update(0, &session, fields, Expiry::At(drill.in_seconds(20)));
        drill.wait(1);
        cut_off(drill, 2, 120);
        drill.wait(10);
        drill.write(6, &session, Mutation::Renew(None)).expect("renewed");
        drill.wait(180);
        assert_eq!(drill.get(0, &session).as_deref(), Ok(r#"{"field":"ann"}"#));
    });
}

#[test]
fn lost_store_waits_for_half_of_all_owners() {
    run_regions(&[3, 3], |drill| {
        let lock = key("strong.a", "lock");
        drill.kill(&[4, 5]);
        drill.set(0, &lock, "ann", Expiry::Never);
        cut_off(drill, 1, 90);
        wipe(drill, &[3]);
        drill.start(&[3, 4, 5]);
        drill.wait(80);
        assert!(!is_readable(&drill.world, 3));
        drill.wait_until(|world| is_readable(world, 3));
        assert!(drill.stores(3, &lock));
    });
}

#[test]
fn lost_store_does_not_wait_for_a_third_region() {
    run_regions(&[3, 3, 3], |drill| {
        let cart = key("default", "cart");
        drill.set(0, &cart, "apple", Expiry::Never);
        drill.kill(&[6, 7, 8]);
        wipe(drill, &[0]);
        drill.start(&[0]);
        drill.wait(60);
        assert!(is_readable(&drill.world, 0) && drill.stores(0, &cart));
    });
}

#[test]
fn region_without_stores_denies_nothing_and_learns_the_round() {
    run_regions(&[3, 3], |drill| {
        let (cart, deleted) = (key("default", "cart"), key("default", "deleted"));
        drill.set(0, &cart, "apple", Expiry::Never);
        drill.set(0, &deleted, "pear", Expiry::Never);
        delete(drill, 0, &deleted);
        drill.wait(600);
        let round = |world: &World, node: usize| {
            latest_entry(&world.nodes[node].disk, Partition::new(0)).round
        };
        let before = round(&drill.world, 0);
        assert!(before.0 > 0);
        cut_off(drill, 1, 60);
        wipe(drill, &[3, 4, 5]);
        drill.start(&[3, 4, 5]);
        drill.wait(50);
        assert!(drill.get(3, &cart).is_err());
        drill.wait(60);
        for node in 3..6 {
            assert!(is_readable(&drill.world, node));
            assert!(round(&drill.world, node) >= before);
        }
        assert_eq!(drill.get(3, &cart).as_deref(), Ok("apple"));
    });
}

#[test]
fn joining_region_refuses_requests_until_it_has_all_data() {
    for cut_seconds in [0, 60] {
        run_regions(&[3], |drill| {
            let cart = key("strict", "cart");
            drill.set(0, &cart, "apple", Expiry::Never);
            let nodes = add_region(drill);
            cut_off(drill, 1, cut_seconds);
            drill.wait(cut_seconds);
            let is_unsettled = |node: usize| {
                drill.world.nodes[node]
                    .member
                    .as_ref()
                    .is_some_and(|member| member.rings().1.is_some())
            };
            assert!(
                cut_seconds == 0 || (0..3).all(is_unsettled),
                "the change waits for all regions"
            );
            let deadline = drill.world.now.after(Duration::from_mins(2));
            loop {
                match drill.get(nodes[0], &cart) {
                    Ok(text) => break assert_eq!(text, "apple"),
                    Err(error) => assert!(drill.world.now < deadline, "{error}"),
                }
                drill.advance(Duration::from_millis(20));
            }
            assert!(nodes.iter().all(|&node| drill.stores(node, &cart)));
        });
    }
}

#[test]
fn leaving_region_hands_over_its_last_writes_and_then_refuses_requests() {
    run_regions(&[3, 3], |drill| {
        let cart = key("default", "cart");
        cut_off(drill, 1, 20);
        drill.wait(15);
        drill.set(3, &cart, "apple", Expiry::Never);
        drill.wait(4);
        commit_all(drill, 0, &[3, 4, 5], &StagedChange::Leave);
        wait_until_settled(drill);
        assert!(!drill.world.layout.ring.has_several_regions());
        assert_eq!(drill.get(0, &cart).as_deref(), Ok("apple"));
        assert_eq!(drill.get(3, &cart), Err(RequestError::NotMember.into()));
    });
}

#[test]
fn cancelled_owner_hands_over_to_the_other_region() {
    run_regions(&[3, 3], |drill| {
        let cart = key("default", "cart");
        drill.set(0, &cart, "apple", Expiry::Never);
        drill.commit(0, None, StagedChange::Replicas(2));
        wait_until_settled(drill);
        let spare = (0..3).find(|&node| !drill.stores(node, &cart)).expect("one has left the list");
        let via = (spare + 1) % 3;
        wipe(drill, &[spare]);
        drill.commit(via, None, StagedChange::Replicas(3));
        drill.wait(5);
        drill.world.cancel_change(via);
        drill.wait(5);
        drill.start(&[spare]);
        wait_until_settled(drill);
        assert!(drill.world.layout.ring.cancellation.is_some());
    });
}

#[test]
fn leaving_region_gets_writes_while_the_change_can_be_cancelled() {
    run_regions(&[3, 1], |drill| {
        let cart = key("default", "cart");
        drill.kill(&[2]);
        drill.commit(0, Some(3), StagedChange::Leave);
        drill.wait(5);
        assert!(!drill.world.layout.ring.has_several_regions());
        drill.set(0, &cart, "apple", Expiry::Never);
        drill.advance(3 * ONE_WAY);
        assert!(drill.stores(3, &cart));
    });
}

#[test]
fn confirmed_writes_and_locks_outlive_one_of_three_regions() {
    run_regions(&[3, 3, 3], |drill| {
        let (likes, lock) = (key("strict", "likes"), key("strong.a", "lock"));
        drill.set(6, &lock, "ann", Expiry::Never);
        write_to_two(drill, 6, &likes, update(add(7))).expect("confirmed");
        cut_off(drill, 2, 3_600);
        drill.world.destroy_site(2);
        drill.wait(20);
        assert_eq!(drill.get(0, &lock).as_deref(), Ok("ann"));
        drill.set(3, &lock, "bob", Expiry::Never);
        commit_all(drill, 0, &[6, 7, 8], &StagedChange::RemoveDead);
        wait_until_settled(drill);
        for node in [0, 3] {
            assert_eq!(drill.get(node, &likes).as_deref(), Ok("7"));
            assert_eq!(drill.get(node, &lock).as_deref(), Ok("bob"));
        }
    });
}

#[test]
fn only_survivor_with_a_strong_write_is_not_outvoted() {
    run_regions(&[3, 3], |drill| {
        let lock = key("strong.a", "lock");
        drill.set(0, &lock, "ann", Expiry::Never);
        drill.kill(&[1, 2]);
        drill.wait(10);
        drill.set(0, &lock, "bob", Expiry::Never);
        drill.world.destroy_site(1);
        drill.split(&[0], 3);
        drill.start(&[1, 2]);
        for _ in 0..40 {
            drill.wait(1);
            drill.world.send_admin_request(1, AdminRequest::Recover);
            let text = drill.get(1, &lock);
            assert!(text.as_deref() == Ok("bob") || text.is_err(), "{text:?}");
        }
        wait_until_settled(drill);
        assert_eq!(drill.get(1, &lock).as_deref(), Ok("bob"));
    });
}

#[test]
fn damaged_value_does_not_block_refill_of_lost_region() {
    run_regions(&[3, 3], |drill| {
        let key = key("redis.0", "key");
        drill.set(0, &key, "value", Expiry::Never);
        drill.wait(5);
        wipe(drill, &[3, 4, 5]);
        drill.kill(&[0]);
        assert!(drill.world.nodes[0].disk.corrupt_key(key.store_key().as_bytes()));
        drill.start(&[0, 3, 4, 5]);
        drill.wait(200);
        assert_eq!(drill.world.pending_repairs(), [""; 0]);
        assert_eq!(drill.get(3, &key).as_deref(), Ok("value"));
    });
}

/// The simulated links have no bandwidth, so a delay that no probe has measured yet stands in for the transfer.
#[test]
fn large_strong_value_may_take_longer_than_the_usual_timeout() {
    run_regions(&[1, 1], |drill| {
        let key = key("strong.photos", "key");
        drill.wait(5);
        drill.set(0, &key, "small", Expiry::Never);
        drill.world.network.region_delay = 6 * ONE_WAY;
        let put = drill.call(0, async move |db| {
            let db = Db::new(db.node(), Duration::from_millis(1_500), 8 << 20);
            db.set(key, vec![7; 3 << 20].into(), Expiry::Never).await
        });
        assert_eq!(put, Ok(()));
    });
}

/// Each response arrives just after its attempt has timed out, and the estimates of the round trip follow only slowly.
#[test]
fn strong_write_outlasts_a_sudden_queue() {
    run_regions(&[1, 1], |drill| {
        drill.wait(5);
        drill.world.network.region_delay = ONE_WAY + Duration::from_millis(140);
        drill.set(0, &key("strong.locks", "key"), "held", Expiry::Never);
    });
}

#[test]
fn node_that_restarts_in_a_cut_skips_expired_keys() {
    run_regions(&[2, 2], |drill| {
        let key = key("redis.0", "session");
        drill.set(0, &key, "value", Expiry::After(Duration::from_secs(10)));
        drill.kill(&[0, 2, 3]);
        drill.start(&[0]);
        drill.wait(40);
        let removal =
            drill.call(0, async move |db| ConfirmedReads::new(&db).db().remove(key).await);
        assert_eq!(removal, Ok(false));
    });
}
