//! Strong keys as applications and shells use them: transactions, scripts, locks.

use std::io::{BufRead, BufReader};
use std::process::{Child, Output, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use stator_client::{Conditions, Decided, NewObject, RingClient, RingOptions};

use tokio::runtime::Runtime;

use crate::harness::{Cluster, Node, Redis, Request, stderr, stdout, succeeds, undisturbed, until};

/// A client of each node, in the first strong database.
fn clients(cluster: &Cluster) -> Vec<Redis> {
    let connect = |node: &Node| {
        let mut client = Redis::connect(&node.resp);
        assert_eq!(client.say("SELECT 16"), "+OK");
        client
    };
    cluster.nodes.iter().map(connect).collect()
}

#[test]
fn a_transaction_on_one_key_is_one_step() {
    undisturbed(|| {
        let cluster = Cluster::three();
        let mut redis = clients(&cluster);
        let [one, other, _] = &mut redis[..] else { panic!("three nodes") };
        assert_eq!(one.say("SET n 1"), "+OK");
        assert_eq!(one.say("WATCH n"), "+OK");
        assert_eq!(one.say("GET n"), "1");
        assert_eq!(other.say("INCR n"), ":2");
        for line in ["MULTI", "SET n 100"] {
            one.say(line);
        }
        assert_eq!(one.say("EXEC"), "nil", "somebody else has changed the key");
        assert_eq!(other.say("GET n"), "2");

        for line in
            ["WATCH n", "MULTI", "INCRBY n 5", "APPEND n x", "INCR n", "EXPIRE n 100", "TTL n"]
        {
            one.say(line);
        }
        let wrong = "-ERR value is not an integer or out of range";
        assert_eq!(one.say("EXEC"), format!("[:7, :2, {wrong}, :1, :100]"));
        assert_eq!(other.say("GET n"), "7x");

        for line in ["MULTI", "SELECT 0"] {
            one.say(line);
        }
        assert!(one.say("APPEND n y").starts_with("-ERR APPEND depends on the current value"));
        assert!(one.say("EXEC").starts_with("-EXECABORT "));
        assert_eq!(other.say("GET n"), "7x", "it was not carried out in database 16 either");

        assert!(one.say("WATCH a b").starts_with("-ERR WATCH supports one key"));
        assert_eq!(one.say("MULTI"), "+OK");
        assert!(one.say("EXEC").starts_with("-EXECABORT "));
        for line in ["WATCH a", "MULTI", "SET b 1"] {
            one.say(line);
        }
        assert!(one.say("EXEC").starts_with("-EXECABORT "));
        assert_eq!(other.say("EXISTS a b"), ":0", "nothing was written");
    });
}

/// How libraries release a lock.
const RELEASE: &str = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end";
/// A counter with a window of time, as limiters of requests have it.
const COUNT: &str = "local count = redis.call('INCR', KEYS[1]) \
     if count == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end \
     return {count, redis.call('PTTL', KEYS[1]) > 0}";

#[test]
fn a_script_on_one_key_is_one_step() {
    const EACH: usize = 40;
    undisturbed(|| {
        let cluster = Cluster::three();
        let mut redis = clients(&cluster);
        assert_eq!(redis[0].say("SET lock mine"), "+OK");
        assert_eq!(redis[1].ask(&["EVAL", RELEASE, "1", "lock", "other"]), ":0");
        assert_eq!(redis[2].ask(&["EVAL", RELEASE, "1", "lock", "mine"]), ":1");
        assert_eq!(redis[0].say("EXISTS lock"), ":0");

        let digest = redis[0].ask(&["SCRIPT", "LOAD", COUNT]);
        assert!(redis[1].say(&format!("EVALSHA {digest} 1 hits 60000")).starts_with("-NOSCRIPT "));
        assert_eq!(redis[0].say(&format!("SCRIPT EXISTS {digest} 0")), "[:1, :0]");
        assert_eq!(redis[0].say(&format!("EVALSHA {digest} 1 hits 60000")), "[:1, :1]");
        std::thread::scope(|scope| {
            for client in &mut redis {
                scope.spawn(|| {
                    for _ in 0..EACH {
                        // Others may change the key so often that a script gives way.
                        let told = until("it is counted", || {
                            let told = client.ask(&["EVAL", COUNT, "1", "hits", "60000"]);
                            (!told.starts_with("-REFUSED ")).then_some(told)
                        });
                        assert!(told.ends_with(", :1]"), "{told}");
                    }
                });
            }
        });
        assert_eq!(redis[1].say("GET hits"), (3 * EACH + 1).to_string());

        for (script, keys, expected) in [
            ("return redis.call('SET', 'other', 1)", "a", "-ERR the script uses the key 'other'"),
            ("return 1", "a b", "-ERR the script declares 2 keys"),
            ("redis.call('SET', KEYS[1], 1) error('no')", "a", "-ERR user_script:1: no"),
            ("return (", "a", "-ERR Error compiling script"),
        ] {
            let mut words = vec!["EVAL", script];
            let count = keys.split(' ').count().to_string();
            words.push(&count);
            words.extend(keys.split(' '));
            let told = redis[0].ask(&words);
            assert!(told.starts_with(expected), "{script}: {told}");
        }
        assert_eq!(redis[0].say("EXISTS a"), ":0", "what failed has written nothing");
    });
}

#[test]
fn a_script_that_never_ends_holds_up_nobody_else() {
    undisturbed(|| {
        let cluster = Cluster::three();
        let mut redis = clients(&cluster);
        let mut other = Redis::connect(&cluster.nodes[0].resp);
        let endless = "while true do pcall(function() while true do end end) end";
        redis[0].send(&["EVAL", endless, "1", "k"]);
        for number in 0..50 {
            assert_eq!(other.say(&format!("SET k{number} v")), "+OK");
        }
        let told = redis[0].reply();
        assert!(told.starts_with("-REFUSED the script ran for longer than"), "{told}");
        assert_eq!(redis[0].say("SET k v"), "+OK");
    });
}

#[test]
fn a_cluster_can_be_founded_with_strong_databases_only() {
    undisturbed(|| {
        let cluster = Cluster::founded_with(3, &["--strong-databases"]);
        let mut redis = cluster.nodes.iter().map(|node| Redis::connect(&node.resp));
        let [mut one, mut other] =
            [redis.next(), redis.next()].map(|client| client.expect("three"));
        assert_eq!(one.say("SET lock a NX"), "+OK");
        assert_eq!(other.say("SET lock b NX"), "nil");
        for line in ["MULTI", "SELECT 3", "INCR n"] {
            other.say(line);
        }
        assert_eq!(other.say("EXEC"), "[+OK, :1]");
        let got = cluster.nodes[2].send(&Request::get("/v1/kv/strong.redis.3/n"));
        assert_eq!((got.status, got.body.as_slice()), (200, b"1".as_slice()));
    });
}

fn typed(node: &Node, line: &str) -> Output {
    node.cli(&line.split(' ').collect::<Vec<_>>())
}

#[test]
fn a_command_runs_while_it_holds_a_lock() {
    undisturbed(|| {
        let cluster = Cluster::three();
        let [n1, n2, n3] = &cluster.nodes[..] else { panic!("three nodes") };
        let lock = |node, command: &str| typed(node, &format!("lock strong.jobs report {command}"));
        let token = |output: &Output| -> u64 { stdout(output).trim().parse().expect("a number") };
        let first = token(&lock(n1, "-- printenv STATOR_FENCE"));
        assert_eq!(lock(n2, "-- false").status.code(), Some(1), "that of the command");
        assert!(token(&lock(n3, "-- printenv STATOR_FENCE")) > first);

        let path = "/v1/kv/strong.jobs/report";
        let take = Request::put(path, "somebody else").header("If-None-Match", "*");
        assert_eq!(n1.send(&take).status, 204);
        let taken = lock(n2, "-- true");
        assert_eq!(taken.status.code(), Some(6));
        assert!(stderr(&taken).contains("is locked by \"somebody else\""), "{}", stderr(&taken));
        std::thread::scope(|scope| {
            let waits = scope.spawn(|| lock(n3, "--wait 60s -- echo mine"));
            std::thread::sleep(Duration::from_millis(500));
            assert_eq!(n2.send(&Request::new("DELETE", path)).status, 204);
            assert_eq!(succeeds(&waits.join().expect("it ends")), "mine\n");
        });
        // Whoever closes the terminal ends the command, too.
        let mut holder = hold(n1, &[], "exec sleep 600");
        let pid = Pid::from_raw(holder.id().cast_signed()).expect("a process");
        kill_process(pid, closed_terminal(holder.id())).expect("it runs");
        assert_eq!(holder.wait().expect("it ends").code(), Some(128 + 15));
        assert_eq!(n1.send(&Request::get(path)).status, 404, "the lock is free");

        let weak = typed(n1, "lock jobs report -- true");
        assert_eq!(weak.status.code(), Some(2));
        assert!(stderr(&weak).contains("strong.jobs"), "{}", stderr(&weak));
    });
}

/// Starts a job in a shell, and waits until it runs under the lock.
fn hold(node: &Node, options: &[&str], job: &str) -> Child {
    let job = format!("echo started; {job}");
    let words = [&["lock", "strong.jobs", "report"], options, &["--", "sh", "-c", &job]].concat();
    let mut holder = node.client(&words);
    let holder = holder.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut holder = holder.spawn().expect("it starts");
    let mut line = String::new();
    let output = holder.stdout.take().expect("it is piped");
    BufReader::new(output).read_line(&mut line).expect("it can be read");
    assert_eq!(line, "started\n");
    holder
}

/// The signal of a closed terminal. Processes of a test run under `nohup` ignore it, and get SIGTERM instead.
fn closed_terminal(process: u32) -> Signal {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    if ignored.is_some_and(|mask| mask & 1 == 1) { Signal::TERM } else { Signal::HUP }
}

#[test]
fn a_lock_outlives_the_node_that_gave_it() {
    undisturbed(|| {
        let mut cluster = Cluster::three();
        let holder = hold(&cluster.nodes[0], &["--ttl", "3s"], "exec sleep 5");
        // It learns of the other nodes.
        std::thread::sleep(Duration::from_millis(500));
        cluster.nodes[0].kill();
        succeeds(&holder.wait_with_output().expect("it ends"));
    });
}

/// A job that ends well when it is asked to stop was cut off all the same.
#[test]
fn a_lock_that_no_node_can_renew_is_lost() {
    undisturbed(|| {
        let (_dir, mut node) = Node::alone(&[]);
        let job = "trap 'exit 0' TERM; while :; do sleep 0.1; done";
        let holder = hold(&node, &["--ttl", "3s"], job);
        node.kill();
        let output = holder.wait_with_output().expect("it ends");
        assert_eq!(output.status.code(), Some(6), "{}", stderr(&output));
        assert!(stderr(&output).contains("so the command was stopped"), "{}", stderr(&output));
    });
}

#[test]
fn writes_on_the_command_line_can_depend_on_a_version() {
    undisturbed(|| {
        let cluster = Cluster::three();
        let [n1, n2, n3] = &cluster.nodes[..] else { panic!("three nodes") };
        let code = |node, line: &str| typed(node, line).status.code();
        assert_eq!(succeeds(&typed(n1, "add strong.counters visits")), "1\n");
        assert_eq!(succeeds(&typed(n2, "add strong.counters visits -5")), "-4\n");
        let first = typed(n1, "put strong.config leader n1 --if-absent --json");
        let version = succeeds(&first).trim().replace(|other: char| !other.is_ascii_digit(), "");
        assert_eq!(code(n2, "put strong.config leader n2 --if-absent"), Some(6));
        let replace = format!("put strong.config leader n3 --if-version {version}");
        assert_eq!(code(n3, &replace), Some(0));
        assert_eq!(code(n3, &replace), Some(6), "it has changed since");
        assert_eq!(
            code(n1, &format!("delete strong.config leader --if-version {version}")),
            Some(6)
        );
        assert_eq!(succeeds(&typed(n2, "get strong.config leader")), "n3");
    });
}

#[test]
fn a_lock_of_the_rust_client_lives_as_long_as_its_holder() {
    undisturbed(|| Runtime::new().expect("threads").block_on(hold_a_lock()));
}

async fn hold_a_lock() {
    const TTL: Duration = Duration::from_secs(3);
    let mut cluster = Cluster::three();
    let endpoint = |node: &Node| format!("http://{}", node.http).parse().expect("an endpoint");
    let options = cluster.nodes[1..]
        .iter()
        .fold(RingOptions::new(endpoint(&cluster.nodes[0])), |options, node| {
            options.and_endpoint(endpoint(node))
        });
    let jobs = RingClient::new(options).strong("strong.jobs").with_timeout(Duration::from_secs(30));
    let lock = jobs.lock("report", TTL).await.expect("answered").expect("it is free");
    assert!(jobs.lock("report", TTL).await.expect("answered").is_none(), "it is taken");
    // Nodes come and go, and the lock stays.
    cluster.nodes[0].kill();
    assert_eq!(jobs.add("visits", 2).await.expect("answered"), 2);
    tokio::time::sleep(TTL + Duration::from_secs(1)).await;
    let first = lock.token();
    let is_taken = jobs.lock("report", TTL).await.expect("answered").is_none();
    assert!(is_taken || !lock.is_surely_held(), "two hold the lock");
    drop(lock);

    let next = loop {
        if let Some(lock) = jobs.lock("report", TTL).await.expect("answered") {
            break lock;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    };
    assert!(next.token() > first);
    let write = |token| {
        let conditions = Conditions { fence: Some(token), version: None };
        jobs.put_if("data", NewObject { value: "done".into(), ..NewObject::default() }, conditions)
    };
    assert!(matches!(write(next.token()).await, Ok(Decided::Done { .. })));
    assert!(matches!(write(first).await, Ok(Decided::Refused { .. })), "the former holder is late");
    next.release().await.expect("answered");
}
