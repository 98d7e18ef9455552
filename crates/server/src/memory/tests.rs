use futures_util::FutureExt;

use super::*;

const KIB: usize = 1024;

#[test]
fn what_is_taken_is_missing_until_it_is_dropped() {
    let memory = Memory::of(100 * KIB);
    let mut part = memory.take(40 * KIB).expect("there is room");
    assert!(memory.take(60 * KIB + 1).is_none());
    assert!(part.grow_to(100 * KIB));
    assert!(memory.take(20 * KIB).is_none());
    assert!(!part.grow_to(100 * KIB + 1));
    assert!(part.grow_to(5), "what is there already need not be asked for");
    drop(part);
    assert!(memory.take(100 * KIB).is_some());
}

#[test]
fn more_than_there_will_ever_be_is_refused() {
    assert!(Memory::default().take(usize::MAX).is_none());
}

#[test]
fn small_requests_find_room_whatever_large_ones_hold() {
    let memory = Memory::of(100 * KIB);
    let all = memory.take(100 * KIB).expect("there is room");
    let mut small = memory.take(1).expect("a small one has room");
    assert!(small.grow_to(16 * KIB));
    assert!(!small.grow_to(16 * KIB + 1), "it is no longer small");
    drop(all);
    assert!(small.grow_to(60 * KIB));
    assert!(memory.take(40 * KIB + 1).is_none(), "all of it is held among the large ones");
    assert!(memory.take(16 * KIB).is_some(), "and nothing among the small ones");
}

#[tokio::test]
async fn answers_leave_room_for_requests() {
    let memory = Memory::of(100 * KIB);
    let answer = memory.make_room_for_answer(75 * KIB).await.expect("there is room");
    assert!(memory.take(25 * KIB).is_some());
    drop(answer);
    assert!(memory.take(100 * KIB).is_some());
}

#[tokio::test(start_paused = true)]
async fn who_stands_still_for_longest_makes_room_and_nobody_else() {
    let memory = Memory::of(100 * KIB);
    let parts: Vec<_> = (0..3).map(|_| memory.take(33 * KIB).expect("there is room")).collect();
    let clients: Vec<_> = (0..3).map(|_| Standing::known_to(&memory)).collect();
    for client in &clients {
        client.holds(true);
    }
    tokio::time::advance(STANDS_STILL).await;
    clients[0].moved(1);
    clients[1].moved(PROGRESS);
    clients[2].moved(PROGRESS);
    let mut parts = parts.into_iter();
    let slow = parts.next();
    let gives_way = async {
        clients[0].is_cut_off().await;
        drop(slow);
    };
    let (room, ()) = tokio::join!(memory.make_room(0, 33 * KIB), gives_way);
    assert!(room.is_some());
    for client in &clients[1..] {
        let told = tokio::time::timeout(Duration::ZERO, client.is_cut_off());
        assert!(told.await.is_err(), "it moves on");
    }
}

#[tokio::test(start_paused = true)]
async fn who_is_kept_waiting_does_not_stand_still() {
    let client = Standing::known_to(&Memory::default());
    client.holds(true);
    client.is_kept_waiting();
    let since = Instant::now();
    tokio::time::advance(STANDS_STILL).await;
    assert_eq!(client.stands_still_since(), None);
    client.is_awaited_again(since);
    assert_eq!(client.stands_still_since(), Some(Instant::now()));
}

#[tokio::test]
async fn what_waits_for_memory_is_bounded() {
    let memory = Memory::of(100 * KIB);
    let all = memory.take(100 * KIB).expect("there is room");
    assert!(memory.make_room(51 * KIB, 100 * KIB).await.is_none());
    let mut waiting = std::pin::pin!(memory.make_room(50 * KIB, 100 * KIB));
    assert!(waiting.as_mut().now_or_never().is_none());
    drop(all);
    assert!(waiting.await.is_some());
}

const PROGRESS: usize = 1024 * KIB;
