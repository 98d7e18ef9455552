//! Repeats requests that a node has refused for the moment.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use stator_client::ClientError;

use super::{Host, Reply};

/// How long to keep retrying a rate-limited request.
const RATE_LIMIT_TIMEOUT: Duration = Duration::from_mins(1);

/// The maximum number of attempts for a refused request.
const MAX_ATTEMPTS: u32 = 6;
/// The delay before the first retry. It doubles each time.
const INITIAL_BACKOFF: Duration = Duration::from_millis(100);

/// The retry state of one request.
struct Backoff {
    remaining: u32,
    delay: Duration,
}

impl Backoff {
    const INITIAL: Self = Self { remaining: MAX_ATTEMPTS, delay: INITIAL_BACKOFF };

    /// Consumes an attempt and returns whether to retry. An indeterminate request is never retried.
    fn should_retry(&mut self, error: &ClientError) -> bool {
        self.remaining -= 1;
        self.remaining > 0 && error.is_retryable()
    }

    async fn wait(&mut self, host: &dyn Host) {
        host.sleep(self.delay).await;
        self.delay *= 2;
    }
}

/// Retries a request after transient refusals, but never after an indeterminate outcome.
pub async fn request<T, Attempt>(
    host: &dyn Host,
    mut attempt: impl FnMut() -> Attempt,
) -> Result<T, ClientError>
where
    Attempt: Future<Output = Result<T, ClientError>>,
{
    let mut backoff = Backoff::INITIAL;
    let started_at = host.instant();
    loop {
        match attempt().await {
            Err(ClientError::Problem(problem))
                if problem.slug == "too-fast"
                    && host.instant().since(started_at) < RATE_LIMIT_TIMEOUT =>
            {
                host.sleep(problem.retry_after.unwrap_or(INITIAL_BACKOFF)).await;
            }
            Err(error) if backoff.should_retry(&error) => backoff.wait(host).await,
            result => return result,
        }
    }
}

/// Returns the next item of a listing, retrying transient errors with backoff.
pub(super) async fn next<T>(
    host: &dyn Host,
    items: &mut BoxStream<'static, Reply<T>>,
) -> Reply<Option<T>> {
    let mut backoff = Backoff::INITIAL;
    loop {
        match items.next().await.transpose() {
            Err(error) if backoff.should_retry(&error) => backoff.wait(host).await,
            result => return result,
        }
    }
}
