use futures_util::FutureExt;
use stator_redis::Reply;

use super::*;

fn footprint(access: Access, keys: &[&'static str]) -> Footprint {
    let keys = keys.iter().map(|key| KEY_HASHER.hash_one(key)).collect();
    Footprint { access, keys, bytes: 1 }
}

fn add(batch: &mut Batch<'_>, footprint: &Footprint) {
    batch.add(footprint, Started::Done(Ok(Reply::OK).into()));
}

#[test]
fn only_conflicting_commands_wait() {
    use Access::{Reads, Scans, Writes};
    let mut batch = Batch { extra_width: MAX_COMMANDS - 1, ..Batch::default() };
    add(&mut batch, &footprint(Writes, &["a", "b"]));
    add(&mut batch, &footprint(Reads, &["c"]));
    for (next, expected) in [
        (footprint(Reads, &["a"]), false),
        (footprint(Writes, &["b"]), false),
        (footprint(Reads, &["c"]), true),
        (footprint(Writes, &["c"]), false),
        (footprint(Writes, &["d", "c"]), false),
        (footprint(Writes, &["d"]), true),
        (footprint(Reads, &[]), true),
        (footprint(Scans, &[]), false),
    ] {
        assert_eq!(batch.can_start(&next), expected, "{next:?}");
    }
}

#[test]
fn scan_runs_exclusively() {
    let mut batch = Batch { extra_width: MAX_COMMANDS - 1, ..Batch::default() };
    assert!(batch.can_start(&footprint(Access::Scans, &[])));
    add(&mut batch, &footprint(Access::Scans, &[]));
    assert!(!batch.can_start(&footprint(Access::Reads, &["a"])));
}

#[test]
fn batch_limits_commands_and_bytes() {
    let mut batch = Batch { extra_width: MAX_COMMANDS - 1, ..Batch::default() };
    let huge = Footprint { bytes: usize::MAX, ..footprint(Access::Writes, &["a"]) };
    assert!(batch.can_start(&huge), "an empty batch accepts any size");
    for _ in 0..MAX_COMMANDS {
        assert!(batch.can_start(&footprint(Access::Reads, &["a"])));
        add(&mut batch, &footprint(Access::Reads, &["a"]));
    }
    assert!(!batch.can_start(&footprint(Access::Reads, &["a"])));

    let mut batch = Batch { extra_width: MAX_COMMANDS - 1, ..Batch::default() };
    add(&mut batch, &Footprint { bytes: MAX_BYTES, ..footprint(Access::Writes, &["a"]) });
    assert!(!batch.can_start(&footprint(Access::Reads, &["b"])));
}

#[tokio::test]
async fn drive_until_completes_commands() {
    let mut batch = Batch { extra_width: MAX_COMMANDS - 1, ..Batch::default() };
    for number in 0..3 {
        let command = async move {
            tokio::task::yield_now().await;
            Ok(Reply::Integer(number))
        };
        let command = Started::Future(Box::pin(command.map(Response::from)));
        batch.add(&footprint(Access::Reads, &["a"]), command);
    }
    let other = async {
        for _ in 0..10 {
            tokio::task::yield_now().await;
        }
    };
    batch.drive_until(other).await;
    for number in 0..3 {
        let result =
            batch.next().now_or_never().flatten().expect("the command has completed").result;
        assert!(matches!(result, Ok(Reply::Integer(actual)) if actual == number));
    }
    assert!(batch.next().await.is_none());
    assert!(batch.is_empty());
}

#[tokio::test]
async fn completed_commands_do_not_conflict() {
    let mut batch = Batch { extra_width: MAX_COMMANDS - 1, ..Batch::default() };
    add(&mut batch, &footprint(Access::Writes, &["a"]));
    assert!(batch.next().await.is_some());
    assert!(batch.next().await.is_none());
    assert!(batch.can_start(&footprint(Access::Writes, &["a"])));
    add(&mut batch, &footprint(Access::Reads, &["b"]));
    assert!(batch.can_start(&footprint(Access::Writes, &["a"])));
}
