//! Runs Redis commands on one real shard, checking their replies against a model and counting their
//! operations.

#[path = "redis/budget.rs"]
mod budget;
#[path = "redis/rescue.rs"]
mod rescue;
#[path = "redis/scripts.rs"]
mod scripts;
#[path = "redis/transactions.rs"]
mod transactions;

use std::collections::VecDeque;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use stator_core::feature::DataFormat;
use stator_core::membership::admin::{AdminResponse, AdminResult};
use stator_core::object::ObjectKey;
use stator_core::protocol::effect::{Effect, Effects, Input};
use stator_core::protocol::mark::Mark;
use stator_core::protocol::request::{
    ClientRequest, ClientRequestId, ClientResult, Operation, RequestError,
};
use stator_core::ring::view::View;
use stator_core::shard::{Shard, ShardConfig};
use stator_core::time::{Deadline, Instant, Now, WallTime};
use stator_db::{Db, KeyLock, Node};
use stator_redis::{Client, CommandResult, Failure, Reply, Transaction};
use stator_sim::disk::Disk;
use stator_sim::layout::Layout;
use stator_sim::redis::{Model, PlainHost, execute, replies_match, split_args, transact};
use stator_sim::rng::{Chance, Rng};

const STRONG: u8 = 16;
const MAX_VALUE_BYTES: usize = 100;
const HOST: PlainHost = PlainHost {
    scripts: |script, commands| stator_script::execute(&script, commands, Duration::from_hours(1)),
};

/// A one-node cluster that responds synchronously.
struct SingleNode {
    view: Arc<View>,
    state: Mutex<State>,
}

struct State {
    shard: Shard,
    disk: Disk,
    millis: u64,
    operations: usize,
    /// Makes some operations fail, as if too few replicas answered.
    should_fail: fn(&Operation) -> bool,
    /// A concurrent command to inject: after how many operations, in which database, and its text.
    interruption: Option<(usize, u8, &'static str)>,
    /// How far the clock advances before the injected command runs.
    interruption_millis: u64,
}

impl State {
    fn now(&self) -> Now {
        Now {
            instant: Instant::from_micros(self.millis * 1000),
            wall: WallTime::from_millis(self.millis),
        }
    }

    fn step(&mut self, input: Input) -> Option<ClientResult> {
        let (mut inputs, mut result) = (VecDeque::from([input]), None);
        while let Some(input) = inputs.pop_front() {
            let mut effects = Effects::new();
            self.shard.step(self.now(), input, &self.disk, &mut effects);
            for effect in effects.drain() {
                match effect {
                    Effect::Write { batch, ticket } => {
                        self.disk.write_now(batch);
                        inputs.push_back(Input::Synced(ticket, Mark::default()));
                    }
                    Effect::Reply { reply, .. } => result = Some(reply),
                    _ => {}
                }
            }
        }
        result
    }
}

impl SingleNode {
    fn new() -> Self {
        Self::seeded(0)
    }

    /// Creates a node from a seed. Nodes with different seeds mint under different actor ids.
    fn seeded(seed: u64) -> Self {
        Self::with_format(seed, DataFormat::CURRENT)
    }

    /// Creates a node that writes as if its cluster had only this data format.
    fn with_format(seed: u64, common_format: DataFormat) -> Self {
        let layout = Layout::minimal(1);
        let alone = View::alone(layout.nodes[0]);
        let view = Arc::new(View { ring: Some(layout.ring), common_format, ..alone });
        let config = ShardConfig::new(layout.nodes[0], layout.sealer);
        let shard = Shard::new(config, Rng::from_seed(seed).into_random(), Arc::clone(&view));
        let mut state = State {
            shard,
            disk: Disk::default(),
            millis: 1 << 40,
            operations: 0,
            should_fail: |_| false,
            interruption: None,
            interruption_millis: 1,
        };
        state.step(Input::Started);
        Self { view, state: Mutex::new(state) }
    }

    fn state(&self) -> parking_lot::MutexGuard<'_, State> {
        self.state.lock()
    }

    fn run(&self, database: u8, call: impl AsyncFnOnce(Client<'_>) -> CommandResult) -> Reply {
        let db = Db::new(self, Duration::from_secs(2), MAX_VALUE_BYTES);
        let result = call(Client { db: &db, host: &HOST, database }).now_or_never();
        result.expect("nothing waits").unwrap_or_else(Failure::into_reply)
    }

    fn command(&self, database: u8, line: &str) -> Reply {
        self.run(database, async |client| execute(client, &split_args(line)).await)
    }

    /// Runs a script that calls these commands on the key `a`, and returns their replies.
    fn script(&self, lines: &[String]) -> Reply {
        let calls = lines.iter().map(|line| format!("redis.pcall('{}')", line.replace(' ', "','")));
        let source = format!("return{{{}}}", calls.collect::<Vec<_>>().join(","));
        self.command(STRONG, &format!("EVAL {source} 1 a"))
    }
}

impl Node for SingleNode {
    fn request(&self, operation: Operation, timeout: Duration) -> BoxFuture<'_, ClientResult> {
        let operations = self.state().operations;
        let interruption = self.state().interruption.take_if(|(after, ..)| *after == operations);
        if let Some((_, database, line)) = interruption {
            let delay = self.state().interruption_millis;
            self.state().millis += delay;
            self.command(database, line);
        }
        let mut state = self.state();
        state.operations += 1;
        if (state.should_fail)(&operation) {
            return ready(Err(RequestError::ReadTimeout { needed: 2, received: 1 })).boxed();
        }
        let deadline = Deadline::after(state.now().instant, timeout);
        // Clone both the request and the reply, so that the shard's allocations are not counted against the
        // command.
        let mut reply = None;
        allocation_counter::opt_out(|| {
            let (id, operation) = (ClientRequestId(1), operation.clone());
            reply = state.step(Input::Client(ClientRequest { id, operation, deadline }));
        });
        let copy = reply.clone().expect("a single node responds synchronously");
        allocation_counter::opt_out(|| drop(reply));
        ready(copy).boxed()
    }

    fn enable_types(&self, _timeout: Duration) -> BoxFuture<'_, AdminResult> {
        ready(Ok(AdminResponse::TypesEnabled)).boxed()
    }

    fn lock(&self, _key: &ObjectKey, _timeout: Duration) -> BoxFuture<'_, Option<KeyLock>> {
        ready(Some(Box::new(()) as KeyLock)).boxed()
    }

    fn sleep(&self, _duration: Duration) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }

    fn view(&self) -> Arc<View> {
        Arc::clone(&self.view)
    }

    fn wall_time(&self) -> WallTime {
        self.state().now().wall
    }

    fn instant(&self) -> Instant {
        self.state().now().instant
    }
}

/// Command templates, grouped by family. `K` stands for a key, `M` for a member, `V` for a value, `N` for a
/// number, `T` for a TTL and `?` for a condition.
const FAMILIES: [&[&str]; 5] = [
    &[
        "SET K V",
        "SET K V PX T",
        "SET K V GET KEEPTTL",
        "GET K",
        "STRLEN K",
        "GETDEL K",
        "MGET K K",
        "MSET K V K V",
        "INCR K",
        "INCRBY K N",
    ],
    &[
        "HSET K M V",
        "HSET K M V M V",
        "HGET K M",
        "HDEL K M M",
        "HINCRBY K M N",
        "HLEN K",
        "HGETALL K",
    ],
    &[
        "SADD K M M",
        "SREM K M M",
        "SISMEMBER K M",
        "SCARD K",
        "SMEMBERS K",
        "SINTER K K",
        "SUNIONSTORE K K K",
        "SMOVE K K M",
    ],
    &[
        "ZADD K N M N M",
        "ZADD K CH N M N M",
        "ZINCRBY K N M",
        "ZREM K M M",
        "ZSCORE K M",
        "ZCARD K",
        "ZRANGE K 0 -1 WITHSCORES",
    ],
    &[
        "DEL K",
        "DEL K K",
        "EXISTS K K",
        "TYPE K",
        "PTTL K",
        "PEXPIRETIME K",
        "PEXPIRE K T",
        "PERSIST K",
        "RENAME K K",
        "PING",
    ],
];
const STRONG_ONLY: [&[&str]; 5] = [
    &["SET K V NX", "SET K V XX GET", "SETNX K V", "GETSET K V", "APPEND K V"],
    &["HSETNX K M V", "HSET K M 007"],
    &[],
    &["ZADD K ? CH N M N M", "ZADD K ? N M N M"],
    &["PEXPIRE K T ?"],
];

fn random_command(rng: &mut Rng, families: &[usize], database: u8, keys: &[&str]) -> String {
    let family = *rng.pick(families);
    let patterns =
        [FAMILIES[family], if database == STRONG { STRONG_ONLY[family] } else { &[] }].concat();
    let words = rng.pick(&patterns).split(' ').map(|word| match word {
        "K" => *rng.pick(keys),
        "M" => *rng.pick(&["x", "y", "$min"]),
        "V" => *rng.pick(&["5", "-3", "text", "$1"]),
        "N" => *rng.pick(&["0", "1", "2", "-4"]),
        "T" => *rng.pick(&["3", "10", "5000"]),
        "?" => *rng.pick(&["NX", "XX", "GT", "LT"]),
        other => other,
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Converts a reply as a script would return it, using only RESP2 types.
fn to_resp2(reply: Reply) -> Reply {
    match reply {
        Reply::Simple(status) => Reply::Status(status.to_owned()),
        Reply::Score(score) => Reply::text(stator_core::types::format_score(score)),
        Reply::Array(replies) | Reply::Set(replies) => {
            Reply::Array(replies.into_iter().map(to_resp2).collect())
        }
        Reply::Map(pairs) | Reply::Pairs(pairs) => {
            Reply::Array(pairs.into_iter().flat_map(<[_; 2]>::from).map(to_resp2).collect())
        }
        other => other,
    }
}

#[test]
fn commands_transactions_and_scripts_match_model() {
    for seed in 0..200 {
        let (mut rng, node, mut model) =
            (Rng::from_seed(seed), SingleNode::new(), Model::default());
        let database = if seed % 2 == 0 { 0 } else { STRONG };
        let (families, mut log) = ([rng.index(4), rng.index(4), 4], Vec::new());
        for _ in 0..60 {
            node.state().millis += rng.between(1, 3);
            let now = node.state().millis.cast_signed();
            let is_script = database == STRONG && rng.roll(Chance::percent(15));
            let count = if is_script || rng.roll(Chance::percent(20)) { 3 } else { 1 };
            let keys: &[&str] = if is_script || count > 1 && rng.roll(Chance::percent(70)) {
                &["a"]
            } else {
                &["a", "b"]
            };
            let lines: Vec<String> =
                (0..count).map(|_| random_command(&mut rng, &families, database, keys)).collect();
            let expected =
                Reply::Array(lines.iter().map(|line| model.execute(line, now)).collect());
            let (reply, expected) = match &lines[..] {
                _ if is_script => (node.script(&lines), to_resp2(expected)),
                [line] => (Reply::Array(vec![node.command(database, line)]), expected),
                _ => (
                    node.run(database, async |client| {
                        transact(client, &mut Transaction::default(), &lines).await
                    }),
                    expected,
                ),
            };
            log.push(format!("{now}: {}", lines.join("; ")));
            assert!(
                replies_match(&reply, &expected),
                "seed {seed}, database {database}: {log:#?}\n{reply:?}\nnot {expected:?}"
            );
        }
    }
}

#[test]
fn commands_use_minimal_operations() {
    for (line, default_ops, strong_ops) in [
        ("GET k", 1, 1),
        ("SET k 1", 1, 1),
        ("INCR k", 1, 1),
        ("EXPIRE text 100", 2, 2),
        ("DEL text", 2, 1),
        ("HSET k field 1", 1, 2),
        ("HGET hash field", 1, 1),
        ("HGETALL hash", 1, 1),
    ] {
        for (database, expected) in [(0, default_ops), (STRONG, strong_ops)] {
            let node = SingleNode::new();
            node.command(database, "SET text 1");
            node.command(database, "HSET hash field 1");
            node.state().operations = 0;
            assert!(!matches!(node.command(database, line), Reply::Error(_)), "{line}");
            assert_eq!(node.state().operations, expected, "{line} in database {database}");
        }
    }
}

#[test]
fn watch_aborts_only_on_writes() {
    for (concurrent, is_executed) in [
        (&["GET k", "SREM s absent"][..], true),
        (&["PEXPIRE k 5000"], false),
        (&["PEXPIRE k 5000", "PERSIST k"], false),
        (&["SET k 1"], false),
    ] {
        for (key, concurrent) in [("k", concurrent), ("absent", &["SET absent 1", "DEL absent"])] {
            let (node, mut transaction) = (SingleNode::new(), Transaction::default());
            node.command(STRONG, "SET k 1");
            let watch = transaction.watch(STRONG, &split_args(key)).expect("one strong key");
            node.run(STRONG, async |client| watch.run(client).await);
            for line in concurrent {
                node.command(STRONG, line);
            }
            let lines = [format!("SET {key} 2"), "PING".to_owned(), "UNWATCH".to_owned()];
            let reply =
                node.run(STRONG, async |client| transact(client, &mut transaction, &lines).await);
            let exec_reply = Reply::Array(vec![Reply::OK, Reply::Simple("PONG"), Reply::OK]);
            assert_eq!(
                reply,
                if is_executed && key == "k" { exec_reply } else { Reply::NullArray },
                "{concurrent:?}"
            );
        }
    }
}

#[test]
fn watch_aborts_when_field_is_set_to_same_value() {
    let (node, mut transaction) = (SingleNode::new(), Transaction::default());
    node.command(STRONG, "HSET k field 1");
    let watch = transaction.watch(STRONG, &split_args("k")).expect("one strong key");
    node.run(STRONG, async |client| watch.run(client).await);
    node.command(STRONG, "HSET k field 1");
    let lines = ["HLEN k".to_owned()];
    let reply = node.run(STRONG, async |client| transact(client, &mut transaction, &lines).await);
    assert_eq!(reply, Reply::NullArray);
}

#[test]
fn set_during_multi_step_command_is_not_lost() {
    for (database, setup, line, after, expected) in [
        (0, "SET k old", "RENAME k d", 1, [Some("new"), Some("old")]),
        (0, "SET k old", "RENAME k d", 2, [Some("new"), Some("old")]),
        (STRONG, "SET k old", "RENAME k d", 2, [None, Some("new")]),
        (0, "HSET k field old", "RENAME k d", 2, [None, Some("new")]),
        (0, "SET k old", "GETDEL k", 1, [Some("new"), None]),
    ] {
        let node = SingleNode::new();
        node.command(database, setup);
        node.state().operations = 0;
        node.state().interruption = Some((after, database, "SET k new"));
        assert!(!matches!(node.command(database, line), Reply::Error(_)), "{setup}; {line}");
        let expected = expected.map(|value| value.map_or(Reply::Null, Reply::text));
        assert_eq!(
            node.command(database, "MGET k d"),
            Reply::Array(expected.into()),
            "{setup}; {line}"
        );
    }
}

#[test]
fn increment_during_getdel_or_rename_counts_once() {
    for setup in ["INCRBY k 4", "SET k 4"] {
        for line in ["GETDEL k", "RENAME k d"] {
            for after in 0.. {
                let node = SingleNode::new();
                node.command(0, setup);
                node.command(0, "INCR k");
                node.state().operations = 0;
                node.state().interruption = Some((after, 0, "INCRBY k 100"));
                let reply = node.command(0, line);
                if node.state().interruption.is_some() {
                    assert!(after > 1, "{line} has several steps");
                    break;
                }
                let taken = if reply == Reply::OK { node.command(0, "GET d") } else { reply };
                let result = (taken, node.command(0, "GET k"));
                let serial_results =
                    [(Reply::text("105"), Reply::Null), (Reply::text("5"), Reply::text("100"))];
                assert!(serial_results.contains(&result), "{setup}; {line}; {after}: {result:?}");
            }
        }
    }
}

#[test]
fn insertion_during_rename_is_not_lost() {
    for after in 0.. {
        let node = SingleNode::new();
        node.command(0, "SADD k old");
        node.state().operations = 0;
        node.state().interruption = Some((after, 0, "SADD k new"));
        assert_eq!(node.command(0, "RENAME k d"), Reply::OK);
        if node.state().interruption.is_some() {
            break;
        }
        assert_eq!(node.command(0, "SISMEMBER k old"), Reply::Integer(0), "after {after}");
        assert_eq!(node.command(0, "SUNIONSTORE all k d"), Reply::Integer(2), "after {after}");
    }
}

#[test]
fn trim_spares_lifted_member() {
    for database in [0, STRONG] {
        for (trim, write, scores) in [
            ("ZREMRANGEBYRANK k 0 0", "ZADD k 100 low", [Some(100.0); 2]),
            ("ZREMRANGEBYSCORE k 0 5", "ZADD k 100 low", [Some(100.0); 2]),
            ("ZREMRANGEBYRANK k 0 -2", "ZINCRBY k 100 low", [Some(101.0), Some(100.0)]),
            ("ZREMRANGEBYSCORE k 0 5", "ZINCRBY k 100 low", [Some(101.0), Some(100.0)]),
            ("ZREMRANGEBYSCORE k 0 5", "ZINCRBY k 2 low", [None, Some(2.0)]),
        ] {
            let serial_results = scores.map(|score| score.map_or(Reply::Null, Reply::Score));
            for after in 0.. {
                let node = SingleNode::new();
                node.command(database, "ZADD k 1 low 10 high");
                node.state().operations = 0;
                node.state().interruption = Some((after, database, write));
                let Reply::Integer(removed) = node.command(database, trim) else {
                    panic!("{trim}")
                };
                if node.state().interruption.is_some() {
                    assert!(after > 1, "{trim} has several steps");
                    break;
                }
                let score = node.command(database, "ZSCORE k low");
                assert!(
                    serial_results.contains(&score),
                    "{trim}, {write} after {after}: {score:?}"
                );
                assert_eq!(node.command(database, "ZCARD k"), Reply::Integer(2 - removed));
            }
        }
    }
}

#[test]
fn out_of_range_increments_report_reason() {
    let node = SingleNode::new();
    for (database, line, expected) in [
        (
            0,
            "INCRBYFLOAT k 1e20",
            "increment is out of range: a counter has 64 bits and 18 decimal places",
        ),
        (0, "HINCRBYFLOAT k field inf", "increment would produce NaN or Infinity"),
        (STRONG, "INCRBYFLOAT k inf", "increment would produce NaN or Infinity"),
        (STRONG, "INCRBYFLOAT k nan", "value is not a valid float"),
    ] {
        assert_eq!(node.command(database, line), Reply::Error(format!("ERR {expected}")), "{line}");
    }
}

#[test]
fn strong_hash_respects_size_limit() {
    let (node, half) = (SingleNode::new(), "x".repeat(MAX_VALUE_BYTES / 2));
    assert_eq!(node.command(STRONG, &format!("HSET k a {half}")), Reply::Integer(1));
    let reply = node.command(STRONG, &format!("HSET k b {half}"));
    assert_eq!(
        reply,
        Reply::Error("ERR the value has 115 bytes: at most 100 are allowed".to_owned())
    );
    assert_eq!(node.command(STRONG, "HLEN k"), Reply::Integer(1));
}

#[test]
fn scores_keep_full_precision() {
    let texts =
        [0.0, 1e-6, -1e-300, 1e16, 1.5e17, f64::INFINITY].map(stator_core::types::format_score);
    assert_eq!(texts, ["0", "0.000001", "-1e-300", "10000000000000000", "1.5e+17", "inf"]);
    let node = SingleNode::new();
    assert_eq!(node.command(STRONG, "ZINCRBY k 1e-20 a"), Reply::Score(1e-20));
    for database in [0, STRONG] {
        node.command(database, "ZADD k 1.2345678901234567e-10 b");
        assert_eq!(
            node.command(database, "ZINCRBY k 0 b"),
            Reply::Score(1.234_567_890_123_456_7e-10)
        );
    }
}

#[test]
fn only_additions_succeed_without_read_quorum() {
    let node = SingleNode::new();
    node.state().should_fail = |operation| matches!(operation, Operation::Get { .. });
    for line in
        ["INCR counter", "SADD set a", "HSET hash a 1", "HINCRBY hash b 1", "ZADD sorted 1 a"]
    {
        assert_eq!(node.command(0, line), Reply::Integer(1), "{line}");
    }
    for line in ["SREM set a", "HDEL hash a", "DEL counter"] {
        assert!(
            replies_match(&node.command(0, line), &Reply::Error("REFUSED".to_owned())),
            "{line}"
        );
    }
    node.state().should_fail = |_| false;
    assert_eq!(node.command(0, "EXISTS counter set hash sorted"), Reply::Integer(4));
}

#[test]
fn listing_members_requires_one_primary() {
    let node = SingleNode::new();
    node.command(0, "SADD set a");
    node.state().should_fail =
        |operation| matches!(operation, Operation::List(list) if list.quorum.r.is_none());
    assert_eq!(node.command(0, "SCARD set"), Reply::Integer(1));
    node.state().should_fail = |operation| matches!(operation, Operation::List(_));
    for line in ["SCARD set", "EXISTS set", "GET set"] {
        assert!(
            replies_match(&node.command(0, line), &Reply::Error("REFUSED".to_owned())),
            "{line}"
        );
    }
}

#[test]
fn sintercard_counts_up_to_limit() {
    let error = |text| Reply::Error(format!("ERR {text}"));
    for database in [0, STRONG] {
        let node = SingleNode::new();
        node.command(database, "SADD one a b c");
        node.command(database, "SADD other b c d");
        for (arguments, expected) in [
            ("2 one other", Reply::Integer(2)),
            ("2 one other limit 1", Reply::Integer(1)),
            ("1 one LIMIT 0", Reply::Integer(3)),
            ("2 one absent", Reply::Integer(0)),
            ("0 one", error("numkeys should be greater than 0")),
            ("2 one", error("Number of keys can't be greater than number of args")),
            ("1 one LIMIT -1", error("LIMIT can't be negative")),
            ("1 one other", error("syntax error")),
        ] {
            let reply = node.command(database, &format!("SINTERCARD {arguments}"));
            assert_eq!(reply, expected, "{arguments} in database {database}");
        }
    }
}

#[test]
fn dbsize_is_unaffected_by_large_neighbor() {
    let node = SingleNode::new();
    for (database, keys) in [(1, 10_000), (0, 30)] {
        for key in 0..keys {
            node.command(database, &format!("SET {key} v"));
        }
    }
    assert_eq!(node.command(0, "DBSIZE"), Reply::Integer(30));
}

#[test]
fn slow_flush_keeps_only_newer_strings() {
    for (line, remaining) in [("SET k new", 1), ("INCR k", 0), ("EXPIRE k 100", 0)] {
        let node = SingleNode::new();
        node.command(0, "SET k 7");
        let operations = node.state().operations;
        node.state().interruption = Some((operations, 0, line));
        node.state().interruption_millis = 2_000;
        assert_eq!(node.command(0, "FLUSHDB"), Reply::OK);
        assert_eq!(node.command(0, "EXISTS k"), Reply::Integer(remaining), "{line}");
    }
}

#[test]
fn flush_spares_every_write_after_its_timeout() {
    for database in [0, 16] {
        for line in [
            "SET k v",
            "INCR k",
            "HSET k f v",
            "HINCRBY k f 1",
            "SADD k m",
            "ZADD k 1 m",
            "PFADD k m",
        ] {
            for earlier in ["PING".to_owned(), line.replace(" m", " old")] {
                let node = SingleNode::new();
                node.command(database, &earlier);
                node.command(database, "SET untouched v");
                let operations = node.state().operations;
                node.state().interruption = Some((operations, database, line));
                node.state().interruption_millis = 4_000;
                assert_eq!(node.command(database, "FLUSHDB"), Reply::OK);
                let exists =
                    ["k", "untouched"].map(|key| node.command(database, &format!("EXISTS {key}")));
                assert_eq!(
                    exists,
                    [1, 0].map(Reply::Integer),
                    "{earlier}; {line} in database {database}"
                );
            }
        }
    }
}
