use std::future::poll_fn;

use stator_core::admission::{Class, UserId};
use stator_core::quorum::QuorumSettings;

use super::*;
use crate::me::tests::key;

fn submit(calls: &Arc<Calls>, seconds: u64) -> Result<Call<'_>, RequestError> {
    let get = Operation::Get {
        key: key("k"),
        quorum: QuorumSettings::default(),
        with_context: true,
        members: None,
    };
    let origin = Origin { user: UserId::default(), class: Class::Interactive };
    calls.submit(get, origin, Instant::default(), Duration::from_secs(seconds))
}

/// A table that runs `count` interactive requests at a time.
fn calls(count: usize) -> (Arc<Calls>, CallReceiver) {
    let limits = AdmissionLimits { max_requests: 2 * count, max_bytes: 1 << 20 };
    super::calls(ShardIndex(0), limits, &Wakeups::new(1))
}

fn take(shard: &mut CallReceiver, max: usize) -> (Vec<ClientRequestId>, bool) {
    let mut batch = VecDeque::new();
    let has_more = shard.take(max, Instant::default(), 0, &mut batch);
    let id = |input| match input {
        Input::Client(request) => request.id,
        other => panic!("not a request: {other:?}"),
    };
    (batch.into_iter().map(id).collect(), has_more)
}

fn poll_result(call: &mut Call<'_>) -> Poll<Option<ClientResult>> {
    call.poll(&Context::from_waker(Waker::noop())).map(|outcome| Some(outcome?.0))
}

#[test]
fn queue_is_drained_in_batches_up_to_limit() {
    let (calls, mut shard) = calls(3);
    let _pending: Vec<_> = (0..4).map(|_| submit(&calls, 1).expect("accepted")).collect();
    let (first, has_more) = take(&mut shard, 2);
    assert!(first.len() == 2 && has_more && calls.queued() == 2);
    let (second, has_more) = take(&mut shard, 2);
    assert!(second.len() == 1 && !has_more && !shard.is_ready());
    shard.reply(first[0], Err(RequestError::Expired), None);
    shard.flush(Now::default);
    assert!(shard.is_ready());
}

#[test]
fn dropped_request_is_not_executed() {
    let (calls, mut shard) = calls(3);
    drop(submit(&calls, 1));
    let _next = submit(&calls, 1);
    assert_eq!(take(&mut shard, 3).0.len(), 1);
}

#[test]
fn dropped_request_counts_until_shard_has_finished_it() {
    let (calls, mut shard) = calls(1);
    let abandoned_call = submit(&calls, 1);
    let first = take(&mut shard, 1).0[0];
    drop(abandoned_call);
    let mut call = submit(&calls, 1).expect("there is room");
    assert_eq!(take(&mut shard, 1).0, []);
    shard.reply(first, Err(RequestError::Expired), None);
    shard.flush(Now::default);
    assert_eq!(poll_result(&mut call), Poll::Pending);
    let second = take(&mut shard, 1).0[0];
    shard.reply(second, Err(RequestError::Forgotten), None);
    shard.flush(Now::default);
    assert_eq!(poll_result(&mut call), Poll::Ready(Some(Err(RequestError::Forgotten))));
    assert!(calls.table.lock().slots.is_empty());
}

#[test]
fn calls_end_when_shard_hangs_or_stops() {
    let (calls, shard) = calls(3);
    let [mut early, mut late] = [1, 3].map(|seconds| submit(&calls, seconds).expect("room"));
    calls.expire(Instant::from_micros(2_000_000));
    assert_eq!(
        (poll_result(&mut early), poll_result(&mut late)),
        (Poll::Ready(None), Poll::Pending)
    );
    drop(shard);
    assert_eq!(poll_result(&mut late), Poll::Ready(None));
    assert_eq!(submit(&calls, 1).err(), Some(RequestError::NotMember));
}

#[tokio::test(start_paused = true)]
async fn caller_and_shard_wake_each_other() {
    let (calls, mut shard) = calls(1);
    let shard = tokio::spawn(async move {
        poll_fn(|context| shard.poll_ready(context)).await;
        let id = take(&mut shard, 1).0[0];
        shard.reply(id, Err(RequestError::Expired), None);
        shard.flush(Now::default);
        shard
    });
    tokio::task::yield_now().await;
    let caller = tokio::spawn(async move {
        let mut call = submit(&calls, 1).expect("there is room");
        poll_fn(|context| call.poll(context)).await.map(|(result, _)| result)
    });
    let result = tokio::time::timeout(Duration::from_secs(1), caller).await;
    assert_eq!(result.expect("it is woken").expect("no panic"), Some(Err(RequestError::Expired)));
    drop(shard);
}
