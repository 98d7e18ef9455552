//! Keyless commands in a transaction on one strong key.

use stator_redis::{Command, ExecPlan, QueuedCommand, Reply, Transaction};
use stator_sim::redis::split_args;

use crate::{STRONG, SingleNode};

/// Runs the atomic step of a transaction.
fn run_step(node: &SingleNode, lines: &[&str]) -> Reply {
    let mut transaction = Transaction::default();
    transaction.begin().expect("none is open");
    for arguments in lines.iter().map(|line| split_args(line)) {
        let command = Command::lookup(&arguments).expect("a command");
        transaction
            .enqueue(QueuedCommand { command, arguments }, usize::MAX)
            .expect("there is room");
    }
    let step = match transaction.execute(STRONG, |number| number) {
        Ok(ExecPlan::Atomic(step)) => step,
        Ok(ExecPlan::Mixed(plan)) => plan.step,
        other => panic!("{lines:?} is not atomic: {other:?}"),
    };
    node.run(STRONG, async |client| step.run(client).await)
}

#[test]
fn keyless_commands_do_not_break_atomicity() {
    for keyless in [
        "PUBLISH c m",
        "INFO",
        "SELECT 16",
        "SELECT 99",
        "DBSIZE",
        "SCRIPT FLUSH",
        "STATOR.LOCATE b k",
    ] {
        for position in 0..=2 {
            let (node, mut lines) = (SingleNode::new(), vec!["GET token", "DEL token"]);
            lines.insert(position, keyless);
            node.command(STRONG, "SET token gift");
            let after_read = node.state().operations + 1;
            node.state().interruption = Some((after_read, STRONG, "DEL token"));
            let Reply::Array(replies) = run_step(&node, &lines) else { panic!("{lines:?}") };
            assert_eq!(
                replies[if position == 0 { replies.len() - 2 } else { 0 }],
                Reply::Null,
                "{lines:?}"
            );
        }
    }
}

#[test]
fn failed_write_fails_step_with_publish() {
    for lines in [&["PUBLISH c m", "SET k v"][..], &["GET k", "SET k v", "PUBLISH c m"]] {
        let node = SingleNode::new();
        node.state().should_fail = |_| true;
        assert!(matches!(run_step(&node, lines), Reply::Error(_)), "{lines:?}");
    }
}
