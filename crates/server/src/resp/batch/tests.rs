use futures_util::FutureExt;
use stator_redis::Reply;

use super::*;

fn touched(access: Access, keys: &[&'static str]) -> Touched {
    let keys = keys.iter().map(|key| FixedState::default().hash_one(key)).collect();
    Touched { access, keys, bytes: 1 }
}

fn add(batch: &mut Batch, touched: Touched) {
    batch.add(touched, Box::pin(std::future::ready(Ok(Reply::OK).into())));
}

#[test]
fn commands_on_other_keys_go_on_at_a_time_and_those_on_one_key_in_turn() {
    use Access::{Reads, Scans, Writes};
    let mut batch = Batch::default();
    add(&mut batch, touched(Writes, &["a", "b"]));
    add(&mut batch, touched(Reads, &["c"]));
    for (next, has_room) in [
        (touched(Reads, &["a"]), false),
        (touched(Writes, &["b"]), false),
        (touched(Reads, &["c"]), true),
        (touched(Writes, &["c"]), false),
        (touched(Writes, &["d", "c"]), false),
        (touched(Writes, &["d"]), true),
        (touched(Reads, &[]), true),
        (touched(Scans, &[]), false),
    ] {
        assert_eq!(batch.has_room_for(&next), has_room, "{next:?}");
    }
}

#[test]
fn nothing_goes_on_beside_a_scan() {
    let mut batch = Batch::default();
    assert!(batch.has_room_for(&touched(Access::Scans, &[])));
    add(&mut batch, touched(Access::Scans, &[]));
    assert!(!batch.has_room_for(&touched(Access::Reads, &["a"])));
}

#[test]
fn commands_are_bounded_in_number_and_in_bytes() {
    let mut batch = Batch::default();
    let huge = Touched { bytes: usize::MAX, ..touched(Access::Writes, &["a"]) };
    assert!(batch.has_room_for(&huge), "alone, any request that was taken goes on");
    for _ in 0..MOST_COMMANDS {
        assert!(batch.has_room_for(&touched(Access::Reads, &["a"])));
        add(&mut batch, touched(Access::Reads, &["a"]));
    }
    assert!(!batch.has_room_for(&touched(Access::Reads, &["a"])));

    let mut batch = Batch::default();
    add(&mut batch, Touched { bytes: MOST_BYTES, ..touched(Access::Writes, &["a"]) });
    assert!(!batch.has_room_for(&touched(Access::Reads, &["b"])));
}

#[tokio::test]
async fn commands_go_on_while_something_else_is_waited_for() {
    let mut batch = Batch::default();
    for number in 0..3 {
        let answer = async move {
            tokio::task::yield_now().await;
            Ok(Reply::Integer(number))
        };
        batch.add(touched(Access::Reads, &["a"]), Box::pin(answer.map(Response::from)));
    }
    let other = async {
        for _ in 0..10 {
            tokio::task::yield_now().await;
        }
    };
    batch.go_on_until(other).await;
    for number in 0..3 {
        let answer = batch.next().now_or_never().flatten().expect("it was answered").answer;
        assert!(matches!(answer, Ok(Reply::Integer(found)) if found == number));
    }
    assert!(batch.next().await.is_none());
    assert!(batch.is_empty());
}

#[tokio::test]
async fn what_was_answered_is_in_nobodys_way() {
    let mut batch = Batch::default();
    add(&mut batch, touched(Access::Writes, &["a"]));
    assert!(batch.next().await.is_some());
    assert!(batch.next().await.is_none());
    assert!(batch.has_room_for(&touched(Access::Writes, &["a"])));
    add(&mut batch, touched(Access::Reads, &["b"]));
    assert!(batch.has_room_for(&touched(Access::Writes, &["a"])));
}
