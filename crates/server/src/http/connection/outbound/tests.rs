use super::*;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Creates a tracker. Dropping the sender signals shutdown.
fn tracker() -> (watch::Sender<()>, ResponseTracker) {
    let (closing_tx, closing) = watch::channel(());
    (closing_tx, ResponseTracker::new(closing))
}

/// Advances time and returns whether the connection would be closed.
async fn stalls_after(tracker: &ResponseTracker, seconds: u64) -> bool {
    tokio::time::advance(Duration::from_secs(seconds)).await;
    tracker.check_stalled(Instant::now(), TIMEOUT);
    let stalled = tokio::time::timeout(Duration::ZERO, tracker.stalled());
    stalled.await.is_ok()
}

#[tokio::test(start_paused = true)]
async fn unread_response_stalls() {
    let (_closing_tx, tracker) = tracker();
    assert!(!stalls_after(&tracker, 100).await, "nothing is in flight");
    let id = tracker.start(true);
    assert!(!stalls_after(&tracker, 29).await);
    tracker.on_chunk_queued(id);
    assert!(!stalls_after(&tracker, 29).await);
    tracker.on_chunk_sent(id, 1);
    tracker.on_chunk_queued(id);
    assert!(!stalls_after(&tracker, 29).await);
    assert!(stalls_after(&tracker, 1).await);
}

#[tokio::test(start_paused = true)]
async fn server_freeze_is_not_client_stall() {
    let (_closing_tx, tracker) = tracker();
    let id = tracker.start(true);
    tracker.on_chunk_queued(id);
    tracker.discount_freeze(Duration::from_secs(40));
    assert!(!stalls_after(&tracker, 69).await);
    assert!(stalls_after(&tracker, 1).await);
}

#[tokio::test(start_paused = true)]
async fn finished_response_is_tracked_until_sent() {
    let (_closing_tx, tracker) = tracker();
    let id = tracker.start(true);
    tracker.on_chunk_queued(id);
    tracker.finish(id);
    assert!(stalls_after(&tracker, 30).await);
    tracker.on_chunk_sent(id, 1);
    assert!(!stalls_after(&tracker, 100).await);
    assert!(tracker.responses.lock().in_flight.is_empty());
}

#[tokio::test(start_paused = true)]
async fn slow_producer_is_not_client_stall() {
    let (_closing_tx, tracker) = tracker();
    let id = tracker.start(true);
    tracker.on_chunk_queued(id);
    tracker.on_producing(id);
    assert!(stalls_after(&tracker, 30).await, "the previous chunk is unsent");
    tracker.on_chunk_sent(id, 1);
    assert!(!stalls_after(&tracker, 1000).await);
    tracker.on_chunk_queued(id);
    assert!(!stalls_after(&tracker, 29).await);
    assert!(stalls_after(&tracker, 1).await);
}

#[tokio::test(start_paused = true)]
async fn detects_stalled_response_among_active_ones() {
    let (_closing_tx, tracker) = tracker();
    let (slow, busy) = (tracker.start(true), tracker.start(true));
    tracker.on_chunk_queued(slow);
    for _ in 0..5 {
        tracker.on_chunk_queued(busy);
        tracker.on_chunk_sent(busy, 1);
        assert!(!stalls_after(&tracker, 5).await);
    }
    tracker.on_chunk_queued(busy);
    tracker.on_chunk_sent(busy, 1);
    assert!(stalls_after(&tracker, 5).await);
}

#[tokio::test(start_paused = true)]
async fn shutdown_closes_connection_once_idle() {
    let (closing_tx, tracker) = tracker();
    tracker.on_request();
    let closed = |tracker| {
        tokio::time::timeout(
            10 * SHUTDOWN_IDLE_TIMEOUT,
            ResponseTracker::wait_closing_and_idle(tracker),
        )
    };
    drop(closing_tx);
    assert!(closed(&tracker).await.is_err(), "a request is in flight");
    let id = tracker.start(false);
    tracker.on_response();
    assert!(closed(&tracker).await.is_err(), "the response is unsent");
    tracker.finish(id);
    let sent_at = Instant::now();
    closed(&tracker).await.expect("nothing is in flight");
    assert!(
        sent_at.elapsed() >= SHUTDOWN_IDLE_TIMEOUT,
        "the client may be about to send another request"
    );
}
