//! Every command of the table reserves the memory that it allocates, and pauses before long work. The allocator is the
//! witness, so a new command is covered without an entry here.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use stator_core::types::{TypeError, Update};
use stator_db::{Expiry, MAX_REQUEST_BYTES, RequestBudget, Resources};
use stator_redis::{Access, Arity, Command, QueuedCommand, commands};

use super::*;

/// For the rows of one batch, and the futures that wait for them.
const UNCOUNTED_BYTES: usize = 256 << 10;
/// The most that a command may allocate in all before its first pause.
const BYTES_BEFORE_PAUSE: u64 = 2 << 20;
const MEMBERS: usize = 2000;
const KEYS: [&str; 5] = ["string", "hash", "set", "zset", "sketch"];

#[derive(Default)]
struct Recorder {
    granted: AtomicUsize,
}

impl Resources for Recorder {
    fn try_grow(&self, total: usize) -> bool {
        self.granted.fetch_max(total, Ordering::Relaxed);
        true
    }

    fn grow(&self, total: usize) -> BoxFuture<'_, bool> {
        ready(self.try_grow(total)).boxed()
    }

    fn yield_now(&self) -> BoxFuture<'_, ()> {
        let mut has_paused = false;
        poll_fn(move |context| {
            context.waker().wake_by_ref();
            if std::mem::replace(&mut has_paused, true) { Poll::Ready(()) } else { Poll::Pending }
        })
        .boxed()
    }
}

#[derive(Debug, Default)]
struct Usage {
    granted: usize,
    peak: usize,
    before_pause: u64,
    pauses: usize,
}

impl Usage {
    fn is_within_budget(&self) -> bool {
        self.peak <= self.granted + UNCOUNTED_BYTES
            && self.granted <= MAX_REQUEST_BYTES
            && self.before_pause <= BYTES_BEFORE_PAUSE
    }
}

fn measure(
    node: &Single,
    database: u8,
    call: impl AsyncFnOnce(Client<'_>) -> CommandResult,
) -> (CommandResult, Usage) {
    let recorder = Arc::new(Recorder::default());
    let budget = RequestBudget::new(Arc::<Recorder>::clone(&recorder));
    let db = Db::new(node, Duration::from_secs(2), 8 << 20).with_budget(&budget);
    let mut future = pin!(call(Client { db: &db, host: &HOST, database }));
    let (mut usage, mut current, mut polled) = (Usage::default(), 0, Poll::Pending);
    loop {
        let context = &mut Context::from_waker(Waker::noop());
        let counted = allocation_counter::measure(|| polled = future.as_mut().poll(context));
        usage.peak = usage.peak.max(current + counted.bytes_max as usize);
        current = current.saturating_add_signed(counted.bytes_current as isize);
        if usage.pauses == 0 {
            usage.before_pause = counted.bytes_total;
        }
        if let Poll::Ready(answer) = polled {
            return (answer, Usage { granted: recorder.granted.load(Ordering::Relaxed), ..usage });
        }
        usage.pauses += 1;
    }
}

fn send(node: &Single, database: u8, line: &str) -> (CommandResult, Usage) {
    let arguments = words(line);
    measure(node, database, async |client| execute(client, &arguments).await)
}

fn numbered(word: impl Fn(usize) -> String) -> String {
    (0..MEMBERS).map(word).collect::<Vec<_>>().join(" ")
}

fn fill(node: &Single, database: u8, key: &str) {
    let large = "\u{1}".repeat(100_000);
    let line = match key {
        "string" => format!("SET string {large}"),
        "hash" => format!("HSET hash large {large} {}", numbered(|n| format!("f{n} v"))),
        "set" => format!("SADD set {}", numbered(|n| n.to_string())),
        "zset" => format!("ZADD zset {}", numbered(|n| format!("{n} {n}"))),
        _ => format!("PFADD sketch {}", numbered(|n| n.to_string())),
    };
    for line in [&format!("DEL {key} destination"), &line] {
        send(node, database, line).0.expect("the key is filled");
    }
}

/// Large counts, repeated arguments and long patterns, in the places where commands take them.
fn requests(command: &Command, key: &str) -> Vec<String> {
    let (keys, pattern) = ([key; 3].join(" "), format!("*{}b", "a".repeat(1000)));
    let mut arguments = vec![
        key.to_owned(),
        keys.clone(),
        format!("3 {keys}"),
        format!("destination {keys}"),
        format!("destination 3 {keys}"),
        pattern.clone(),
        format!("0 MATCH {pattern} COUNT 1000000"),
        format!("{key} 0 COUNT 1000000"),
        format!("{key} 1000000"),
        format!("{key} -50000"),
        format!("{key} -50000 WITHVALUES"),
        format!("{key} 0 -1 WITHSCORES"),
        format!("{key} -inf +inf"),
        format!("{key} 4000000 x"),
        format!("{key} BY * GET # GET # GET hash ALPHA"),
    ];
    // These take an operation for each argument, so each command gets them once.
    if key == "hash" {
        arguments.push(format!("{key} {}", numbered(|_| "large".to_owned())));
    } else if key == "string" {
        arguments.push(format!("new-{} {}", command.name, numbered(|n| n.to_string())));
    }
    let limit = if let Arity::Exactly(count) = command.arity { count } else { usize::MAX };
    let cut = |rest: &String| {
        [command.name].into_iter().chain(rest.split(' ')).take(limit).collect::<Vec<_>>().join(" ")
    };
    let mut lines: Vec<String> = arguments.iter().map(cut).collect();
    lines.sort();
    lines.dedup();
    lines
}

fn check_all_commands(database: u8) {
    let (mut wrong, mut paused) = (Vec::new(), 0);
    for key in KEYS {
        let node = Single::new();
        fill(&node, database, key);
        let size = || {
            ["STRLEN", "HLEN", "SCARD", "ZCARD", "PFCOUNT"]
                .map(|name| send(&node, database, &format!("{name} {key}")).0.ok())
        };
        let filled = size();
        let functions = commands().filter(|(_, command)| command.session().is_none());
        for (_, command) in functions {
            for line in requests(command, key) {
                let (answer, usage) = send(&node, database, &line);
                paused += usize::from(usage.pauses > 0);
                if !usage.is_within_budget() {
                    wrong.push(format!("{line:.50}: {usage:?}"));
                }
                let has_written =
                    answer.is_ok() && matches!(command.access, Access::Writes | Access::Clears);
                if has_written && size() != filled {
                    fill(&node, database, key);
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert!(paused > 100, "only {paused} requests were large");
}

#[test]
fn all_commands_stay_within_their_budget() {
    check_all_commands(0);
}

#[test]
fn all_commands_on_strong_keys_stay_within_their_budget() {
    check_all_commands(STRONG);
}

#[test]
fn a_pattern_is_matched_after_a_pause_or_refused() {
    let node = Single::new();
    node.ask(0, &format!("SET {} v", "a".repeat(1000)));
    let pauses = |pattern: &str| send(&node, 0, &format!("KEYS {pattern}")).1.pauses;
    assert_eq!((pauses("a*"), pauses(&format!("*{}b", "a".repeat(1000)))), (0, 1));
    let refused = node.ask(0, &format!("KEYS {}", "a".repeat(1025)));
    assert_eq!(
        refused,
        Reply::Error("ERR the pattern has 1025 bytes: at most 1024 are allowed".into())
    );
}

#[test]
fn a_transaction_reuses_memory_and_writes_nothing_beyond_the_limit() {
    let node = Single::new();
    fill(&node, STRONG, "set");
    let run = |lines: &[&str]| {
        let mut transaction = Transaction::default();
        transaction.begin().expect("none is open");
        for arguments in lines.iter().map(|line| words(line)) {
            let command = Command::lookup(&arguments).expect("a command");
            transaction
                .enqueue(QueuedCommand { command, arguments }, usize::MAX)
                .expect("there is room");
        }
        let Ok(stator_redis::ExecPlan::Atomic(step)) = transaction.execute(STRONG, |number| number)
        else {
            panic!("one key")
        };
        measure(&node, STRONG, async |client| step.run(client).await)
    };
    let (answer, usage) = run(&["SCARD set"; 50]);
    assert!(answer.is_ok() && usage.is_within_budget() && usage.granted < 2 << 20, "{usage:?}");
    let (answer, usage) = run(&["SETRANGE copy 8000000 x", "GET copy"].repeat(40));
    assert!(answer.is_err() && usage.is_within_budget(), "{usage:?}");
    assert_eq!(node.ask(STRONG, "GETRANGE copy 0 0"), Reply::Bulk(Bytes::new()));
}

#[test]
fn an_update_that_no_row_can_take_is_refused_before_the_first_operation() {
    let node = Single::new();
    let update = |count: usize, is_inserted| {
        let tags = (0..count).map(|number| (number.to_string().into(), is_inserted)).collect();
        let update = Update::Fields([("tags".into(), Some(Update::Members(tags)))].into());
        node.run(0, async |client| {
            client.db.update(&client.key(&"bob".into())?, &update, Expiry::Default).await?;
            Ok(Reply::OK)
        })
    };
    let full = Failure::from(TypeError::Full).into_reply();
    assert_eq!([update(1001, true), update(8001, false)], [full.clone(), full]);
    assert_eq!(node.state().operations, 0);
    assert_eq!([update(1000, true), update(8000, false)], [Reply::OK, Reply::OK]);
}
