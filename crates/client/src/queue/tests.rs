use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::*;

fn name(key: &'static str) -> Name {
    ("carts".into(), key.into())
}

#[tokio::test(start_paused = true)]
async fn long_queue_keeps_order_while_updates_succeed() {
    let (queues, started_at) = (Queues::default(), Instant::now());
    let update = async |_| {
        let turn = queues.wait(name("ann")).await;
        let waited = started_at.elapsed().as_secs();
        sleep(Duration::from_secs(7)).await;
        turn.record_success();
        waited
    };
    assert_eq!(join_all((0..5).map(update)).await, [0, 7, 14, 21, 28]);
}

#[tokio::test(start_paused = true)]
async fn stalled_queue_lets_all_go_ahead() {
    let (queues, started_at) = (Queues::default(), Instant::now());
    let _stalled = queues.wait(name("ann")).await;
    assert!(queues.wait(name("bob")).now_or_never().is_some());
    join_all((0..5).map(|_| queues.wait(name("ann")))).await;
    assert_eq!(started_at.elapsed(), MAX_STALL);
}

#[tokio::test(start_paused = true)]
async fn cancelled_update_leaves_queue() {
    let queues = Queues::default();
    let first = queues.wait(name("ann")).await;
    assert!(queues.wait(name("ann")).now_or_never().is_none());
    drop(first);
    assert!(queues.0.lock().is_empty());
}
