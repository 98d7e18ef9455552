//! The side of a split that has none of a key's primaries. It sees only its own writes to that key (rule 24).

use std::time::Duration;

use stator_core::object::{Metadata, ObjectKey, Sketch, Value};
use stator_core::protocol::request::Outcome;
use stator_core::quorum::{Level, QuorumSettings};
use stator_core::types::{Document, Head, Kind, Tally, Update};
use stator_db::{Error, Expiry, Mutation, Preconditions, json};

use super::regions::{run_regions, two_regions};
use super::{Drill, add, key, run_drill};
use crate::network::Direction;

const BUCKETS: [&str; 2] = ["default", "redis.0"];

#[derive(Clone, Copy, Debug)]
enum Addition {
    Insertion,
    Increment,
    /// An increment with an id, which is not written as a command.
    Tally,
    Maximum,
    Distinct,
}

const ADDITIONS: [Addition; 5] = [
    Addition::Insertion,
    Addition::Increment,
    Addition::Tally,
    Addition::Maximum,
    Addition::Distinct,
];

impl Addition {
    /// Each `number` gives another member or id.
    fn update(self, drill: &Drill, number: u64) -> Update {
        match self {
            Self::Insertion => Update::Members([(number.to_string().into(), true)].into()),
            Self::Increment => add(1),
            Self::Tally => {
                let since = drill.in_seconds(0);
                Update::Tally(Tally { writer: number, sequence: 1, total: 1.into(), since })
            }
            Self::Maximum => Update::Max(number.cast_signed()),
            Self::Distinct => Update::Observe(Sketch::of([number.to_string()])),
        }
    }

    /// The value after the updates with the numbers from 1 to `count`.
    fn expected(self, count: u64) -> String {
        let members: Vec<String> = (1..=count).map(|number| number.to_string()).collect();
        match self {
            Self::Insertion => serde_json::json!(members).to_string(),
            Self::Increment | Self::Tally => count.to_string(),
            Self::Maximum => json::write(&Document::Max(count.cast_signed())),
            Self::Distinct => json::write(&Document::Distinct(Sketch::of(members))),
        }
    }
}

/// A key in each bucket, for each kind of addition and each of `cases`.
fn keys_for<C: Copy>(cases: &[C]) -> Vec<(ObjectKey, Addition, C)> {
    let mut keys = Vec::new();
    for bucket in BUCKETS {
        for addition in ADDITIONS {
            for (index, &case) in cases.iter().enumerate() {
                keys.push((key(bucket, format!("{addition:?} {index}")), addition, case));
            }
        }
    }
    keys
}

/// Runs a script on five nodes that have one partition. It gets a primary, and the two nodes that aren't primaries.
fn run_on_five(script: impl Fn(&mut Drill, usize, [usize; 2])) {
    run_drill(5, 1, |drill| {
        let nodes = drill.nodes_for(&key("default", "any"));
        script(drill, nodes[0], [nodes[3], nodes[4]]);
    });
}

/// Splits the cluster for 40 s, and waits until the nodes have noticed.
fn cut_off(drill: &mut Drill, side: [usize; 2]) {
    drill.split(&side, 40);
    drill.wait(25);
}

#[derive(Clone, Copy, Debug)]
enum Lifetime {
    Permanent,
    Long,
    RenewedForLong,
    RenewedForEver,
}

fn create(drill: &mut Drill, node: usize, key: &ObjectKey, update: Update, lifetime: Lifetime) {
    let long = drill.in_seconds(3_600);
    let short = Expiry::At(drill.in_seconds(80));
    let (expiry, renewal) = match lifetime {
        Lifetime::Permanent => (Expiry::Never, None),
        Lifetime::Long => (Expiry::At(long), None),
        Lifetime::RenewedForLong => (short, Some(Mutation::Renew(Some(long)))),
        Lifetime::RenewedForEver => (short, Some(Mutation::Renew(None))),
    };
    drill.update(node, key, update, expiry);
    if let Some(renewal) = renewal {
        assert_eq!(drill.write(node, key, renewal), Ok(()));
    }
}

const LIFETIMES: [Lifetime; 4] =
    [Lifetime::Permanent, Lifetime::Long, Lifetime::RenewedForLong, Lifetime::RenewedForEver];

#[test]
fn addition_does_not_shorten_the_life_of_an_unseen_value() {
    run_on_five(|drill, primary, side| {
        let keys = keys_for(&LIFETIMES);
        for (name, addition, lifetime) in &keys {
            create(drill, primary, name, addition.update(drill, 1), *lifetime);
        }
        cut_off(drill, side);
        let short = Expiry::At(drill.in_seconds(70));
        for (name, addition, _) in &keys {
            for (number, node) in [(2, side[0]), (3, side[1]), (4, primary)] {
                drill.update(node, name, addition.update(drill, number), short);
            }
        }
        drill.wait(50);
        // This replaces the heads of both sides.
        for (name, addition, _) in &keys {
            drill.update(primary, name, addition.update(drill, 5), short);
        }
        drill.wait(40);
        for (name, addition, lifetime) in &keys {
            assert_eq!(drill.get(primary, name), Ok(addition.expected(5)), "{name}, {lifetime:?}");
        }
    });
}

#[test]
fn checkout_at_a_single_primary_spares_the_other_sides_items() {
    let insert = |item: &'static str| Update::Members([(item.into(), true)].into());
    run_drill(5, 1, |drill| {
        let [deleted, replaced, moved] =
            ["deleted", "put", "moved"].map(|name| key("default", name));
        let nodes = drill.nodes_for(&deleted);
        let [near, far] = [nodes[3], nodes[1]];
        let expires_at = drill.in_seconds(3_600);
        for cart in [&deleted, &replaced, &moved] {
            drill.update(far, cart, insert("apple"), Expiry::At(expires_at));
        }
        drill.wait(1);
        cut_off(drill, [nodes[0], near]);
        for (node, item) in [(far, "pear"), (near, "plum")] {
            for cart in [&deleted, &replaced, &moved] {
                drill.update(node, cart, insert(item), Expiry::At(expires_at));
            }
        }
        let mut check_out = |reader: usize, writer: usize, cart: &ObjectKey, mutation: Mutation| {
            let [read, written] = [cart.clone(), cart.clone()];
            let read = drill.call(reader, async move |db| db.get(&read).await);
            let context = read.expect("a primary responds").context;
            let preconditions = Preconditions { context, ..Preconditions::default() };
            drill.call(writer, async move |db| db.write(written, mutation, preconditions).await)
        };
        let metadata = Metadata { content_type: json::MEDIA_TYPE.into(), ..Metadata::default() };
        let put = Mutation::Put(Value { bytes: r#"["fig"]"#.into(), metadata }, Expiry::Never);
        assert_eq!(check_out(near, near, &deleted, Mutation::Delete).map(drop), Ok(()));
        assert_eq!(check_out(near, near, &replaced, put.clone()).map(drop), Ok(()));
        // The other side can't remove the plum, which it lacks.
        assert_unavailable(&check_out(near, far, &moved, Mutation::Delete));
        assert_unavailable(&check_out(near, far, &moved, put));
        drill.wait(90);
        assert_eq!(drill.get(far, &deleted).as_deref(), Ok(r#"["pear"]"#));
        assert_eq!(drill.get(far, &replaced).as_deref(), Ok(r#"["fig","pear"]"#));
        assert_eq!(drill.get(far, &moved).as_deref(), Ok(r#"["apple","pear","plum"]"#));
        let head = drill.call(far, async move |db| db.get_row(deleted).await).expect("all is well");
        assert_eq!(Head::from_state(&head.state).expires_at, Some(expires_at));
    });
}

#[test]
fn addition_without_an_expiry_keeps_that_of_an_unseen_value() {
    run_on_five(|drill, primary, side| {
        let keys = keys_for(&[()]);
        let expiry = Expiry::At(drill.in_seconds(100));
        for (name, addition, ()) in &keys {
            drill.update(primary, name, addition.update(drill, 1), expiry);
        }
        cut_off(drill, side);
        for (name, addition, ()) in &keys {
            for (number, node) in [(2, side[0]), (3, side[1])] {
                drill.update(node, name, addition.update(drill, number), Expiry::Never);
            }
        }
        drill.wait(90);
        for (name, ..) in &keys {
            assert_eq!(drill.get(primary, name).as_deref(), Ok(""), "{name}");
        }
    });
}

#[test]
fn increment_does_not_end_an_unseen_number() {
    run_on_five(|drill, primary, side| {
        let keys = BUCKETS.map(|bucket| key(bucket, "number"));
        for name in &keys {
            drill.set(primary, name, "10", Expiry::Never);
        }
        cut_off(drill, side);
        for name in &keys {
            drill.update(side[0], name, add(1), Expiry::At(drill.in_seconds(70)));
        }
        drill.wait(90);
        for name in &keys {
            assert_eq!(drill.get(primary, name).as_deref(), Ok("11"), "{name}");
        }
    });
}

#[test]
fn new_value_keeps_its_expiry_unless_another_is_alive() {
    run_on_five(|drill, primary, side| {
        let deleted_lifetimes = [None, Some(Lifetime::Permanent), Some(Lifetime::RenewedForLong)];
        let keys = keys_for(&deleted_lifetimes);
        for (name, addition, lifetime) in &keys {
            let Some(lifetime) = lifetime else { continue };
            create(drill, primary, name, addition.update(drill, 9), *lifetime);
            assert_eq!(drill.write(primary, name, Mutation::Delete), Ok(()));
        }
        cut_off(drill, side);
        let short = Expiry::At(drill.in_seconds(70));
        for (name, addition, _) in &keys {
            for (number, node) in [(1, side[0]), (2, side[1])] {
                drill.update(node, name, addition.update(drill, number), short);
            }
        }
        drill.wait(50);
        for (name, addition, _) in &keys {
            assert_eq!(drill.get(primary, name), Ok(addition.expected(2)), "{name}");
        }
        drill.wait(40);
        for (name, _, lifetime) in &keys {
            assert_eq!(drill.get(primary, name).as_deref(), Ok(""), "{name}, {lifetime:?}");
        }
    });
}

#[test]
fn addition_to_an_expired_part_does_not_end_an_unseen_counter() {
    run_on_five(|drill, primary, side| {
        let mut keys = keys_for(&LIFETIMES);
        keys.retain(|(_, addition, _)| !matches!(addition, Addition::Insertion));
        for (name, addition, lifetime) in &keys {
            create(drill, primary, name, addition.update(drill, 1), *lifetime);
        }
        cut_off(drill, side);
        for (number, seconds) in [(9, 2), (2, 70)] {
            for (name, addition, _) in &keys {
                let expiry = Expiry::At(drill.in_seconds(seconds));
                drill.update(side[0], name, addition.update(drill, number), expiry);
            }
            drill.wait(4);
        }
        drill.wait(90);
        for (name, addition, lifetime) in &keys {
            assert_eq!(drill.get(primary, name), Ok(addition.expected(2)), "{name}, {lifetime:?}");
        }
    });
}

#[test]
fn addition_does_not_bring_back_an_unseen_value_that_has_expired() {
    run_on_five(|drill, primary, side| {
        let keys = keys_for(&[Expiry::Never, Expiry::At(drill.in_seconds(3_600))]);
        let numbers = BUCKETS.map(|bucket| key(bucket, "number"));
        let soon = Expiry::At(drill.in_seconds(20));
        for (name, addition, _) in &keys {
            drill.update(primary, name, addition.update(drill, 9), soon);
        }
        for name in &numbers {
            drill.set(primary, name, "10", Expiry::Never);
            drill.update(primary, name, add(1), Expiry::Never);
            let renewal = Mutation::Renew(Some(drill.in_seconds(20)));
            assert_eq!(drill.write(primary, name, renewal), Ok(()));
        }
        cut_off(drill, side);
        let numbers = numbers.map(|name| (name, Addition::Increment, Expiry::Never));
        for (number, node) in [(1, side[0]), (2, primary)] {
            for (name, addition, expiry) in keys.iter().chain(&numbers) {
                drill.update(node, name, addition.update(drill, number), *expiry);
            }
            drill.wait(60);
            for (name, addition, _) in keys.iter().chain(&numbers) {
                assert_eq!(drill.get(primary, name), Ok(addition.expected(number)), "{name}");
            }
        }
    });
}

#[test]
fn value_without_an_expiry_outlives_a_later_one_of_the_primaries() {
    run_on_five(|drill, primary, side| {
        let keys = keys_for(&[()]);
        cut_off(drill, side);
        for (name, addition, ()) in &keys {
            drill.update(side[0], name, addition.update(drill, 1), Expiry::Never);
        }
        drill.wait(1);
        let short = Expiry::At(drill.in_seconds(70));
        for (name, addition, ()) in &keys {
            drill.update(primary, name, addition.update(drill, 2), short);
        }
        drill.wait(90);
        for (name, addition, ()) in &keys {
            assert_eq!(drill.get(primary, name), Ok(addition.expected(2)), "{name}");
        }
    });
}

#[test]
fn addition_after_a_delete_does_not_end_an_unseen_value() {
    run_regions(&[3, 3], |drill| {
        let keys = keys_for(&[()]);
        for (name, addition, ()) in &keys {
            drill.update(0, name, addition.update(drill, 9), Expiry::Never);
            assert_eq!(drill.write(0, name, Mutation::Delete), Ok(()));
        }
        drill.wait(2);
        drill.split(&[3, 4, 5], 20);
        let short = Expiry::At(drill.in_seconds(70));
        for (number, node, expiry) in [(1, 0, Expiry::Never), (2, 3, short)] {
            for (name, addition, ()) in &keys {
                drill.update(node, name, addition.update(drill, number), expiry);
            }
            drill.wait(1);
        }
        drill.wait(90);
        for (name, addition, ()) in &keys {
            assert_eq!(drill.get(0, name), Ok(addition.expected(2)), "{name}");
        }
    });
}

#[test]
fn insertion_beside_the_last_removal_keeps_the_expiry() {
    run_regions(&[3, 3], |drill| {
        let keys = BUCKETS.map(|bucket| key(bucket, "cart"));
        let expiry = Expiry::At(drill.in_seconds(100));
        for name in &keys {
            drill.update(0, name, Addition::Insertion.update(drill, 9), expiry);
        }
        drill.wait(2);
        drill.split(&[3, 4, 5], 20);
        for name in &keys {
            drill.update(0, name, Update::Members([("9".into(), false)].into()), Expiry::Never);
            drill.update(3, name, Addition::Insertion.update(drill, 1), Expiry::Never);
        }
        for (seconds, expected) in [(70, r#"["1"]"#), (40, "")] {
            drill.wait(seconds);
            for name in &keys {
                assert_eq!(drill.get(0, name).as_deref(), Ok(expected), "{name}");
            }
        }
    });
}

#[track_caller]
fn assert_unavailable<T: std::fmt::Debug>(result: &Result<T, Error>) {
    assert!(result.as_ref().is_err_and(Error::is_unavailable), "{result:?}");
}

#[test]
fn insertion_into_an_expired_part_deletes_no_unseen_member() {
    run_on_five(|drill, primary, side| {
        let keys = BUCKETS.map(|bucket| key(bucket, "cart"));
        let insertion = |drill: &Drill, number| Addition::Insertion.update(drill, number);
        for name in &keys {
            create(drill, primary, name, insertion(drill, 1), Lifetime::RenewedForLong);
        }
        cut_off(drill, side);
        for name in &keys {
            drill.update(side[0], name, insertion(drill, 2), Expiry::At(drill.in_seconds(2)));
        }
        drill.wait(5);
        for name in &keys {
            for expiry in [Expiry::Never, Expiry::At(drill.in_seconds(100))] {
                let update = Mutation::Update(insertion(drill, 3), expiry);
                assert_unavailable(&drill.write(side[0], name, update));
            }
        }
        drill.wait(60);
        for name in &keys {
            assert_eq!(drill.get(primary, name), Ok(Addition::Insertion.expected(2)), "{name}");
        }
    });
}

#[test]
fn replacement_gives_its_expiry_to_an_unseen_value() {
    run_regions(&[3, 3], |drill| {
        let replacements = [
            (Addition::Increment, Document::Counter(5.into())),
            (Addition::Insertion, Document::Set(["new".into()].into())),
        ];
        let keys =
            replacements.each_ref().map(|(addition, _)| key("default", format!("{addition:?}")));
        drill.split(&[3, 4, 5], 20);
        for (name, (addition, document)) in keys.iter().zip(replacements) {
            drill.update(0, name, addition.update(drill, 1), Expiry::Never);
            drill.wait(1);
            drill.update(3, name, Update::Set(document), Expiry::At(drill.in_seconds(70)));
        }
        drill.wait(90);
        for name in &keys {
            assert_eq!(drill.get(0, name).as_deref(), Ok(""), "{name}");
        }
    });
}

#[test]
fn unseen_member_is_neither_missing_nor_removed() {
    let member =
        |name: &'static str, is_inserted| Update::Members([(name.into(), is_inserted)].into());
    run_on_five(|drill, primary, side| {
        let keys = BUCKETS.map(|bucket| key(bucket, "admins"));
        for name in &keys {
            drill.update(primary, name, member("old", true), Expiry::Never);
        }
        cut_off(drill, side);
        for name in &keys {
            drill.update(side[0], name, member("new", true), Expiry::Never);
            let [old, new] = ["old", "new"].map(|wanted| {
                let name = name.clone();
                drill.call(side[0], async move |db| {
                    db.members(&name, Kind::Set, &[wanted.into()]).await
                })
            });
            assert_unavailable(&old);
            assert!(matches!(new, Ok(Some(_))), "{new:?}");
            let removal = Mutation::Update(member("old", false), Expiry::Never);
            assert_unavailable(&drill.write(side[0], name, removal));
        }
    });
}

#[test]
fn part_of_a_counter_is_neither_taken_nor_copied() {
    run_on_five(|drill, primary, side| {
        let [source, target] = ["source", "target"].map(|name| key("redis.0", name));
        drill.update(primary, &source, add(5), Expiry::Never);
        cut_off(drill, side);
        drill.update(side[0], &source, add(1), Expiry::Never);
        let [from, to] = [source.clone(), target.clone()];
        let results = drill.call(side[0], async move |db| {
            let mut part = db.find(&from).await.expect("the fallbacks respond");
            let copied = db.copy(&from, &mut part, to).await.map(drop);
            [copied, db.remove_observed(from, part).await]
        });
        results.iter().for_each(assert_unavailable);
        drill.wait(60);
        assert_eq!(drill.get(primary, &source).as_deref(), Ok("6"));
        assert_eq!(drill.get(primary, &target).as_deref(), Ok(""));
    });
}

#[test]
fn delete_is_refused_unless_it_also_removes_unseen_data() {
    let put = |text: &'static str| {
        Mutation::Put(Value { bytes: text.into(), metadata: Metadata::default() }, Expiry::Never)
    };
    let insert = |name: &'static str| {
        Mutation::Update(Update::Members([(name.into(), true)].into()), Expiry::Never)
    };
    let increment = || Mutation::Add(1.into(), Expiry::Never);
    run_on_five(|drill, primary, side| {
        // The key, a write for each side, and whether the delete goes by the clock.
        let cases = [
            (key("default", "text"), [put("old"), put("new")], false),
            (key("redis.0", "text"), [put("old"), put("new")], true),
            (key("default", "counter"), [increment(), increment()], false),
            (key("redis.0", "counter"), [increment(), increment()], false),
            (key("default", "set"), [insert("old"), insert("new")], true),
            (key("redis.0", "set"), [insert("old"), insert("new")], true),
        ];
        for (name, [old, _], _) in &cases {
            assert_eq!(drill.write(primary, name, old.clone()), Ok(()));
        }
        cut_off(drill, side);
        for (name, [_, new], goes_by_clock) in &cases {
            assert_eq!(drill.write(side[0], name, new.clone()), Ok(()));
            let result = drill.write(side[0], name, Mutation::Delete);
            if *goes_by_clock {
                assert_eq!(result, Ok(()), "{name}");
            } else {
                assert_unavailable(&result);
            }
        }
        drill.wait(60);
        for (name, ..) in cases.iter().filter(|(.., goes_by_clock)| *goes_by_clock) {
            assert_eq!(drill.get(primary, name).as_deref(), Ok(""), "{name}");
        }
    });
}

#[test]
fn update_finds_the_renewal_that_two_returned_primaries_have_missed() {
    run_drill(5, 1, |drill| {
        let nodes = drill.nodes_for(&key("default", "any"));
        let keys = keys_for(&[()]);
        let soon = Expiry::At(drill.in_seconds(40));
        for (name, addition, ()) in &keys {
            drill.update(nodes[0], name, addition.update(drill, 1), soon);
        }
        drill.wait(1);
        drill.split(&nodes[..2], 60);
        drill.wait(25);
        let renewal = Mutation::Renew(Some(drill.in_seconds(3_600)));
        for (name, ..) in &keys {
            assert_eq!(drill.write(nodes[2], name, renewal.clone()), Ok(()));
        }
        // The third primary is back in reach, but the hints are not.
        for fallback in &nodes[3..] {
            drill.split(&[*fallback], 120);
        }
        drill.wait(35);
        let all = QuorumSettings { r: Some(Level::All), ..QuorumSettings::default() };
        while drill.call(nodes[0], async move |db| {
            db.with_quorum(all).get_row(key("default", "any")).await.is_err()
        }) {
            drill.advance(Duration::from_millis(10));
        }
        for (name, addition, ()) in &keys {
            drill.update(nodes[0], name, addition.update(drill, 2), Expiry::Never);
        }
        drill.wait(180);
        for (name, addition, ()) in &keys {
            assert_eq!(drill.get(nodes[2], name), Ok(addition.expected(2)), "{name}");
        }
    });
}

fn with_levels(r: u8, w: u8) -> QuorumSettings {
    QuorumSettings { r: Some(Level::Count(r)), w: Some(Level::Count(w)), ..Default::default() }
}

fn add_with(
    drill: &mut Drill,
    node: usize,
    quorum: QuorumSettings,
    name: &ObjectKey,
    addition: Addition,
) -> Result<(), Outcome> {
    let name = name.clone();
    let update = addition.update(drill, 2);
    drill.call(node, async move |db| {
        let result = db.with_quorum(quorum).update(&name, &update, Expiry::Never).await;
        result.map(drop).map_err(|error| error.outcome())
    })
}

/// Cuts off `side`, and renews a value at node `other`. After its old expiry, the side's first node tries an update.
/// Checks that the renewed value survives, and returns the update's outcome.
fn update_beyond_a_renewal(
    drill: &mut Drill,
    side: &[usize],
    other: usize,
    (name, addition, quorum): &(ObjectKey, Addition, QuorumSettings),
) -> Result<(), Outcome> {
    drill.update(other, name, addition.update(drill, 1), Expiry::At(drill.in_seconds(6)));
    drill.wait(1);
    // Unlike in `split`, no node notices this cut. Real ones take up to 20 s for a silent one.
    let until = drill.world.now.after(Duration::from_secs(30));
    for beyond in (0..drill.world.nodes.len()).filter(|node| !side.contains(node)) {
        for (from, to) in side.iter().flat_map(|&node| [(node, beyond), (beyond, node)]) {
            drill.world.network.cut(drill.world.now, Direction { from, to }, until);
        }
    }
    let renewal = Mutation::Renew(Some(drill.in_seconds(3_600)));
    assert_eq!(drill.write(other, name, renewal), Ok(()));
    drill.wait(7);
    let outcome = add_with(drill, side[0], *quorum, name, *addition);
    drill.split(side, 30);
    drill.wait(120);
    assert_eq!(drill.get(other, name), Ok(addition.expected(1)), "{name}");
    outcome
}

#[test]
fn lone_replica_does_not_clear_a_value_that_was_renewed_without_it() {
    for case in keys_for(&[QuorumSettings::default(), with_levels(1, 3)]) {
        run_drill(3, 1, |drill| {
            let outcome = update_beyond_a_renewal(drill, &[0], 1, &case);
            assert_eq!(outcome, Err(Outcome::Refused), "{case:?}");
        });
    }
}

#[test]
fn update_without_its_primaries_does_not_clear_a_renewed_value() {
    let two_primaries = QuorumSettings { pw: Some(Level::Count(2)), ..Default::default() };
    for addition in [Addition::Insertion, Addition::Tally] {
        let case = (key("default", "cart"), addition, two_primaries);
        run_drill(5, 1, |drill| {
            let nodes = drill.nodes_for(&case.0);
            let side = [nodes[0], nodes[3], nodes[4]];
            let outcome = update_beyond_a_renewal(drill, &side, nodes[1], &case);
            assert_eq!(outcome, Err(Outcome::Refused), "{case:?}");
        });
    }
}

#[test]
fn update_without_its_regions_does_not_clear_a_renewed_value() {
    for addition in [Addition::Insertion, Addition::Tally] {
        for r in [None, Some(Level::All)] {
            let case = (key("default", "cart"), addition, QuorumSettings { r, ..two_regions() });
            run_regions(&[3, 3], |drill| {
                assert!(update_beyond_a_renewal(drill, &[0, 1, 2], 3, &case).is_err(), "{case:?}");
            });
        }
    }
}

#[test]
fn last_replica_restarts_an_expired_value_if_one_is_enough_for_a_write() {
    let only_w = QuorumSettings { r: None, ..with_levels(1, 1) };
    run_drill(3, 1, |drill| {
        let keys = keys_for(&[only_w, with_levels(1, 1)]);
        for (name, addition, _) in &keys {
            drill.update(0, name, addition.update(drill, 1), Expiry::At(drill.in_seconds(10)));
        }
        drill.kill(&[1, 2]);
        drill.wait(30);
        for (name, addition, quorum) in &keys {
            assert_eq!(add_with(drill, 0, *quorum, name, *addition), Ok(()), "{name}");
        }
    });
}

#[test]
fn update_that_waits_for_two_regions_restarts_an_expired_value() {
    run_regions(&[3, 3], |drill| {
        let keys = keys_for(&[two_regions()]);
        for (name, addition, _) in &keys {
            drill.update(0, name, addition.update(drill, 1), Expiry::At(drill.in_seconds(3)));
        }
        drill.wait(4);
        for (name, addition, quorum) in &keys {
            assert_eq!(add_with(drill, 0, *quorum, name, *addition), Ok(()), "{name}");
        }
    });
}
