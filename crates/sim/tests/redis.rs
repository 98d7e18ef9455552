//! Redis commands on one real shard: they reply as a model of Redis does, and take no more operations than they need.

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
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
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
use stator_sim::draw::{Chance, Draw};
use stator_sim::layout::Layout;
use stator_sim::redis::{Model, PlainHost, execute, is_same, transact, words};

const STRONG: u8 = 16;
const MAX_VALUE_BYTES: usize = 100;
const HOST: PlainHost = PlainHost {
    scripts: |script, commands| stator_script::execute(&script, commands, Duration::from_hours(1)),
};

/// A cluster of one node, which answers at once.
struct Single {
    view: Arc<View>,
    state: Mutex<State>,
}

struct State {
    shard: Shard,
    disk: Disk,
    millis: u64,
    operations: usize,
    /// Makes some operations fail, as if too few replicas answered.
    fails: fn(&Operation) -> bool,
    /// After so many operations, another client sends this command to this database.
    interruption: Option<(usize, u8, &'static str)>,
    /// The time that passes before that command.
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
        let (mut inputs, mut answer) = (VecDeque::from([input]), None);
        while let Some(input) = inputs.pop_front() {
            let mut effects = Effects::new();
            self.shard.step(self.now(), input, &self.disk, &mut effects);
            for effect in effects.drain() {
                match effect {
                    Effect::Write { batch, ticket } => {
                        self.disk.write_now(batch);
                        inputs.push_back(Input::Synced(ticket, Mark::default()));
                    }
                    Effect::Reply { reply, .. } => answer = Some(reply),
                    _ => {}
                }
            }
        }
        answer
    }
}

impl Single {
    fn new() -> Self {
        Self::seeded(0)
    }

    /// Nodes with different seeds mint under different actors.
    fn seeded(seed: u64) -> Self {
        let layout = Layout::plain(1);
        let view = Arc::new(View { ring: Some(layout.ring), ..View::alone(layout.nodes[0]) });
        let config = ShardConfig::new(layout.nodes[0], layout.sealer);
        let shard = Shard::new(config, Draw::of_seed(seed).into_random(), Arc::clone(&view));
        let mut state = State {
            shard,
            disk: Disk::default(),
            millis: 1 << 40,
            operations: 0,
            fails: |_| false,
            interruption: None,
            interruption_millis: 1,
        };
        state.step(Input::Started);
        Self { view, state: Mutex::new(state) }
    }

    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().expect("no test has panicked with it")
    }

    fn run(&self, database: u8, call: impl AsyncFnOnce(Client<'_>) -> CommandResult) -> Reply {
        let db = Db::new(self, Duration::from_secs(2), MAX_VALUE_BYTES);
        let answer = call(Client { db: &db, host: &HOST, database }).now_or_never();
        answer.expect("nothing waits").unwrap_or_else(Failure::into_reply)
    }

    fn ask(&self, database: u8, line: &str) -> Reply {
        self.run(database, async |client| execute(client, &words(line)).await)
    }

    /// Runs a script that calls these commands on the key `a`, and returns their replies.
    fn script(&self, lines: &[String]) -> Reply {
        let calls = lines.iter().map(|line| format!("redis.pcall('{}')", line.replace(' ', "','")));
        let source = format!("return{{{}}}", calls.collect::<Vec<_>>().join(","));
        self.ask(STRONG, &format!("EVAL {source} 1 a"))
    }
}

impl Node for Single {
    fn request(&self, operation: Operation, timeout: Duration) -> BoxFuture<'_, ClientResult> {
        let operations = self.state().operations;
        let interruption = self.state().interruption.take_if(|(after, ..)| *after == operations);
        if let Some((_, database, line)) = interruption {
            let pause = self.state().interruption_millis;
            self.state().millis += pause;
            self.ask(database, line);
        }
        let mut state = self.state();
        state.operations += 1;
        if (state.fails)(&operation) {
            return ready(Err(RequestError::ReadTimeout { needed: 2, received: 1 })).boxed();
        }
        let deadline = Deadline::after(state.now().instant, timeout);
        // The shard's memory is not the command's, so each side gets a copy of its own.
        let mut reply = None;
        allocation_counter::opt_out(|| {
            let (id, operation) = (ClientRequestId(1), operation.clone());
            reply = state.step(Input::Client(ClientRequest { id, operation, deadline }));
        });
        let copy = reply.clone().expect("a single node waits for nobody");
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

/// `K` stands for a key, `M` for a member, `V` for a value, `N` for a number, `T` for a lifetime and `?` for a condition.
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

fn draw_line(draw: &mut Draw, families: &[usize], database: u8, keys: &[&str]) -> String {
    let family = *draw.pick(families);
    let patterns =
        [FAMILIES[family], if database == STRONG { STRONG_ONLY[family] } else { &[] }].concat();
    let words = draw.pick(&patterns).split(' ').map(|word| match word {
        "K" => *draw.pick(keys),
        "M" => *draw.pick(&["x", "y", "$min"]),
        "V" => *draw.pick(&["5", "-3", "text", "$1"]),
        "N" => *draw.pick(&["0", "1", "2", "-4"]),
        "T" => *draw.pick(&["3", "10", "5000"]),
        "?" => *draw.pick(&["NX", "XX", "GT", "LT"]),
        other => other,
    });
    words.collect::<Vec<_>>().join(" ")
}

/// A reply as it comes back from a script, which has only the types of RESP2.
fn through_lua(reply: Reply) -> Reply {
    match reply {
        Reply::Simple(status) => Reply::Status(status.to_owned()),
        Reply::Score(score) => Reply::text(Reply::format_score(score)),
        Reply::Array(replies) | Reply::Set(replies) => {
            Reply::Array(replies.into_iter().map(through_lua).collect())
        }
        Reply::Map(pairs) | Reply::Pairs(pairs) => {
            Reply::Array(pairs.into_iter().flat_map(<[_; 2]>::from).map(through_lua).collect())
        }
        other => other,
    }
}

#[test]
fn commands_transactions_and_scripts_reply_as_the_model_does() {
    for seed in 0..200 {
        let (mut draw, node, mut model) = (Draw::of_seed(seed), Single::new(), Model::default());
        let database = if seed % 2 == 0 { 0 } else { STRONG };
        let (families, mut log) = ([draw.index(4), draw.index(4), 4], Vec::new());
        for _ in 0..60 {
            node.state().millis += draw.between(1, 3);
            let now = node.state().millis.cast_signed();
            let is_script = database == STRONG && draw.happens(Chance::percent(15));
            let count = if is_script || draw.happens(Chance::percent(20)) { 3 } else { 1 };
            let keys: &[&str] = if is_script || count > 1 && draw.happens(Chance::percent(70)) {
                &["a"]
            } else {
                &["a", "b"]
            };
            let lines: Vec<String> =
                (0..count).map(|_| draw_line(&mut draw, &families, database, keys)).collect();
            let expected =
                Reply::Array(lines.iter().map(|line| model.execute(line, now)).collect());
            let (reply, expected) = match &lines[..] {
                _ if is_script => (node.script(&lines), through_lua(expected)),
                [line] => (Reply::Array(vec![node.ask(database, line)]), expected),
                _ => (
                    node.run(database, async |client| {
                        transact(client, &mut Transaction::default(), &lines).await
                    }),
                    expected,
                ),
            };
            log.push(format!("{now}: {}", lines.join("; ")));
            assert!(
                is_same(&reply, &expected),
                "seed {seed}, database {database}: {log:#?}\n{reply:?}\nnot {expected:?}"
            );
        }
    }
}

#[test]
fn commands_take_no_more_operations_than_they_need() {
    for (line, in_default, in_strong) in [
        ("GET k", 1, 1),
        ("SET k 1", 1, 1),
        ("INCR k", 2, 1),
        ("EXPIRE text 100", 2, 2),
        ("DEL text", 2, 1),
        ("HSET k field 1", 4, 2),
        ("HGET hash field", 2, 1),
        ("HGETALL hash", 2, 1),
    ] {
        for (database, expected) in [(0, in_default), (STRONG, in_strong)] {
            let node = Single::new();
            node.ask(database, "SET text 1");
            node.ask(database, "HSET hash field 1");
            node.state().operations = 0;
            assert!(!matches!(node.ask(database, line), Reply::Error(_)), "{line}");
            assert_eq!(node.state().operations, expected, "{line} in database {database}");
        }
    }
}

#[test]
fn a_watch_notices_every_write_and_nothing_else() {
    for (others, is_executed) in [
        (&["GET k", "SREM s absent"][..], true),
        (&["PEXPIRE k 5000"], false),
        (&["PEXPIRE k 5000", "PERSIST k"], false),
        (&["SET k 1"], false),
    ] {
        for (key, others) in [("k", others), ("absent", &["SET absent 1", "DEL absent"])] {
            let (node, mut transaction) = (Single::new(), Transaction::default());
            node.ask(STRONG, "SET k 1");
            let watch = transaction.watch(STRONG, &words(key)).expect("one strong key");
            node.run(STRONG, async |client| watch.run(client).await);
            for line in others {
                node.ask(STRONG, line);
            }
            let lines = [format!("SET {key} 2"), "PING".to_owned(), "UNWATCH".to_owned()];
            let reply =
                node.run(STRONG, async |client| transact(client, &mut transaction, &lines).await);
            let executed = Reply::Array(vec![Reply::OK, Reply::Simple("PONG"), Reply::OK]);
            assert_eq!(
                reply,
                if is_executed && key == "k" { executed } else { Reply::NullArray },
                "{others:?}"
            );
        }
    }
}

#[test]
fn a_watch_notices_a_field_that_is_set_to_its_old_value() {
    let (node, mut transaction) = (Single::new(), Transaction::default());
    node.ask(STRONG, "HSET k field 1");
    let watch = transaction.watch(STRONG, &words("k")).expect("one strong key");
    node.run(STRONG, async |client| watch.run(client).await);
    node.ask(STRONG, "HSET k field 1");
    let lines = ["HLEN k".to_owned()];
    let reply = node.run(STRONG, async |client| transact(client, &mut transaction, &lines).await);
    assert_eq!(reply, Reply::NullArray);
}

#[test]
fn a_set_between_the_steps_of_a_command_is_not_lost() {
    for (database, first, line, after, expected) in [
        (0, "SET k old", "RENAME k d", 1, [Some("new"), Some("old")]),
        (0, "SET k old", "RENAME k d", 2, [Some("new"), Some("old")]),
        (STRONG, "SET k old", "RENAME k d", 2, [Some("new"), Some("old")]),
        (0, "HSET k field old", "RENAME k d", 2, [None, Some("new")]),
        (0, "SET k old", "GETDEL k", 1, [Some("new"), None]),
    ] {
        let node = Single::new();
        node.ask(database, first);
        node.state().operations = 0;
        node.state().interruption = Some((after, database, "SET k new"));
        assert!(!matches!(node.ask(database, line), Reply::Error(_)), "{first}; {line}");
        let expected = expected.map(|value| value.map_or(Reply::Null, Reply::text));
        assert_eq!(
            node.ask(database, "MGET k d"),
            Reply::Array(expected.into()),
            "{first}; {line}"
        );
    }
}

#[test]
fn increments_beyond_a_counter_say_why_they_fail() {
    let node = Single::new();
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
        assert_eq!(node.ask(database, line), Reply::Error(format!("ERR {expected}")), "{line}");
    }
}

#[test]
fn a_strong_hash_stays_within_the_size_limit() {
    let (node, half) = (Single::new(), "x".repeat(MAX_VALUE_BYTES / 2));
    assert_eq!(node.ask(STRONG, &format!("HSET k a {half}")), Reply::Integer(1));
    let refused = node.ask(STRONG, &format!("HSET k b {half}"));
    assert_eq!(
        refused,
        Reply::Error("ERR the value has 115 bytes: at most 100 are allowed".to_owned())
    );
    assert_eq!(node.ask(STRONG, "HLEN k"), Reply::Integer(1));
}

#[test]
fn scores_keep_their_digits() {
    let texts = [0.0, 1e-6, -1e-300, 1e16, 1.5e17, f64::INFINITY].map(Reply::format_score);
    assert_eq!(texts, ["0", "0.000001", "-1e-300", "10000000000000000", "1.5e+17", "inf"]);
    let node = Single::new();
    assert_eq!(node.ask(STRONG, "ZINCRBY k 1e-20 a"), Reply::Score(1e-20));
    for database in [0, STRONG] {
        node.ask(database, "ZADD k 1.2345678901234567e-10 b");
        assert_eq!(node.ask(database, "ZINCRBY k 0 b"), Reply::Score(1.234_567_890_123_456_7e-10));
    }
}

#[test]
fn without_a_read_quorum_only_additions_are_accepted() {
    let node = Single::new();
    node.state().fails = |operation| matches!(operation, Operation::Get { .. });
    for line in
        ["INCR counter", "SADD set a", "HSET hash a 1", "HINCRBY hash b 1", "ZADD sorted 1 a"]
    {
        assert_eq!(node.ask(0, line), Reply::Integer(1), "{line}");
    }
    for line in ["SREM set a", "HDEL hash a", "DEL counter"] {
        assert!(is_same(&node.ask(0, line), &Reply::Error("REFUSED".to_owned())), "{line}");
    }
    node.state().fails = |_| false;
    assert_eq!(node.ask(0, "EXISTS counter set hash sorted"), Reply::Integer(4));
}

#[test]
fn one_primary_is_enough_to_list_members_and_none_is_an_error() {
    let node = Single::new();
    node.ask(0, "SADD set a");
    node.state().fails =
        |operation| matches!(operation, Operation::List(list) if list.quorum.r.is_none());
    assert_eq!(node.ask(0, "SCARD set"), Reply::Integer(1));
    node.state().fails = |operation| matches!(operation, Operation::List(_));
    for line in ["SCARD set", "EXISTS set", "GET set"] {
        assert!(is_same(&node.ask(0, line), &Reply::Error("REFUSED".to_owned())), "{line}");
    }
}

#[test]
fn sintercard_counts_common_members_up_to_a_limit() {
    let error = |text| Reply::Error(format!("ERR {text}"));
    for database in [0, STRONG] {
        let node = Single::new();
        node.ask(database, "SADD one a b c");
        node.ask(database, "SADD other b c d");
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
            let reply = node.ask(database, &format!("SINTERCARD {arguments}"));
            assert_eq!(reply, expected, "{arguments} in database {database}");
        }
    }
}

#[test]
fn dbsize_counts_a_small_database_beside_a_large_one() {
    let node = Single::new();
    for (database, keys) in [(1, 10_000), (0, 30)] {
        for key in 0..keys {
            node.ask(database, &format!("SET {key} v"));
        }
    }
    assert_eq!(node.ask(0, "DBSIZE"), Reply::Integer(30));
}

#[test]
fn a_slow_flush_spares_later_strings_but_no_older_data() {
    for (line, remaining) in [("SET k new", 1), ("INCR k", 0), ("EXPIRE k 100", 0)] {
        let node = Single::new();
        node.ask(0, "SET k 7");
        let operations = node.state().operations;
        node.state().interruption = Some((operations, 0, line));
        node.state().interruption_millis = 2_000;
        assert_eq!(node.ask(0, "FLUSHDB"), Reply::OK);
        assert_eq!(node.ask(0, "EXISTS k"), Reply::Integer(remaining), "{line}");
    }
}
