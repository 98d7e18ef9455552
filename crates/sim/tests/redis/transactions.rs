//! Keyless commands in a transaction on one strong key.

use stator_redis::{Command, ExecPlan, QueuedCommand, Reply, Transaction};
use stator_sim::redis::words;

use crate::{STRONG, Single};

/// Runs the atomic step of a transaction.
fn run_step(node: &Single, lines: &[&str]) -> Reply {
    let mut transaction = Transaction::default();
    transaction.begin().expect("none is open");
    for arguments in lines.iter().map(|line| words(line)) {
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
fn a_token_is_redeemed_once_whatever_keyless_commands_are_queued() {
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
            let (node, mut lines) = (Single::new(), vec!["GET token", "DEL token"]);
            lines.insert(position, keyless);
            node.ask(STRONG, "SET token gift");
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
fn a_failed_write_fails_the_step_that_would_publish() {
    for lines in [&["PUBLISH c m", "SET k v"][..], &["GET k", "SET k v", "PUBLISH c m"]] {
        let node = Single::new();
        node.state().fails = |_| true;
        assert!(matches!(run_step(&node, lines), Reply::Error(_)), "{lines:?}");
    }
}
