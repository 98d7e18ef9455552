//! A removed node's rows merge into the cluster exactly once, without resurrecting deleted data.

use std::time::Duration;

use futures_util::FutureExt;
use stator_core::object::{
    Amount, Cell, Container, CounterStep, Metadata, ObjectKey, Value, Writer,
};
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::effect::Input;
use stator_core::protocol::query::{Query, QueryId};
use stator_core::protocol::request::{GetResponse, NewValue, Precedence};
use stator_core::types::{Change, Edit};
use stator_db::{
    Db, DoubtfulPolicy, Receipt, ReplicaSummary, RescueOutcome, VersionVerdict, classify_version,
};
use stator_redis::Reply;

use super::{MAX_VALUE_BYTES, SingleNode};

struct Pair {
    removed: SingleNode,
    cluster: SingleNode,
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
        Self { removed: SingleNode::seeded(1), cluster: SingleNode::seeded(2) }
    }

    fn rescue(&self, key: &ObjectKey, if_doubtful: DoubtfulPolicy) -> RescueOutcome {
        let row = run_now(db(&self.removed).get_row(key.clone())).seen();
        run_now(db(&self.cluster).rescue(key, &row, if_doubtful))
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
    assert_eq!(pair.rescue(&head(), DoubtfulPolicy::Skip), RescueOutcome::Merged);
    assert_eq!(pair.rescue(&head(), DoubtfulPolicy::Skip), RescueOutcome::Known);
    // Extend the run of increments whose first part the cluster already has.
    send(&pair.removed, &["INCRBY k 2"]);
    assert_eq!(pair.rescue(&head(), DoubtfulPolicy::Skip), RescueOutcome::Merged);
    assert_eq!(pair.cluster.command(0, "GET k"), Reply::text("107"));
}

#[test]
fn rescued_string_keeps_its_time() {
    let pair = Pair::new();
    pair.cluster.state().millis += 1_000;
    for value in ["first", "second"] {
        send(&pair.removed, &[&format!("SET k {value}")]);
        assert_eq!(pair.rescue(&head(), DoubtfulPolicy::Skip), RescueOutcome::Merged);
        assert_eq!(pair.cluster.command(0, "GET k"), Reply::text(value));
    }
    send(&pair.cluster, &["DEL k"]);
    assert_eq!(pair.rescue(&head(), DoubtfulPolicy::Skip), RescueOutcome::Known);
}

/// Older nodes can't merge a plain value, so a rescue beside them puts a copy with a new version.
#[test]
fn deleted_copy_of_earlier_rescue_stays_deleted() {
    use VersionVerdict::{Doubtful, Known, Restore};

    let (pair, cart) = (Pair::new(), ObjectKey::from_names("carts", "alice").expect("a name"));
    let put = |node: &SingleNode, text: &'static str| {
        let value = NewValue::Value(Value { bytes: text.into(), metadata: Metadata::default() });
        run_now(db(node).put_row(cart.clone(), None, value, Precedence::Newest));
    };
    let read = |node: &SingleNode| run_now(db(node).get_row(cart.clone()));
    let verdict = |receipts: Option<&[Receipt]>| {
        let (row, GetResponse { state, round, .. }) =
            (read(&pair.removed).seen(), read(&pair.cluster));
        let replicas =
            [ReplicaSummary { round, vector: state.vector().clone(), versions: Vec::new() }];
        classify_version(&row.state.siblings()[0], &row, row.state.rule(), receipts, &replicas)
    };
    put(&pair.removed, "apple");
    let started = [Receipt {
        vector: read(&pair.removed).state.vector().clone(),
        skipped: Vec::new(),
        written_at: read(&pair.removed).state.newest_stamp().wall(),
        cluster: read(&pair.cluster).state.vector().clone(),
        is_finished: false,
        copy: None,
    }];
    assert_eq!([Some(&[][..]), None, Some(&started)].map(verdict), [Restore; 3]);
    put(&pair.cluster, "apple");
    let cluster = read(&pair.cluster).state.vector().clone();
    let finished = [Receipt { cluster, is_finished: true, ..started[0].clone() }];
    run_now(db(&pair.cluster).delete(cart.clone(), read(&pair.cluster).context));
    assert_eq!(
        [None, Some(&started[..]), Some(&finished)].map(verdict),
        [Doubtful, Doubtful, Known]
    );
}

#[test]
fn rescued_hash_keeps_expiry_and_newer_fields() {
    let pair = Pair::new();
    send(&pair.removed, &["HSET k a old b old", "HINCRBY k n 2", "EXPIRE k 1000"]);
    pair.cluster.state().millis += 100;
    send(&pair.cluster, &["HSET k a new", "HINCRBY k n 3"]);
    pair.rescue_members(Container::Map, &["a", "b", "n"]);
    let fields = ["new", "old", "5"].map(Reply::text).into();
    assert_eq!(pair.cluster.command(0, "HMGET k a b n"), Reply::Array(fields));
    assert_eq!(pair.cluster.command(0, "TTL k"), Reply::Integer(1000));
}

#[test]
fn deleted_members_stay_deleted() {
    let pair = Pair::new();
    send(&pair.removed, &["SADD k a b c"]);
    assert_eq!(pair.rescue_members(Container::Set, &["a", "b"]), [RescueOutcome::Merged; 2]);
    send(&pair.cluster, &["SREM k a"]);
    assert_eq!(pair.rescue_members(Container::Set, &["a", "b"]), [RescueOutcome::Known; 2]);
    assert_eq!(pair.cluster.command(0, "SCARD k"), Reply::Integer(1));
    // The cluster never had the row for `c`, but its delete still covers `c`, because the head records the
    // insertion.
    send(&pair.cluster, &["DEL k", "SADD k d"]);
    assert_eq!(pair.rescue_members(Container::Set, &["a", "b", "c"]), [RescueOutcome::Known; 3]);
    assert_eq!(pair.cluster.command(0, "SCARD k"), Reply::Integer(1));
}

#[test]
fn row_from_earlier_round_is_merged_only_on_request() {
    let pair = Pair::new();
    send(&pair.removed, &["INCRBY k 5"]);
    pair.pass_collection_round();
    assert_eq!(pair.rescue(&head(), DoubtfulPolicy::Skip), RescueOutcome::Doubtful);
    assert_eq!(pair.cluster.command(0, "EXISTS k"), Reply::Integer(0));
    assert_eq!(pair.rescue(&head(), DoubtfulPolicy::Merge), RescueOutcome::Merged);
    assert_eq!(pair.cluster.command(0, "GET k"), Reply::text("5"));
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
