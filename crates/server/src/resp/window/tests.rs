use futures_util::FutureExt;

use super::*;

impl Window {
    /// The number of free permits.
    fn available(&self) -> usize {
        self.permits.available_permits()
    }
}

#[tokio::test]
async fn small_replies_widen_and_large_reply_narrows() {
    let window = Window::new();
    assert_eq!((window.available(), window.expected_size()), (1, ExpectedSize::Unknown));
    for _ in 0..100 {
        window.on_reply(None, MAX_SMALL_BYTES);
    }
    assert_eq!(window.available(), MAX_WIDTH);
    let permits = [window.acquire().await, window.acquire().await];
    window.on_reply(None, MAX_SMALL_BYTES + 1);
    drop(permits);
    assert_eq!(window.available(), 2, "permits in use are not removed");
    window.on_reply(None, MAX_SMALL_BYTES + 1);
    window.on_reply(None, MAX_SMALL_BYTES + 1);
    assert_eq!(window.available(), 1, "one permit always remains");
    assert_eq!(window.expected_size(), ExpectedSize::Large(MAX_SMALL_BYTES + 1));
    window.on_reply(None, 0);
    assert_eq!((window.available(), window.expected_size()), (2, ExpectedSize::Small));
}

#[tokio::test]
async fn large_reply_narrows_window_despite_waiters() {
    let window = Window::new();
    window.on_reply(None, 0);
    let (first, second) = (window.acquire().await, window.acquire().await);
    let mut third = std::pin::pin!(window.acquire());
    assert!(third.as_mut().now_or_never().is_none());
    window.on_reply(Some(first), MAX_SMALL_BYTES + 1);
    assert!(third.as_mut().now_or_never().is_none(), "the first permit was removed");
    drop(second);
    assert!(third.now_or_never().is_some(), "one permit always remains");
}

#[tokio::test]
async fn closed_window_blocks_acquire() {
    let window = Window::new();
    let mut acquire = std::pin::pin!(window.acquire());
    let closed = async { assert!(acquire.as_mut().now_or_never().is_none()) };
    window.close_until(closed).await;
    assert!(acquire.now_or_never().is_some());
}
