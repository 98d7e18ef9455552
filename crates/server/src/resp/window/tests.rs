use futures_util::FutureExt;

use super::*;

impl Window {
    /// The number of free places.
    fn width_now(&self) -> usize {
        self.room.available_permits()
    }
}

#[tokio::test]
async fn small_answers_widen_it_up_to_a_bound_and_a_large_one_narrows_it_to_one() {
    let window = Window::new();
    assert_eq!((window.width_now(), window.expects()), (1, Expected::Unknown));
    for _ in 0..100 {
        window.answered(None, SMALL_BYTES);
    }
    assert_eq!(window.width_now(), WIDEST);
    let held = [window.enter().await, window.enter().await];
    window.answered(None, SMALL_BYTES + 1);
    drop(held);
    assert_eq!(window.width_now(), 2, "what was under way is not taken away");
    window.answered(None, SMALL_BYTES + 1);
    window.answered(None, SMALL_BYTES + 1);
    assert_eq!(window.width_now(), 1, "one always goes on");
    assert_eq!(window.expects(), Expected::Large(SMALL_BYTES + 1));
    window.answered(None, 0);
    assert_eq!((window.width_now(), window.expects()), (2, Expected::Small));
}

#[tokio::test]
async fn a_large_answer_narrows_it_while_others_wait_for_a_place() {
    let window = Window::new();
    window.answered(None, 0);
    let (first, second) = (window.enter().await, window.enter().await);
    let mut third = std::pin::pin!(window.enter());
    assert!(third.as_mut().now_or_never().is_none());
    window.answered(Some(first), SMALL_BYTES + 1);
    assert!(third.as_mut().now_or_never().is_none(), "the first one's place is gone");
    drop(second);
    assert!(third.now_or_never().is_some(), "one always goes on");
}

#[tokio::test]
async fn nobody_enters_while_it_is_closed() {
    let window = Window::new();
    let mut entering = std::pin::pin!(window.enter());
    let closed = async { assert!(entering.as_mut().now_or_never().is_none()) };
    window.close_until(closed).await;
    assert!(entering.now_or_never().is_some());
}
