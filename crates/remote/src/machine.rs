//! The clock, the tasks and the randomness of this process.

use std::future::pending;
use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use stator_client::timer::timeout;
use stator_core::time::Instant;
use stator_tool::cluster::{self, Host, Reply};

pub struct Machine;

impl Host for Machine {
    fn now(&self) -> SystemTime {
        SystemTime::now()
    }

    fn instant(&self) -> Instant {
        static ORIGIN: LazyLock<std::time::Instant> = LazyLock::new(std::time::Instant::now);
        Instant::default().after(ORIGIN.elapsed())
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        timeout(duration, pending::<()>()).map(drop).boxed()
    }

    fn random(&self) -> u128 {
        rand::random()
    }

    fn run_beside(&self, task: BoxFuture<'static, ()>) {
        tokio::spawn(task);
    }
}

/// See [`cluster::retry::request`].
pub async fn retry<T, F: Future<Output = Reply<T>>>(attempt: impl FnMut() -> F) -> Reply<T> {
    cluster::retry::request(&Machine, attempt).await
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use stator_client::{ClientError, Outcome};

    use super::*;

    fn unreachable() -> ClientError {
        ClientError::Unreachable { endpoint: "e".into(), cause: "c".into() }
    }

    fn indeterminate() -> ClientError {
        ClientError::Broken {
            endpoint: "e".into(),
            cause: "c".into(),
            outcome: Outcome::Indeterminate,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn refusal_is_retried_up_to_limit() {
        let attempts = Cell::new(0);
        let result = retry(|| async {
            attempts.set(attempts.get() + 1);
            if attempts.get() < 3 { Err(unreachable()) } else { Ok(()) }
        });
        assert!(result.await.is_ok());
        assert_eq!(attempts.get(), 3);

        attempts.set(0);
        let result = retry::<(), _>(|| async {
            attempts.set(attempts.get() + 1);
            Err(unreachable())
        });
        assert!(result.await.is_err());
        assert_eq!(attempts.get(), 6);
    }

    #[tokio::test(start_paused = true)]
    async fn indeterminate_write_is_not_retried() {
        let attempts = Cell::new(0);
        let result = retry::<(), _>(|| async {
            attempts.set(attempts.get() + 1);
            Err(indeterminate())
        });
        let error = result.await.expect_err("in doubt");
        assert_eq!(error.outcome(), Outcome::Indeterminate);
        assert_eq!(attempts.get(), 1);
    }
}
