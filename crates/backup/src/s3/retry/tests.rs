use std::sync::mpsc::{Receiver, channel};

use super::*;
use crate::s3::error::ErrorResponse;

const TIMEOUT: Duration = Duration::from_secs(30);

fn retries() -> (Retries, Receiver<String>) {
    let (sender, notes) = channel();
    (Retries::new(TIMEOUT, Box::new(move |note| drop(sender.send(note.to_owned())))), notes)
}

fn response(status: u16, code: &str) -> RequestError {
    RequestError::Response(ErrorResponse::new(status, None, &format!("<Code>{code}</Code>")))
}

/// Runs a request that fails for so many seconds. Returns whether it has succeeded, and after how many seconds.
async fn fail_for(retries: &Retries, seconds: u64, error: &RequestError) -> (bool, u64) {
    let began = Instant::now();
    let attempt = |_| async move {
        if began.elapsed().as_secs() < seconds { Err(error.clone()) } else { Ok(()) }
    };
    (retries.run(0, attempt).await.is_ok(), began.elapsed().as_secs())
}

#[tokio::test(start_paused = true)]
async fn an_outage_of_minutes_is_reported_once_and_outlasted() {
    for error in [response(503, "SlowDown"), response(400, "RequestTimeout")] {
        let (retries, notes) = retries();
        assert!(fail_for(&retries, 280, &error).await.0, "{error}");
        let retrying = format!("retrying a request to the store for up to 5m: {error}");
        assert_eq!(notes.try_iter().collect::<Vec<_>>(), [&retrying, "the store responds again"]);
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_longer_outage_further_requests_do_not_wait_again() {
    let (error, (retries, _notes)) = (response(503, "SlowDown"), retries());
    assert!(matches!(fail_for(&retries, 1000, &error).await, (false, 300..=310)));
    assert_eq!(fail_for(&retries, 1000, &error).await, (false, 0));
    assert!(fail_for(&retries, 0, &error).await.0);
    assert!(fail_for(&retries, 100, &error).await.0);
}

#[tokio::test(start_paused = true)]
async fn a_wrong_address_or_key_fails_soon_but_a_store_that_has_responded_may_restart() {
    let refused = RequestError::Connection("refused".to_owned());
    // The second is a proxy's.
    for error in [&refused, &response(502, "")] {
        assert!(matches!(fail_for(&retries().0, 100, error).await, (false, 3..=7)), "{error}");
    }
    let (retries, _notes) = retries();
    assert_eq!(fail_for(&retries, 100, &response(403, "InvalidAccessKeyId")).await, (false, 0));
    assert!(fail_for(&retries, 100, &refused).await.0);
}

#[tokio::test(start_paused = true)]
async fn a_large_pack_gets_through_a_slow_link_and_a_hung_upload_ends() {
    const PACK: usize = 64 << 20;
    for (seconds, expected) in [(PACK as u64 / 10_000, true), (u64::MAX, false)] {
        let (retries, _notes) = retries();
        retries.run(0, |_| async { Ok(()) }).await.expect("the store responds");
        let upload = |timeout: Duration| async move {
            sleep(timeout.min(Duration::from_secs(seconds))).await;
            if timeout.as_secs() > seconds { Ok(()) } else { Err(RequestError::Timeout(timeout)) }
        };
        assert_eq!(retries.run(PACK, upload).await.is_ok(), expected);
    }
}
