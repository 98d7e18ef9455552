//! Leases and locks: keys that expire unless their holder renews them.

use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{Conditions, Decided, StrongBucket};
use crate::error::ClientError;
use crate::human::clamp_duration;
use crate::object::{NewObject, whole_seconds};
use crate::outcome::{Effect, Outcome};

/// A key that is renewed until this handle is dropped, and then released in the background. If that fails, or
/// the runtime ends first, the key expires.
///
/// A process that is paused or partitioned can lose its lease without noticing at once. Use [`Lease::token`]
/// to fence work that must not happen twice.
#[derive(Debug)]
pub struct Lease {
    bucket: StrongBucket,
    key: Bytes,
    version: u64,
    /// When the lease expires unless renewed, measured from before the request was sent.
    expires_at: watch::Receiver<Instant>,
    renewal: JoinHandle<()>,
    /// Runs the release after a drop. `None` once that is unnecessary.
    runtime: Option<Handle>,
}

/// A [`Lease`] used for mutual exclusion.
pub type Lock = Lease;

impl StrongBucket {
    /// Acquires a lock, or returns `None` if it is already held. The lock is renewed in the background, and
    /// expires `ttl` (rounded up to whole seconds) after the last renewal. If this future is dropped, a lock
    /// that it was about to get is released. Fails after the bucket's timeout if each response takes longer than `ttl`.
    pub async fn lock(
        &self,
        key: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Option<Lock>, ClientError> {
        self.lease(key, Bytes::new(), ttl).await
    }

    /// Like [`Self::lock`], but stores a value that others can read, such as the holder's name.
    pub async fn lease(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<Option<Lease>, ClientError> {
        let key = Bytes::copy_from_slice(key.as_ref());
        let ttl = Duration::from_secs(whole_seconds(clamp_duration(ttl)).max(1));
        let object = NewObject { value: value.into(), ttl: Some(ttl), ..NewObject::default() };
        let started_at = Instant::now();
        loop {
            // The task outlives a cancelled caller, and then drops the lease.
            let task = tokio::spawn(self.clone().acquire(key.clone(), object.clone(), ttl));
            let interrupted = |error| self.client.http().connection_error(&error, Effect::Write);
            match task.await.map_err(interrupted)?? {
                // The response was so late that the lease may already have expired.
                Some(lease) if !lease.is_surely_held() => drop(lease.release().await?),
                lease => return Ok(lease),
            }
            if started_at.elapsed() >= self.timeout {
                let endpoint = self.client.http().endpoint().to_string();
                return Err(ClientError::TimedOut {
                    endpoint,
                    waited: ttl,
                    outcome: Outcome::Refused,
                });
            }
        }
    }

    async fn acquire(
        self,
        key: Bytes,
        object: NewObject,
        ttl: Duration,
    ) -> Result<Option<Lease>, ClientError> {
        let sent_at = Instant::now();
        let decision = self.put_if(&key, object, Conditions::version(0)).await?;
        let Decided::Done { version } = decision else { return Ok(None) };
        let (expiry_tx, expires_at) = watch::channel(sent_at + ttl);
        let bucket = self.clone().with_timeout(ttl);
        let renewal = tokio::spawn(renew(bucket, key.clone(), version, ttl, expiry_tx));
        let runtime = Some(Handle::current());
        Ok(Some(Lease { bucket: self, key, version, expires_at, renewal, runtime }))
    }
}

async fn renew(
    bucket: StrongBucket,
    key: Bytes,
    version: u64,
    ttl: Duration,
    expiry_tx: watch::Sender<Instant>,
) {
    let mut sent_at = *expiry_tx.borrow() - ttl;
    loop {
        // Count from the request, since a late response leaves little of the lease.
        let due_at = sent_at + ttl / 3;
        // Discover the other members, so that the lease survives a failure of the first node.
        let _ = timeout_at(due_at, bucket.client.route().refresh()).await;
        sleep_until(due_at).await;
        sent_at = Instant::now();
        match bucket.renew(&key, version, ttl).await {
            Ok(true) => {
                expiry_tx.send_replace(sent_at + ttl);
            }
            Ok(false) => {
                expiry_tx.send_replace(sent_at);
                return;
            }
            // The lease expires on its own unless a later attempt succeeds.
            Err(_) => {}
        }
    }
}

impl Lease {
    /// The fencing token, which is higher than that of every earlier holder. The protected resource can
    /// refuse lower tokens, as strong keys do with [`Conditions::fence`].
    pub fn token(&self) -> u64 {
        self.version
    }

    /// Whether the lease is guaranteed to still be held, assuming that the nodes' clocks agree.
    pub fn is_surely_held(&self) -> bool {
        Instant::now() < *self.expires_at.borrow()
    }

    /// Waits until the lease is lost.
    pub async fn lost(&self) {
        let mut expires_at = self.expires_at.clone();
        loop {
            let deadline = *expires_at.borrow_and_update();
            tokio::select! {
                () = sleep_until(deadline) => return,
                // The expiry changed. If the renewal task has ended, only the timer remains.
                Ok(()) = expires_at.changed() => {}
            }
        }
    }

    /// Ends the lease. Returns whether it was still held.
    pub async fn release(mut self) -> Result<bool, ClientError> {
        self.renewal.abort();
        let decision = self.bucket.delete_if(&self.key, Conditions::version(self.version)).await;
        self.runtime = None;
        Ok(matches!(decision?, Decided::Done { .. }))
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.renewal.abort();
        if let Some(runtime) = &self.runtime {
            let (bucket, key, version) = (self.bucket.clone(), self.key.clone(), self.version);
            runtime.spawn(async move { bucket.delete_if(key, Conditions::version(version)).await });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::serve_http;

    #[tokio::test]
    async fn acquisition_ends_if_responses_outlast_lease() {
        let ttl = Duration::from_secs(1);
        let (client, _server) = serve_http(vec![String::new(); 2], ttl).await;
        let result = client.strong("strong.jobs").with_timeout(2 * ttl).lock("report", ttl).await;
        assert!(
            matches!(result, Err(ClientError::TimedOut { outcome: Outcome::Refused, .. })),
            "{result:?}"
        );
    }

    #[tokio::test]
    async fn late_lease_is_renewed_at_once() {
        let (ttl, remaining) = (Duration::from_hours(1), Duration::from_mins(1));
        let (client, _server) = serve_http(vec![String::new()], Duration::ZERO).await;
        let (expiry_tx, mut expires_at) = watch::channel(Instant::now() + remaining);
        tokio::spawn(renew(client.strong("strong.jobs"), "report".into(), 1, ttl, expiry_tx));
        crate::timer::timeout(remaining, expires_at.changed())
            .await
            .expect("a renewal")
            .expect("it runs");
    }
}
