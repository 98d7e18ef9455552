//! A removed node's rows merge into the cluster exactly once, without resurrecting deleted data.

use std::time::Duration;

use futures_util::FutureExt;
use stator_core::feature::DataFormat;
use stator_core::object::{Amount, Cell, ConflictRule, Container, CounterStep, ObjectKey, Writer};
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::effect::Input;
use stator_core::protocol::query::{Query, QueryId};
use stator_core::protocol::request::{NewValue, Precedence};
use stator_core::time::Stamp;
use stator_core::types::{Change, Document, Edit, Head, Update, member_value};
use stator_db::RescueOutcome::{Conflict, DeleteIgnored, Doubtful, Known, Merged, Superseded};
use stator_db::{
    Db, DoubtfulPolicy, Expiry, Mutation, Preconditions, RescueConflict, RescueOutcome, RescuedRow,
    RowSource,
};
use stator_redis::Reply;

use super::{MAX_VALUE_BYTES, SingleNode};

struct Pair {
    removed: SingleNode,
    cluster: SingleNode,
    source: RowSource,
}

fn db(node: &SingleNode) -> Db<'_> {
    Db::new(node, Duration::from_secs(2), MAX_VALUE_BYTES)
}

fn run_now<T>(call: impl Future<Output = Result<T, stator_db::Error>>) -> T {
    call.now_or_never().expect("nothing waits").expect("it succeeds")
}

fn head() -> ObjectKey {
    ObjectKey::from_names("redis.0", "k").expect("a name")
}

fn member(container: Container, name: &str) -> ObjectKey {
    head().member_key(container, name.as_bytes())
}

/// Sends commands, each a millisecond after the last.
fn send(node: &SingleNode, lines: &[&str]) {
    for line in lines {
        node.state().millis += 1;
        let reply = node.command(0, line);
        assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
    }
}

impl Pair {
    fn new() -> Self {
        Self::with_formats(DataFormat::CURRENT, DataFormat::CURRENT)
    }

    /// Nodes that delete collections by floors, and renew plain values with new versions.
    fn before_third_format() -> Self {
        Self::with_formats(DataFormat::SECOND, DataFormat::FIRST)
    }

    fn with_formats(removed: DataFormat, cluster: DataFormat) -> Self {
        Self {
            removed: SingleNode::with_format(1, removed),
            cluster: SingleNode::with_format(2, cluster),
            source: RowSource::Member,
        }
    }

    fn row(&self, key: &ObjectKey) -> RescuedRow {
        let state = run_now(db(&self.removed).get_row(key.clone())).state;
        RescuedRow { state, source: self.source, ..RescuedRow::default() }
    }

    fn rescue(&self, key: &ObjectKey, if_doubtful: DoubtfulPolicy) -> RescueOutcome {
        run_now(db(&self.cluster).rescue(key, &self.row(key), if_doubtful))
    }

    fn rescue_row(&self, key: &ObjectKey, row: &RescuedRow) -> RescueOutcome {
        run_now(db(&self.cluster).rescue(key, row, DoubtfulPolicy::Skip))
    }

    fn rescue_members(&self, container: Container, names: &[&str]) -> Vec<RescueOutcome> {
        self.rescue(&head(), DoubtfulPolicy::Skip);
        names
            .iter()
            .map(|name| self.rescue(&member(container, name), DoubtfulPolicy::Skip))
            .collect()
    }

    fn pass_collection_round(&self) {
        let query = Query::RaiseRounds(CollectRound(5));
        self.cluster.state().step(Input::Query { id: QueryId(1), query });
    }
}

#[test]
fn repeated_rescue_applies_increments_once() {
    let pair = Pair::new();
    send(&pair.removed, &["INCRBY k 5"]);
    send(&pair.cluster, &["INCRBY k 100"]);
    assert_eq!(pair.rescue(&head(), DoubtfulPolicy::Skip), Merged);
    assert_eq!(pair.rescue(&head(), DoubtfulPolicy::Skip), Known);
    // Extend the run of increments whose first part the cluster already has.
    send(&pair.removed, &["INCRBY k 2"]);
    assert_eq!(pair.rescue(&head(), DoubtfulPolicy::Skip), Merged);
    assert_eq!(pair.cluster.command(0, "GET k"), Reply::text("107"));
}

#[test]
fn rescued_string_keeps_its_time() {
    let pair = Pair::new();
    pair.cluster.state().millis += 1_000;
    for value in ["first", "second"] {
        send(&pair.removed, &[&format!("SET k {value}")]);
        assert_eq!(pair.rescue(&head(), DoubtfulPolicy::Skip), Merged);
        assert_eq!(pair.cluster.command(0, "GET k"), Reply::text(value));
    }
    send(&pair.cluster, &["DEL k"]);
    assert_eq!(pair.rescue(&head(), DoubtfulPolicy::Skip), Known);
}

#[test]
fn value_behind_later_write_is_reported() {
    let outcomes = [
        (RowSource::Member, Superseded),
        (RowSource::Foreign, Conflict(RescueConflict::OtherValue)),
    ];
    for (source, expected) in outcomes {
        for line in ["SET k later", "SADD k later", "INCR k"] {
            let pair = Pair { source, ..Pair::new() };
            send(&pair.removed, &["SET k v"]);
            pair.cluster.state().millis += 100;
            send(&pair.cluster, &[line]);
            assert_eq!(pair.rescue(&head(), DoubtfulPolicy::Merge), expected, "{line}");
        }
    }
}

#[test]
fn typed_value_hides_no_other_type() {
    let writes = ["SET k text", "INCR k", "SADD k a", "HSET k a b", "ZADD k 1 a"];
    for ours in writes {
        for theirs in writes[1..].iter().filter(|theirs| **theirs != ours) {
            let pair = Pair::new();
            send(&pair.cluster, &[ours]);
            pair.removed.state().millis += 100;
            send(&pair.removed, &[theirs]);
            let outcome = pair.rescue(&head(), DoubtfulPolicy::Skip);
            let is_reported = matches!(outcome, Superseded | Conflict(RescueConflict::OtherType));
            assert!(is_reported, "{theirs} over {ours}: {outcome:?}");
        }
    }
}

/// Applies an update on each side, the cluster's last.
fn concurrent_updates(theirs: &Update, ours: &Update) -> Pair {
    let pair = Pair::new();
    run_now(db(&pair.removed).update(&head(), theirs, Expiry::Never));
    pair.cluster.state().millis += 100;
    run_now(db(&pair.cluster).update(&head(), ours, Expiry::Never));
    pair
}

fn register(text: &'static str) -> Update {
    Update::Set(Document::Register(text.into()))
}

#[test]
fn field_neither_hides_other_type_nor_loses_unreported() {
    let in_field = |update| Update::Fields([("f".into(), Some(update))].into());
    let add = |number: i64| Update::add(number.into());
    let other_type = Conflict(RescueConflict::OtherType);
    let cases = [
        (register("text"), add(100), other_type),
        (Update::Max(1), register("text"), other_type),
        (add(10), register("text"), Superseded),
        (register("older"), register("later"), Superseded),
        (register("5"), add(100), Merged),
        (add(10), add(100), Merged),
    ];
    for (mut theirs, mut ours, expected) in cases {
        for _depth in 1..=2 {
            (theirs, ours) = (in_field(theirs), in_field(ours));
            let outcomes =
                concurrent_updates(&theirs, &ours).rescue_members(Container::Map, &["f"]);
            assert_eq!(outcomes, [expected], "{theirs:?} over {ours:?}");
        }
    }
}

fn in_nested_map(fields: &[(&'static str, Update)]) -> Update {
    let fields = fields.iter().map(|(name, update)| ((*name).into(), Some(update.clone())));
    Update::Fields([("f".into(), Some(Update::Fields(fields.collect())))].into())
}

/// Checks the registers of the nested map in the cluster.
fn assert_nested_map(pair: &Pair, expected: [(&'static str, &'static str); 2]) {
    let state = run_now(db(&pair.cluster).get_row(member(Container::Map, "f"))).state;
    let fields = expected.map(|(name, text)| (name.into(), Document::Register(text.into())));
    assert_eq!(member_value(&state, Stamp::default()), Some(Document::Map(fields.into())));
}

#[test]
fn losing_field_is_reported_although_its_neighbour_merges() {
    let theirs = in_nested_map(&[("a", register("older")), ("b", register("new"))]);
    let mut pair = concurrent_updates(&theirs, &in_nested_map(&[("a", register("later"))]));
    pair.source = RowSource::Foreign;
    assert_eq!(pair.rescue_members(Container::Map, &["f"]), [Conflict(RescueConflict::OtherValue)]);
    pair.source = RowSource::Member;
    assert_eq!(pair.rescue_members(Container::Map, &["f"]), [Superseded]);
    assert_nested_map(&pair, [("a", "later"), ("b", "new")]);
}

#[test]
fn field_changes_type_although_cluster_wrote_its_neighbour() {
    let pair = Pair::new();
    let update = |node: &SingleNode, fields: &[_]| {
        node.state().millis += 1;
        run_now(db(node).update(&head(), &in_nested_map(fields), Expiry::Never));
    };
    update(&pair.removed, &[("a", Update::Max(1)), ("b", register("old"))]);
    assert_eq!(pair.rescue_members(Container::Map, &["f"]), [Merged]);
    update(&pair.removed, &[("a", register("text"))]);
    update(&pair.cluster, &[("b", register("new"))]);
    assert_eq!(pair.rescue_members(Container::Map, &["f"]), [Merged]);
    assert_nested_map(&pair, [("a", "text"), ("b", "new")]);
}

#[test]
fn register_or_number_behind_later_typed_value_is_reported() {
    let pair = concurrent_updates(&register("older"), &register("later"));
    assert_eq!(pair.rescue(&head(), DoubtfulPolicy::Skip), Superseded);
    let pair = concurrent_updates(&register("older"), &Update::Set(Document::Counter(500.into())));
    send(&pair.removed, &["SET k 30"]);
    assert_eq!(pair.rescue(&head(), DoubtfulPolicy::Skip), Superseded);
}

#[test]
fn increments_are_not_added_to_total_that_was_set_later() {
    let pair = Pair::new();
    send(&pair.removed, &["INCRBY k 5"]);
    pair.cluster.state().millis += 100;
    let restore = Update::Set(Document::Counter(5.into()));
    run_now(db(&pair.cluster).update(&head(), &restore, Expiry::Never));
    assert_eq!(pair.rescue(&head(), DoubtfulPolicy::Merge), RescueOutcome::MayBeCounted);
}

#[test]
fn later_renewal_of_older_set_does_not_hide_value() {
    let pair = Pair::new();
    send(&pair.cluster, &["SADD k old"]);
    pair.removed.state().millis += 100;
    send(&pair.removed, &["SET k new"]);
    pair.cluster.state().millis += 200;
    send(&pair.cluster, &["EXPIRE k 1000"]);
    assert_eq!(pair.rescue(&head(), DoubtfulPolicy::Skip), Merged);
    assert_eq!(pair.cluster.command(0, "GET k"), Reply::text("new"));
}

/// Two renewals outrank one, whenever they were made.
#[test]
fn concurrent_renewal_never_replaces_clusters() {
    let cases = [
        ("PERSIST k", Superseded, -1),
        ("GETDEL k", Superseded, -2),
        ("EXPIRE k 10", Conflict(RescueConflict::OtherExpiry), 10),
        ("PING", Merged, 60),
    ];
    for (line, expected, ttl) in cases {
        let pair = Pair::before_third_format();
        send(&pair.removed, &["SET k v EX 1000"]);
        pair.rescue(&head(), DoubtfulPolicy::Skip);
        send(&pair.removed, &["EXPIRE k 50", "EXPIRE k 60"]);
        pair.cluster.state().millis += 100;
        send(&pair.cluster, &[line]);
        assert_eq!(pair.rescue(&head(), DoubtfulPolicy::Skip), expected, "{line}");
        assert_eq!(pair.cluster.command(0, "TTL k"), Reply::Integer(ttl), "{line}");
    }
}

#[test]
fn renewal_with_a_stamp_is_rescued_unless_clusters_is_later() {
    // Each case has the cluster's command, how much later it came, and whether the cluster is upgraded.
    let cases = [
        ("PING", 100, true, Merged, 60),
        ("EXPIRE k 10", 0, true, Merged, 60),
        ("EXPIRE k 10", 100, true, Known, 10),
        ("GETDEL k", 0, true, Known, -2),
        ("PING", 100, false, Conflict(RescueConflict::OldMembers), 1_000),
    ];
    for (line, delay, is_upgraded, expected, ttl) in cases {
        let format = if is_upgraded { DataFormat::THIRD } else { DataFormat::SECOND };
        let pair = Pair::with_formats(DataFormat::THIRD, format);
        send(&pair.removed, &["SET k v EX 1000"]);
        pair.rescue(&head(), DoubtfulPolicy::Skip);
        pair.removed.state().millis += 10;
        send(&pair.removed, &["EXPIRE k 50", "EXPIRE k 60"]);
        pair.cluster.state().millis += delay;
        send(&pair.cluster, &[line]);
        let outcome = pair.rescue(&head(), DoubtfulPolicy::Skip);
        assert_eq!(outcome, expected, "{line} after {delay} ms");
        assert_eq!(pair.cluster.command(0, "TTL k"), Reply::Integer(ttl), "{line}");
    }
}

#[test]
fn expired_counter_does_not_expire_clusters() {
    let (pair, key) = (Pair::new(), ObjectKey::from_names("likes", "post").expect("a name"));
    let add = |node, expiry| run_now(db(node).update(&key, &Update::add(1.into()), expiry));
    add(&pair.cluster, Expiry::Never);
    pair.removed.state().millis += 100;
    add(&pair.removed, Expiry::Never);
    let removed = db(&pair.removed);
    let renewal = Mutation::Renew(Some(removed.now().after(Duration::from_secs(1))));
    run_now(removed.write(key.clone(), renewal, Preconditions::default()));
    run_now(removed.set(key.clone(), "text".into(), Expiry::Never));
    pair.cluster.state().millis += 5_000;
    assert_eq!(pair.rescue(&key, DoubtfulPolicy::Skip), Conflict(RescueConflict::ExpiredValue));
}

#[test]
fn foreign_number_is_not_added_to_restored_total() {
    for line in ["SET k 5", "INCRBY k 5"] {
        let pair = Pair { source: RowSource::Foreign, ..Pair::new() };
        send(&pair.removed, &[line]);
        pair.cluster.state().millis += 100;
        send(&pair.cluster, &["INCRBY k 5"]);
        assert_eq!(pair.rescue(&head(), DoubtfulPolicy::Merge), RescueOutcome::MayBeCounted);
        assert_eq!(pair.cluster.command(0, "GET k"), Reply::text("5"));
    }
}

#[test]
fn newer_strong_value_of_second_node_is_reported() {
    let (pair, lock) = (Pair::new(), ObjectKey::from_names("strong.locks", "l").expect("a name"));
    let [older, newer] = ["older", "newer"].map(|text| {
        pair.removed.state().millis += 1;
        run_now(db(&pair.removed).set(lock.clone(), text.into(), Expiry::Never));
        pair.row(&lock)
    });
    pair.cluster.state().millis += 100;
    let rescue = |row| run_now(db(&pair.cluster).rescue(&lock, row, DoubtfulPolicy::Merge));
    let conflict = Conflict(RescueConflict::OtherStrongState);
    assert_eq!([&older, &older, &newer].map(rescue), [Merged, Known, conflict]);
}

#[test]
fn rescued_hash_keeps_expiry_and_newer_fields() {
    let pair = Pair::new();
    send(&pair.removed, &["HSET k a old b old", "HINCRBY k n 2", "EXPIRE k 1000"]);
    pair.cluster.state().millis += 100;
    send(&pair.cluster, &["HSET k a new", "HINCRBY k n 3"]);
    assert_eq!(pair.rescue_members(Container::Map, &["a", "b", "n"]), [Superseded, Merged, Merged]);
    let fields = ["new", "old", "5"].map(Reply::text).into();
    assert_eq!(pair.cluster.command(0, "HMGET k a b n"), Reply::Array(fields));
    assert_eq!(pair.cluster.command(0, "TTL k"), Reply::Integer(1000));
}

#[test]
fn only_clusters_clock_expires_rescued_members() {
    for (elapsed, expected) in [(0, Merged), (60_000, Known)] {
        let (pair, key) = (Pair::new(), member(Container::Set, "a"));
        send(&pair.removed, &["SADD k a", "EXPIRE k 10"]);
        let old_head = Head::from_state(&pair.row(&head()).state);
        let row = RescuedRow { head_expires_at: old_head.expires_at, ..pair.row(&key) };
        assert!(stator_db::has_value(&key, &row.state, Some(&old_head)));
        pair.cluster.state().millis += elapsed;
        send(&pair.cluster, &["SADD k b"]);
        assert_eq!(pair.rescue_row(&key, &row), expected);
    }
}

#[test]
fn rescue_brings_no_last_write_wins_into_bucket_with_siblings() {
    let cases = [
        (&["SET k 5"][..], Merged),
        (&["SET k 5", "DEL k", "SADD k a"], Conflict(RescueConflict::OtherRule)),
    ];
    for (lines, expected) in cases {
        let pair = Pair { source: RowSource::Foreign, ..Pair::new() };
        send(&pair.removed, lines);
        let key = ObjectKey::from_names("default", "k").expect("a name");
        let (db, row) = (db(&pair.cluster), pair.row(&head()));
        assert_eq!(run_now(db.rescue(&key, &row, DoubtfulPolicy::Merge)), expected);
        assert_ne!(run_now(db.get_row(key)).state.rule(), ConflictRule::LastWriteWins);
    }
}

#[test]
fn only_renewal_of_live_collection_prolongs_its_members() {
    let cases = [
        (&["SREM k old"][..], true, [Known; 2]),
        (&["SREM k old", "SADD k new"], false, [Conflict(RescueConflict::Refilled), Doubtful]),
        (&["SREM k old", "SADD k new", "EXPIRE k 5000"], false, [Merged, Doubtful]),
        (&["DEL k", "SADD k new"], false, [Merged; 2]),
        // A hint has only the head.
        (&["PERSIST k"], true, [Merged, Doubtful]),
    ];
    for (lines, is_empty, outcomes) in cases {
        for (elapsed, expected) in [0, 20_000].into_iter().zip(outcomes) {
            let pair = Pair::before_third_format();
            send(&pair.removed, &["SADD k old", "EXPIRE k 10"]);
            pair.rescue_members(Container::Set, &["old"]);
            send(&pair.removed, lines);
            pair.cluster.state().millis += elapsed;
            let row = RescuedRow { is_empty, ..pair.row(&head()) };
            let outcome = pair.rescue_row(&head(), &row);
            assert_eq!(outcome, expected, "{lines:?}");
            pair.cluster.state().millis += 20_000;
            let is_renewed = expected == Merged && !lines.contains(&"DEL k");
            assert_eq!(
                pair.cluster.command(0, "SISMEMBER k old"),
                Reply::Integer(is_renewed.into())
            );
        }
    }
}

#[test]
fn renewal_prolongs_no_member_that_node_had_removed() {
    for (source, renewal) in
        [(RowSource::Member, "PERSIST k"), (RowSource::Diverged, "EXPIRE k 99")]
    {
        let pair = Pair { source, ..Pair::new() };
        let (removed, is_member) = (member(Container::Set, "a"), source == RowSource::Member);
        send(&pair.removed, &["SADD k a b", "EXPIRE k 10"]);
        pair.rescue_members(Container::Set, &["a", "b"]);
        send(&pair.removed, &["SREM k a", renewal]);
        assert_eq!(pair.rescue(&removed, DoubtfulPolicy::Skip), DeleteIgnored);
        let row = RescuedRow { has_ignored_removal: is_member, ..pair.row(&head()) };
        assert_eq!(pair.rescue_row(&head(), &row), Doubtful);
        assert_eq!(pair.cluster.command(0, "TTL k"), Reply::Integer(10));

        send(&pair.cluster, &["SREM k a"]);
        assert_eq!(pair.rescue(&removed, DoubtfulPolicy::Skip), Known);
        let policy = if is_member { DoubtfulPolicy::Skip } else { DoubtfulPolicy::Merge };
        assert_eq!(pair.rescue(&head(), policy), Merged);
    }
}

#[test]
fn delete_is_reported_while_cluster_has_the_deleted_value() {
    for write in ["SET k v", "INCR k", "SADD k a"] {
        for delete in ["DEL k", "PEXPIRE k 5"] {
            let pair = Pair::new();
            send(&pair.removed, &[write]);
            pair.rescue_members(Container::Set, &["a"]);
            send(&pair.removed, &[delete]);
            pair.cluster.state().millis += 100;
            // That delete is in the member's row.
            let is_exact = (write, delete) == ("SADD k a", "DEL k");
            let key = if is_exact { member(Container::Set, "a") } else { head() };
            let rescue = || pair.rescue(&key, DoubtfulPolicy::Merge);
            assert_eq!(rescue(), DeleteIgnored, "{write}, {delete}");
            assert_eq!(pair.cluster.command(0, "EXISTS k"), Reply::Integer(1));
            for line in ["DEL k", "SET k later"] {
                send(&pair.cluster, &[line]);
                assert_eq!(rescue(), Known, "{write}, {delete}, {line}");
            }
        }
    }
}

#[test]
fn delete_of_collection_is_reported_only_while_it_covers_members() {
    for (refill, is_empty) in [(&[][..], false), (&["SADD k x", "SREM k x"], true)] {
        let pair = Pair::before_third_format();
        send(&pair.removed, &["SADD k a"]);
        pair.rescue_members(Container::Set, &["a"]);
        send(&pair.removed, &[&["DEL k"], refill].concat());
        let row = RescuedRow { is_empty, ..pair.row(&head()) };
        pair.cluster.state().millis += 100;
        for (line, expected) in
            [("SADD k b", DeleteIgnored), ("SREM k a", Known), ("SREM k b", Known)]
        {
            send(&pair.cluster, &[line]);
            assert_eq!(pair.rescue_row(&head(), &row), expected, "{refill:?}, {line}");
        }
    }
}

#[test]
fn removal_from_nested_map_is_reported_until_write_carries_it() {
    let (pair, key) = (Pair::new(), member(Container::Map, "f"));
    let update =
        |update: Update| run_now(db(&pair.removed).update(&head(), &update, Expiry::Never));
    let check = || run_now(db(&pair.cluster).check_delete(&key, &pair.row(&key).state));
    update(in_nested_map(&[("a", register("1")), ("b", register("2"))]));
    assert_eq!(pair.rescue_members(Container::Map, &["f"]), [Merged]);
    update(Update::Fields(
        [("f".into(), Some(Update::Fields([("a".into(), None)].into())))].into(),
    ));
    assert_eq!([check(), pair.rescue(&key, DoubtfulPolicy::Skip)], [DeleteIgnored; 2]);
    update(in_nested_map(&[("c", register("3"))]));
    assert_eq!([check(), pair.rescue(&key, DoubtfulPolicy::Skip)], [Known, Merged]);
    assert_nested_map(&pair, [("b", "2"), ("c", "3")]);
}

#[test]
fn emptied_map_hides_no_value_that_is_rescued_next() {
    let mut pair = Pair::new();
    send(&pair.removed, &["HSET k a b", "HDEL k a"]);
    let row = RescuedRow { is_empty: true, ..pair.row(&head()) };
    assert_eq!(pair.rescue_row(&head(), &row), Known);
    pair.removed = SingleNode::seeded(3);
    send(&pair.removed, &["INCR k"]);
    assert_eq!(pair.rescue(&head(), DoubtfulPolicy::Skip), Merged);
}

#[test]
fn deleted_members_stay_deleted() {
    let pair = Pair::before_third_format();
    send(&pair.removed, &["SADD k a b c"]);
    assert_eq!(pair.rescue_members(Container::Set, &["a", "b"]), [Merged; 2]);
    send(&pair.cluster, &["SREM k a"]);
    assert_eq!(pair.rescue_members(Container::Set, &["a", "b"]), [Known; 2]);
    assert_eq!(pair.cluster.command(0, "SCARD k"), Reply::Integer(1));
    // The cluster never had the row for `c`, but its delete still covers `c`, because the head records the
    // insertion.
    send(&pair.cluster, &["DEL k", "SADD k d"]);
    assert_eq!(pair.rescue_members(Container::Set, &["a", "b", "c"]), [Known, Known, Superseded]);
    assert_eq!(pair.cluster.command(0, "SCARD k"), Reply::Integer(1));
}

#[test]
fn exact_delete_is_neither_applied_nor_undone() {
    let pair = Pair::new();
    send(&pair.removed, &["SADD k a", "EXPIRE k 10"]);
    assert_eq!(pair.rescue_members(Container::Set, &["a"]), [Merged]);
    send(&pair.removed, &["DEL k"]);
    assert_eq!(pair.rescue(&head(), DoubtfulPolicy::Merge), Known);
    assert_eq!(pair.rescue_members(Container::Set, &["a"]), [DeleteIgnored]);
    assert_eq!(pair.cluster.command(0, "TTL k"), Reply::Integer(10));

    let pair = Pair::new();
    send(&pair.removed, &["SADD k a"]);
    pair.rescue_members(Container::Set, &["a"]);
    send(&pair.cluster, &["DEL k"]);
    send(&pair.removed, &["SADD k unseen"]);
    assert_eq!(pair.rescue_members(Container::Set, &["a", "unseen"]), [Known, Merged]);
    assert_eq!(pair.cluster.command(0, "SCARD k"), Reply::Integer(1));
}

#[test]
fn replacement_is_rescued_whole_or_not_at_all() {
    for first_write in ["HSET k role admin", "HINCRBY k role 5"] {
        let pair = Pair::new();
        send(&pair.removed, &[first_write, "EXPIRE k 10"]);
        pair.rescue_members(Container::Map, &["role"]);
        send(&pair.cluster, &["HSET k unseen 1"]);
        send(&pair.removed, &["DEL k", "HSET k name ann"]);
        let dropped = member(Container::Map, "role");
        let row = RescuedRow { is_replaced: true, ..pair.row(&dropped) };
        let head_expires_at = Some(db(&pair.cluster).now());
        let expired = RescuedRow { head_expires_at, ..row.clone() };
        assert_eq!(pair.rescue_row(&dropped, &expired), DeleteIgnored);
        pair.pass_collection_round();
        assert_eq!(pair.rescue_row(&dropped, &row), Doubtful);

        let row = RescuedRow { round: CollectRound(5), removals: Some(0), ..row };
        assert_eq!([(); 2].map(|()| pair.rescue_row(&dropped, &row)), [Merged, Known]);
        for key in [head(), member(Container::Map, "name")] {
            assert_eq!(pair.rescue(&key, DoubtfulPolicy::Merge), Merged);
        }
        for (line, expected) in [("HEXISTS k role", 0), ("HLEN k", 2), ("TTL k", -1)] {
            assert_eq!(pair.cluster.command(0, line), Reply::Integer(expected), "{line}");
        }
    }
}

#[test]
fn replacement_outlives_the_old_expiry_and_an_older_nodes_rescue() {
    let pair = Pair::new();
    let [old, late, new] = ["old", "late", "new"].map(|name| member(Container::Set, name));
    send(&pair.removed, &["SADD k old", "EXPIRE k 10"]);
    pair.rescue_members(Container::Set, &["old"]);
    send(&pair.removed, &["SADD k late"]);
    let from_older_node = pair.row(&late);
    send(&pair.removed, &["DEL k", "SADD k new", "EXPIRE k 9000"]);
    pair.cluster.state().millis += 20_000;
    for key in [&old, &late] {
        let row = RescuedRow { is_replaced: true, ..pair.row(key) };
        assert_eq!(pair.rescue_row(key, &row), Merged);
    }
    for key in [head(), new] {
        assert_eq!(pair.rescue(&key, DoubtfulPolicy::Skip), Merged);
    }
    assert_eq!(pair.rescue_row(&late, &from_older_node), Known);
    assert_eq!(pair.cluster.command(0, "SCARD k"), Reply::Integer(1));
}

#[test]
fn row_from_earlier_round_is_merged_only_on_request() {
    let pair = Pair::new();
    send(&pair.removed, &["INCRBY k 5"]);
    pair.pass_collection_round();
    assert_eq!(pair.rescue(&head(), DoubtfulPolicy::Skip), Doubtful);
    assert_eq!(pair.cluster.command(0, "EXISTS k"), Reply::Integer(0));
    assert_eq!(pair.rescue(&head(), DoubtfulPolicy::Merge), Merged);
    assert_eq!(pair.cluster.command(0, "GET k"), Reply::text("5"));
}

/// Under 0.2.0, a removed leader and its successor may each have begun round 5.
#[test]
fn equal_round_proves_nothing_before_upgrade_is_complete() {
    let pair = Pair::new();
    send(&pair.removed, &["SET k v"]);
    pair.pass_collection_round();
    for (removals, expected) in [(None, Doubtful), (Some(0), Merged)] {
        let row = RescuedRow { round: CollectRound(5), removals, ..pair.row(&head()) };
        assert_eq!(pair.rescue_row(&head(), &row), expected);
    }
}

#[test]
fn possibly_folded_increments_are_never_added() {
    let pair = Pair::new();
    send(&pair.removed, &["INCRBY k 5"]);
    let total = Amount::parse(b"5").expect("a number");
    let sum = Cell::Count(CounterStep { writer: Writer::Folded, run: 1, sequence: 1, total });
    let change = Box::new(Change { edits: vec![Edit::Write(None, sum)], ..Change::default() });
    run_now(db(&pair.cluster).put_row(head(), None, NewValue::Typed(change), Precedence::Newest));
    pair.pass_collection_round();
    assert_eq!(pair.rescue(&head(), DoubtfulPolicy::Merge), RescueOutcome::MayBeCounted);
    assert_eq!(pair.cluster.command(0, "GET k"), Reply::text("5"));
}
