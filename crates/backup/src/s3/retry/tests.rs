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

/// Runs a request that fails for the first `seconds`. Returns whether it succeeded, and the elapsed seconds.
async fn fail_for(retries: &Retries, seconds: u64, error: &RequestError) -> (bool, u64) {
    let start = Instant::now();
    let attempt = |_| async move {
        if start.elapsed().as_secs() < seconds { Err(error.clone()) } else { Ok(()) }
    };
    (retries.run(0, attempt).await.is_ok(), start.elapsed().as_secs())
}

#[tokio::test(start_paused = true)]
async fn short_outage_is_retried_and_reported_once() {
    for error in [response(503, "SlowDown"), response(400, "RequestTimeout")] {
        let (retries, notes) = retries();
        assert!(fail_for(&retries, 280, &error).await.0, "{error}");
        let retrying = format!("retrying a request to the store for up to 5m: {error}");
        assert_eq!(notes.try_iter().collect::<Vec<_>>(), [&retrying, "the store responds again"]);
    }
}

#[tokio::test(start_paused = true)]
async fn requests_fail_fast_after_long_outage() {
    let (error, (retries, _notes)) = (response(503, "SlowDown"), retries());
    assert!(matches!(fail_for(&retries, 1000, &error).await, (false, 300..=310)));
    assert_eq!(fail_for(&retries, 1000, &error).await, (false, 0));
    assert!(fail_for(&retries, 0, &error).await.0);
    assert!(fail_for(&retries, 100, &error).await.0);
}

#[tokio::test(start_paused = true)]
async fn misconfiguration_fails_fast_but_store_restart_is_retried() {
    let refused = RequestError::Connection("refused".to_owned());
    // A 502 without an error code comes from a proxy.
    for error in [&refused, &response(502, "")] {
        assert!(matches!(fail_for(&retries().0, 100, error).await, (false, 3..=7)), "{error}");
    }
    let (retries, _notes) = retries();
    assert_eq!(fail_for(&retries, 100, &response(403, "InvalidAccessKeyId")).await, (false, 0));
    assert!(fail_for(&retries, 100, &refused).await.0);
}

#[tokio::test(start_paused = true)]
async fn slow_upload_succeeds_and_hung_upload_times_out() {
    const PACK_BYTES: usize = 64 << 20;
    for (seconds, expected) in [(PACK_BYTES as u64 / 10_000, true), (u64::MAX, false)] {
        let (retries, _notes) = retries();
        retries.run(0, |_| async { Ok(()) }).await.expect("the store responds");
        let upload = |timeout: Duration| async move {
            sleep(timeout.min(Duration::from_secs(seconds))).await;
            if timeout.as_secs() > seconds { Ok(()) } else { Err(RequestError::Timeout(timeout)) }
        };
        assert_eq!(retries.run(PACK_BYTES, upload).await.is_ok(), expected);
    }
}
