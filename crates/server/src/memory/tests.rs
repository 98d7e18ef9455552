use futures_util::FutureExt;

use super::*;

const KIB: usize = 1024;

#[test]
fn reservation_holds_memory_until_dropped() {
    let memory = Memory::new(100 * KIB);
    let mut reservation = memory.try_reserve(40 * KIB).expect("there is room");
    assert!(memory.try_reserve(60 * KIB + 1).is_none());
    assert!(reservation.grow_to(100 * KIB));
    assert!(memory.try_reserve(20 * KIB).is_none());
    assert!(!reservation.grow_to(100 * KIB + 1));
    assert!(reservation.grow_to(5), "already reserved");
    drop(reservation);
    assert!(memory.try_reserve(100 * KIB).is_some());
}

#[test]
fn reservation_above_budget_fails() {
    assert!(Memory::default().try_reserve(usize::MAX).is_none());
}

#[test]
fn small_requests_have_separate_pool() {
    let memory = Memory::new(100 * KIB);
    let large = memory.try_reserve(100 * KIB).expect("there is room");
    let mut small = memory.try_reserve(1).expect("a small one has room");
    assert!(small.grow_to(16 * KIB));
    assert!(!small.grow_to(16 * KIB + 1), "it is no longer small");
    drop(large);
    assert!(small.grow_to(60 * KIB));
    assert!(memory.try_reserve(40 * KIB + 1).is_none(), "it moved to the large pool");
    assert!(memory.try_reserve(16 * KIB).is_some(), "the small pool is free again");
}

#[tokio::test]
async fn responses_leave_memory_for_requests() {
    let memory = Memory::new(100 * KIB);
    let response = memory.reserve_response(75 * KIB).await.expect("there is room");
    assert!(memory.try_reserve(25 * KIB).is_some());
    drop(response);
    assert!(memory.try_reserve(100 * KIB).is_some());
}

#[tokio::test(start_paused = true)]
async fn evicts_only_longest_stalled_client() {
    let memory = Memory::new(100 * KIB);
    let reservations: Vec<_> =
        (0..3).map(|_| memory.try_reserve(33 * KIB).expect("there is room")).collect();
    let clients: Vec<_> = (0..3).map(|_| StallTracker::register(&memory)).collect();
    for client in &clients {
        client.set_holding(true);
    }
    tokio::time::advance(STALL_TIMEOUT).await;
    clients[0].record(1);
    clients[1].record(PROGRESS_BYTES);
    clients[2].record(PROGRESS_BYTES);
    let mut reservations = reservations.into_iter();
    let slow = reservations.next();
    let release = async {
        clients[0].evicted().await;
        drop(slow);
    };
    let (reservation, ()) = tokio::join!(memory.reserve(0, 33 * KIB), release);
    assert!(reservation.is_some());
    for client in &clients[1..] {
        let eviction = tokio::time::timeout(Duration::ZERO, client.evicted());
        assert!(eviction.await.is_err(), "an active client is not evicted");
    }
}

#[tokio::test(start_paused = true)]
async fn paused_client_is_not_stalled() {
    let client = StallTracker::register(&Memory::default());
    client.set_holding(true);
    client.pause();
    let since = Instant::now();
    tokio::time::advance(STALL_TIMEOUT).await;
    assert_eq!(client.stalled_since(), None);
    client.resume(since);
    assert_eq!(client.stalled_since(), Some(Instant::now()));
}

#[tokio::test]
async fn waiting_data_is_bounded() {
    let memory = Memory::new(100 * KIB);
    let large = memory.try_reserve(100 * KIB).expect("there is room");
    assert!(memory.reserve(51 * KIB, 100 * KIB).await.is_none());
    let mut waiting = std::pin::pin!(memory.reserve(50 * KIB, 100 * KIB));
    assert!(waiting.as_mut().now_or_never().is_none());
    drop(large);
    assert!(waiting.await.is_some());
}

const PROGRESS_BYTES: usize = 1024 * KIB;
