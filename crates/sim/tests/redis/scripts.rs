//! Scripts use their request's memory budget.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use stator_db::{RequestBudget, Resources};
use stator_redis::{Client, Reply};
use stator_sim::redis::execute;

use crate::{STRONG, SingleNode};

/// Grants memory up to a limit, and records the peak.
struct MeteredMemory {
    max_bytes: usize,
    peak: AtomicUsize,
}

impl Resources for MeteredMemory {
    fn try_grow(&self, total: usize) -> bool {
        self.peak.fetch_max(total, Relaxed);
        total <= self.max_bytes
    }

    fn grow(&self, total: usize) -> BoxFuture<'_, bool> {
        ready(self.try_grow(total)).boxed()
    }

    fn yield_now(&self) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }
}

/// Runs a script that increments a field and then executes `body`. Returns the reply, the peak reservation,
/// and the field's value.
fn metered_script(body: &str, max_bytes: usize) -> (Reply, usize, Reply) {
    let (node, memory) = (SingleNode::new(), Arc::new(MeteredMemory { max_bytes, peak: 0.into() }));
    let source = format!("redis.call('HINCRBY', 'a', 'runs', 1) {body}");
    let reply = node.run(STRONG, async |client| {
        let budget = RequestBudget::new(Arc::<MeteredMemory>::clone(&memory));
        let db = client.db.with_budget(&budget);
        let arguments = ["EVAL".into(), source.into(), "1".into(), "a".into()];
        execute(Client { db: &db, ..client }, &arguments).await
    });
    (reply, memory.peak.load(Relaxed), node.command(STRONG, "HGET a runs"))
}

#[test]
fn small_script_reserves_only_its_reply() {
    let (reply, peak, runs) = metered_script("return string.rep('a', 100000)", usize::MAX);
    assert_eq!((reply, runs), (Reply::text("a".repeat(100_000)), Reply::text("1")));
    assert!((100_000..200_000).contains(&peak), "{peak}");
}

#[test]
fn large_script_reserves_memory_and_writes_once() {
    for (body, length) in [
        ("return #string.rep('a', 1e7)", 10_000_000),
        ("return #select(2, pcall(string.rep, 'a', 1e7))", 10_000_000),
        ("return #redis.pcall('HRANDFIELD', 'a', -200000)", 200_000),
        ("return #select(2, pcall(redis.call, 'HRANDFIELD', 'a', -200000))", 200_000),
    ] {
        let (reply, peak, runs) = metered_script(body, usize::MAX);
        assert_eq!((reply, runs), (Reply::Integer(length), Reply::text("1")), "{body}");
        assert!(peak >= 176 << 20, "{body}: {peak}");
    }
}

#[test]
fn out_of_memory_script_writes_nothing() {
    for (body, max_bytes, expected) in [
        ("return #string.rep('a', 1e7)", 100 << 20, "REFUSED"),
        ("return string.rep('a', 100000)", 50_000, "REFUSED"),
        ("return #string.rep('a', 1e8)", usize::MAX, "ERR the script needs more than 67108864"),
    ] {
        let (reply, _, runs) = metered_script(body, max_bytes);
        assert!(matches!(reply, Reply::Error(text) if text.starts_with(expected)), "{body}");
        assert_eq!(runs, Reply::Null, "{body}");
    }
}
