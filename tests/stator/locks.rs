//! Transactions, scripts and locks on strong keys, from applications and the shell.

use std::io::{BufRead, BufReader};
use std::process::{Child, Output, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use stator_client::{Conditions, Decided, NewObject, RingClient, RingOptions};

use crate::harness::{Cluster, Node, Redis, Request, assert_success, stderr, stdout, wait_until};

/// Connects a client to each node and selects a database.
fn clients(cluster: &Cluster, database: u8) -> Vec<Redis> {
    let connect = |node: &Node| {
        let mut client = Redis::connect(&node.resp);
        assert_eq!(client.command(&format!("SELECT {database}")), "+OK");
        client
    };
    cluster.nodes.iter().map(connect).collect()
}

#[test]
fn single_key_transaction_is_atomic() {
    let cluster = Cluster::shared();
    let mut redis = clients(cluster, 17);
    let [first, second, _] = &mut redis[..] else { panic!("three nodes") };
    assert_eq!(first.command("SET n 1"), "+OK");
    assert_eq!(first.command("WATCH n"), "+OK");
    assert_eq!(first.command("GET n"), "1");
    assert_eq!(second.command("INCR n"), ":2");
    for line in ["MULTI", "SET n 100"] {
        first.command(line);
    }
    assert_eq!(first.command("EXEC"), "nil", "another client changed the key");
    assert_eq!(second.command("GET n"), "2");

    for line in [
        "WATCH n",
        "MULTI",
        "INCRBY n 5",
        "APPEND n x",
        "INCR n",
        "EXPIREAT n 4102444800",
        "EXPIRETIME n",
    ] {
        first.command(line);
    }
    let error = "-ERR value is not an integer or out of range";
    assert_eq!(first.command("EXEC"), format!("[:7, :2, {error}, :1, :4102444800]"));
    assert_eq!(second.command("GET n"), "7x");

    for line in ["MULTI", "SELECT 0"] {
        first.command(line);
    }
    assert!(first.command("APPEND n y").starts_with("-ERR APPEND depends on the current value"));
    assert!(first.command("EXEC").starts_with("-EXECABORT "));
    assert_eq!(second.command("GET n"), "7x", "it was not executed in the strong database either");

    assert!(first.command("WATCH a b").starts_with("-ERR WATCH supports one key"));
    assert_eq!(first.command("MULTI"), "+OK");
    assert!(first.command("EXEC").starts_with("-EXECABORT "));
    for line in ["WATCH a", "MULTI", "SET b 1"] {
        first.command(line);
    }
    assert!(first.command("EXEC").starts_with("-EXECABORT "));
    assert_eq!(second.command("EXISTS a b"), ":0", "nothing was written");
}

/// The script that client libraries use to release a lock.
const RELEASE_SCRIPT: &str = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end";
/// A fixed-window counter, as used by rate limiters.
const COUNTER_SCRIPT: &str = "local count = redis.call('INCR', KEYS[1]) \
     if count == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end \
     return {count, redis.call('PTTL', KEYS[1]) > 0}";

#[test]
fn single_key_script_is_atomic() {
    const CALLS_PER_CLIENT: usize = 40;
    let cluster = Cluster::shared();
    let mut redis = clients(cluster, 18);
    assert_eq!(redis[0].command("SET lock mine"), "+OK");
    assert_eq!(redis[1].call(&["EVAL", RELEASE_SCRIPT, "1", "lock", "other"]), ":0");
    assert_eq!(redis[2].call(&["EVAL", RELEASE_SCRIPT, "1", "lock", "mine"]), ":1");
    assert_eq!(redis[0].command("EXISTS lock"), ":0");

    let digest = redis[0].call(&["SCRIPT", "LOAD", COUNTER_SCRIPT]);
    assert!(
        redis[1].command(&format!("EVALSHA {digest} 1 hits 6000000")).starts_with("-NOSCRIPT ")
    );
    assert_eq!(redis[0].command(&format!("SCRIPT EXISTS {digest} 0")), "[:1, :0]");
    assert_eq!(redis[0].command(&format!("EVALSHA {digest} 1 hits 6000000")), "[:1, :1]");
    std::thread::scope(|scope| {
        for client in &mut redis {
            scope.spawn(|| {
                for _ in 0..CALLS_PER_CLIENT {
                    // Under contention a script can be refused, so retry.
                    let reply = wait_until("the script succeeds", || {
                        let reply = client.call(&["EVAL", COUNTER_SCRIPT, "1", "hits", "6000000"]);
                        (!reply.starts_with("-REFUSED ")).then_some(reply)
                    });
                    assert!(reply.ends_with(", :1]"), "{reply}");
                }
            });
        }
    });
    assert_eq!(redis[1].command("GET hits"), (3 * CALLS_PER_CLIENT + 1).to_string());

    for (script, keys, expected) in [
        ("return redis.call('SET', 'other', 1)", "a", "-ERR the script uses the key 'other'"),
        ("return 1", "a b", "-ERR the script declares 2 keys"),
        ("redis.call('SET', KEYS[1], 1) error('no')", "a", "-ERR user_script:1: no"),
        ("return (", "a", "-ERR Error compiling script"),
    ] {
        let mut args = vec!["EVAL", script];
        let count = keys.split(' ').count().to_string();
        args.push(&count);
        args.extend(keys.split(' '));
        let reply = redis[0].call(&args);
        assert!(reply.starts_with(expected), "{script}: {reply}");
    }
    assert_eq!(redis[0].command("EXISTS a"), ":0", "failed scripts write nothing");
}

#[test]
fn infinite_script_does_not_block_other_clients() {
    let cluster = Cluster::shared();
    let mut redis = clients(cluster, 19);
    let mut other_client = Redis::connect(&cluster.nodes[0].resp);
    assert_eq!(other_client.command("SELECT 3"), "+OK");
    let infinite_loop = "while true do pcall(function() while true do end end) end";
    redis[0].send(&["EVAL", infinite_loop, "1", "k"]);
    for number in 0..50 {
        assert_eq!(other_client.command(&format!("SET k{number} v")), "+OK");
    }
    let reply = redis[0].reply();
    assert!(reply.starts_with("-REFUSED the script ran for longer than"), "{reply}");
    assert_eq!(redis[0].command("SET k v"), "+OK");
}

#[test]
fn strong_databases_flag_makes_all_databases_strong() {
    let cluster = Cluster::with_founder_flags(3, &["--init", "--strong-databases"]);
    let mut redis = cluster.nodes.iter().map(|node| Redis::connect(&node.resp));
    let [mut first, mut second] = [redis.next(), redis.next()].map(|client| client.expect("three"));
    assert_eq!(first.command("SET lock a NX"), "+OK");
    assert_eq!(second.command("SET lock b NX"), "nil");
    for line in ["MULTI", "SELECT 3", "INCR n"] {
        second.command(line);
    }
    assert_eq!(second.command("EXEC"), "[+OK, :1]");
    let response = cluster.nodes[2].send(&Request::get("/v1/kv/strong.redis.3/n"));
    assert_eq!((response.status, response.body.as_slice()), (200, b"1".as_slice()));
}

#[test]
fn lock_command_runs_job_under_lock() {
    let cluster = Cluster::shared();
    let [n1, n2, n3] = &cluster.nodes[..] else { panic!("three nodes") };
    let lock =
        |node: &Node, command: &str| node.run_line(&format!("lock strong.jobs report {command}"));
    let token = |output: &Output| -> u64 { stdout(output).trim().parse().expect("a number") };
    let first = token(&lock(n1, "-- printenv STATOR_FENCE"));
    assert_eq!(lock(n2, "-- false").status.code(), Some(1), "the job's exit code");
    assert!(token(&lock(n3, "-- printenv STATOR_FENCE")) > first);

    let path = "/v1/kv/strong.jobs/report";
    let acquire = Request::put(path, "somebody else").header("If-None-Match", "*");
    assert_eq!(n1.send(&acquire).status, 204);
    let output = lock(n2, "-- true");
    assert_eq!(output.status.code(), Some(6));
    assert!(stderr(&output).contains("is locked by \"somebody else\""), "{}", stderr(&output));
    std::thread::scope(|scope| {
        let waiter = scope.spawn(|| lock(n3, "--wait 60s -- echo mine"));
        std::thread::sleep(Duration::from_millis(500));
        assert_eq!(n2.send(&Request::new("DELETE", path)).status, 204);
        assert_eq!(assert_success(&waiter.join().expect("it ends")), "mine\n");
    });
    // Closing the terminal also stops the job.
    let mut holder = spawn_holder(n1, &[], "exec sleep 600");
    let pid = Pid::from_raw(holder.id().cast_signed()).expect("a process");
    kill_process(pid, hangup_signal(holder.id())).expect("it runs");
    assert_eq!(holder.wait().expect("it ends").code(), Some(128 + 15));
    assert_eq!(n1.send(&Request::get(path)).status, 404, "the lock is free");

    let output = n1.run_line("lock jobs report -- true");
    assert_eq!(output.status.code(), Some(2));
    assert!(stderr(&output).contains("strong.jobs"), "{}", stderr(&output));
}

/// Starts a job in a shell, and waits until it runs under the lock.
fn spawn_holder(node: &Node, options: &[&str], job: &str) -> Child {
    let job = format!("echo started; {job}");
    let args = [&["lock", "strong.jobs", "report"], options, &["--", "sh", "-c", &job]].concat();
    let mut holder = node.cli_command(&args);
    let holder = holder.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut holder = holder.spawn().expect("it starts");
    let mut line = String::new();
    let output = holder.stdout.take().expect("it is piped");
    BufReader::new(output).read_line(&mut line).expect("it can be read");
    assert_eq!(line, "started\n");
    holder
}

/// Returns SIGHUP, or SIGTERM if the process ignores SIGHUP because the tests run under `nohup`.
fn hangup_signal(pid: u32) -> Signal {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    if ignored.is_some_and(|mask| mask & 1 == 1) { Signal::TERM } else { Signal::HUP }
}

fn wait_for_renewal(node: &Node) {
    let expiry = || node.send(&Request::get("/v1/kv/strong.jobs/report")).header("stator-expires");
    let before = wait_until("the lock is readable", expiry);
    wait_until("the lock is renewed", || expiry().filter(|expiry| *expiry != before));
}

#[test]
fn lock_survives_loss_of_granting_node() {
    let mut cluster = Cluster::three();
    let flag = cluster.dir.path().join("finish");
    let job = format!(
        "while [ -d '{}' ] && [ ! -e '{}' ]; do sleep 0.1; done",
        cluster.dir.path().display(),
        flag.display()
    );
    let holder = spawn_holder(&cluster.nodes[0], &["--ttl", "15s"], &job);
    // The holder discovers the other nodes before its first renewal.
    wait_for_renewal(&cluster.nodes[1]);
    cluster.nodes[0].kill();
    wait_for_renewal(&cluster.nodes[1]);
    std::fs::write(flag, "").expect("writable");
    assert_success(&holder.wait_with_output().expect("it ends"));
}

/// The command fails even if the interrupted job exits with 0.
#[test]
fn lock_is_lost_when_renewal_fails() {
    let (_dir, mut node) = Node::standalone(&[]);
    let job = "trap 'exit 0' TERM; while :; do sleep 0.1; done";
    let holder = spawn_holder(&node, &["--ttl", "3s"], job);
    node.kill();
    let output = holder.wait_with_output().expect("it ends");
    assert_eq!(output.status.code(), Some(6), "{}", stderr(&output));
    assert!(stderr(&output).contains("so the command was stopped"), "{}", stderr(&output));
}

#[test]
fn cli_supports_conditional_writes() {
    let cluster = Cluster::shared();
    let [n1, n2, n3] = &cluster.nodes[..] else { panic!("three nodes") };
    let exit_code = |node: &Node, line: &str| node.run_line(line).status.code();
    assert_eq!(assert_success(&n1.run_line("add strong.cli visits")), "1\n");
    assert_eq!(assert_success(&n2.run_line("add strong.cli visits -5")), "-4\n");
    let first = n1.run_line("put strong.cli leader n1 --if-absent --json");
    let version = assert_success(&first).trim().replace(|c: char| !c.is_ascii_digit(), "");
    assert_eq!(exit_code(n2, "put strong.cli leader n2 --if-absent"), Some(6));
    let replace = format!("put strong.cli leader n3 --if-version {version}");
    assert_eq!(exit_code(n3, &replace), Some(0));
    assert_eq!(exit_code(n3, &replace), Some(6), "it has changed since");
    assert_eq!(exit_code(n1, &format!("delete strong.cli leader --if-version {version}")), Some(6));
    assert_eq!(assert_success(&n2.run_line("get strong.cli leader")), "n3");
}

#[tokio::test(flavor = "multi_thread")]
async fn client_lock_is_held_until_dropped() {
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
    let is_taken = jobs.lock("report", TTL).await.expect("answered").is_none();
    assert!(is_taken || !lock.is_surely_held(), "the lock has two holders");
    // The lock survives a node failure.
    cluster.nodes[0].kill();
    assert_eq!(jobs.add("visits", 2).await.expect("answered"), 2);
    tokio::time::sleep(TTL + Duration::from_secs(1)).await;
    let first_token = lock.token();
    let is_taken = jobs.lock("report", TTL).await.expect("answered").is_none();
    assert!(is_taken || !lock.is_surely_held(), "the lock has two holders");
    drop(lock);

    let next = loop {
        if let Some(lock) = jobs.lock("report", TTL).await.expect("answered") {
            break lock;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    };
    assert!(next.token() > first_token);
    let write = |token| {
        let conditions = Conditions { fence: Some(token), version: None };
        jobs.put_if("data", NewObject { value: "done".into(), ..NewObject::default() }, conditions)
    };
    assert!(matches!(write(next.token()).await, Ok(Decided::Done { .. })));
    assert!(
        matches!(write(first_token).await, Ok(Decided::Refused { .. })),
        "the former holder is fenced off"
    );
    next.release().await.expect("answered");
}

#[test]
fn lost_lock_stops_children_of_shell() {
    let (_dir, mut node) = Node::standalone(&[]);
    let holder = spawn_holder(
        &node,
        &["--ttl", "3s"],
        "(trap '' TERM; sleep 120; echo survived >&2) && true",
    );
    node.kill();
    let output = holder.wait_with_output().expect("it ends");
    assert!(!stderr(&output).contains("survived"));
}

#[test]
fn killed_holder_stops_its_command() {
    let (_dir, node) = Node::standalone(&[]);
    let job = "(trap '' TERM; sleep 120; echo survived >&2) && true";
    let mut holder = spawn_holder(&node, &["--ttl", "6s"], job);
    // The watchdog needs the command's id, so it starts a moment after the command.
    wait_for_renewal(&node);
    holder.kill().expect("the process is ours");
    // This waits until the command has closed stderr too.
    let output = holder.wait_with_output().expect("it ends");
    assert!(!stderr(&output).contains("survived"));
}
