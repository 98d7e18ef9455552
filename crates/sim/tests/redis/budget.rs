//! Checks that every command in the table reserves the memory that it allocates, and pauses before long work.
//! Allocations are measured, so new commands are covered automatically.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use stator_core::types::{TypeError, Update};
use stator_db::{Expiry, MAX_REQUEST_BYTES, RequestBudget, Resources};
use stator_redis::{Access, Arity, Command, QueuedCommand, commands};

use super::*;

/// The unreserved memory allowed for one batch of rows and their futures.
const UNCOUNTED_BYTES: usize = 256 << 10;
/// The maximum total allocation before a command's first pause.
const MAX_BYTES_BEFORE_PAUSE: u64 = 2 << 20;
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
            && self.before_pause <= MAX_BYTES_BEFORE_PAUSE
    }
}

fn measure(
    node: &SingleNode,
    database: u8,
    call: impl AsyncFnOnce(Client<'_>) -> CommandResult,
) -> (CommandResult, Usage) {
    let recorder = Arc::new(Recorder::default());
    let budget = RequestBudget::new(Arc::<Recorder>::clone(&recorder));
    let db = Db::new(node, Duration::from_secs(2), 8 << 20).with_budget(&budget);
    let mut future = pin!(call(Client { db: &db, host: &HOST, database }));
    let (mut usage, mut current, mut poll) = (Usage::default(), 0, Poll::Pending);
    loop {
        let context = &mut Context::from_waker(Waker::noop());
        let allocations = allocation_counter::measure(|| poll = future.as_mut().poll(context));
        usage.peak = usage.peak.max(current + allocations.bytes_max as usize);
        current = current.saturating_add_signed(allocations.bytes_current as isize);
        if usage.pauses == 0 {
            usage.before_pause = allocations.bytes_total;
        }
        if let Poll::Ready(result) = poll {
            return (result, Usage { granted: recorder.granted.load(Ordering::Relaxed), ..usage });
        }
        usage.pauses += 1;
    }
}

fn send(node: &SingleNode, database: u8, line: &str) -> (CommandResult, Usage) {
    let arguments = split_args(line);
    measure(node, database, async |client| execute(client, &arguments).await)
}

fn join_members(word: impl Fn(usize) -> String) -> String {
    (0..MEMBERS).map(word).collect::<Vec<_>>().join(" ")
}

fn fill(node: &SingleNode, database: u8, key: &str) {
    let large = "\u{1}".repeat(100_000);
    let line = match key {
        "string" => format!("SET string {large}"),
        "hash" => format!("HSET hash large {large} {}", join_members(|n| format!("f{n} v"))),
        "set" => format!("SADD set {}", join_members(|n| n.to_string())),
        "zset" => format!("ZADD zset {}", join_members(|n| format!("{n} {n}"))),
        _ => format!("PFADD sketch {}", join_members(|n| n.to_string())),
    };
    for line in [&format!("DEL {key} destination"), &line] {
        send(node, database, line).0.expect("the key is filled");
    }
}

/// Builds expensive invocations of a command: large counts, repeated arguments and long patterns.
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
    // These cost one operation per argument, so use them only once per command.
    if key == "hash" {
        arguments.push(format!("{key} {}", join_members(|_| "large".to_owned())));
    } else if key == "string" {
        arguments.push(format!("new-{} {}", command.name, join_members(|n| n.to_string())));
    }
    let limit = if let Arity::Exactly(count) = command.arity { count } else { usize::MAX };
    let truncate = |rest: &String| {
        [command.name].into_iter().chain(rest.split(' ')).take(limit).collect::<Vec<_>>().join(" ")
    };
    let mut lines: Vec<String> = arguments.iter().map(truncate).collect();
    lines.sort();
    lines.dedup();
    lines
}

fn check_all_commands(database: u8) {
    let (mut failures, mut paused_count) = (Vec::new(), 0);
    for key in KEYS {
        let node = SingleNode::new();
        fill(&node, database, key);
        let size = || {
            ["STRLEN", "HLEN", "SCARD", "ZCARD", "PFCOUNT"]
                .map(|name| send(&node, database, &format!("{name} {key}")).0.ok())
        };
        let full_size = size();
        let functions = commands().filter(|(_, command)| command.session().is_none());
        for (_, command) in functions {
            for line in requests(command, key) {
                let (result, usage) = send(&node, database, &line);
                paused_count += usize::from(usage.pauses > 0);
                if !usage.is_within_budget() {
                    failures.push(format!("{line:.50}: {usage:?}"));
                }
                let has_written =
                    result.is_ok() && matches!(command.access, Access::Writes | Access::Clears);
                if has_written && size() != full_size {
                    fill(&node, database, key);
                }
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
    assert!(paused_count > 100, "only {paused_count} requests were large");
}

#[test]
fn commands_stay_within_budget() {
    check_all_commands(0);
}

#[test]
fn strong_commands_stay_within_budget() {
    check_all_commands(STRONG);
}

#[test]
fn long_pattern_pauses_or_is_refused() {
    let node = SingleNode::new();
    node.command(0, &format!("SET {} v", "a".repeat(1000)));
    let pauses = |pattern: &str| send(&node, 0, &format!("KEYS {pattern}")).1.pauses;
    assert_eq!((pauses("a*"), pauses(&format!("*{}b", "a".repeat(1000)))), (0, 1));
    let reply = node.command(0, &format!("KEYS {}", "a".repeat(1025)));
    assert_eq!(
        reply,
        Reply::Error("ERR the pattern has 1025 bytes: at most 1024 are allowed".into())
    );
}

#[test]
fn transaction_reuses_memory_and_aborts_at_limit() {
    let node = SingleNode::new();
    fill(&node, STRONG, "set");
    let run = |lines: &[&str]| {
        let mut transaction = Transaction::default();
        transaction.begin().expect("none is open");
        for arguments in lines.iter().map(|line| split_args(line)) {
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
    let (result, usage) = run(&["SCARD set"; 50]);
    assert!(result.is_ok() && usage.is_within_budget() && usage.granted < 2 << 20, "{usage:?}");
    let (result, usage) = run(&["SETRANGE copy 8000000 x", "GET copy"].repeat(40));
    assert!(result.is_err() && usage.is_within_budget(), "{usage:?}");
    assert_eq!(node.command(STRONG, "GETRANGE copy 0 0"), Reply::Bulk(Bytes::new()));
}

#[test]
fn oversized_update_is_refused_up_front() {
    let node = SingleNode::new();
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
