//! Leases and locks: keys that exist only as long as somebody renews them.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};

use super::{Conditions, Decided, StrongBucket};
use crate::error::ClientError;
use crate::human::clamp_duration;
use crate::object::NewObject;

/// A value that is renewed as long as this exists, and expires soon after.
///
/// A process that stands still, or that no node can hear, loses its lease without noticing at once. What must not be
/// done twice needs [`Lease::token`].
#[derive(Debug)]
pub struct Lease {
    bucket: StrongBucket,
    key: Bytes,
    version: u64,
    /// When it ends unless it is renewed, counted from before the nodes were asked.
    until: watch::Receiver<Instant>,
    renewal: JoinHandle<()>,
}

/// A [`Lease`] on a key that nobody else has.
pub type Lock = Lease;

impl StrongBucket {
    /// Takes a lock that ends after this time (at least a second) unless its holder lives. None if somebody has it.
    pub async fn lock(
        &self,
        key: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Option<Lock>, ClientError> {
        self.lease(key, Bytes::new(), ttl).await
    }

    /// The same, with a value that others can read, such as the holder's name.
    pub async fn lease(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<Option<Lease>, ClientError> {
        let key = Bytes::copy_from_slice(key.as_ref());
        let ttl = Duration::from_secs(clamp_duration(ttl).as_secs().max(1));
        let object = NewObject { value: value.into(), ttl: Some(ttl), ..NewObject::default() };
        loop {
            let asked = Instant::now();
            let decided = self.put_if(&key, object.clone(), Conditions::version(0)).await?;
            let Decided::Done { version } = decided else { return Ok(None) };
            // It was answered so late that it may have ended.
            if asked.elapsed() >= ttl {
                self.delete_if(&key, Conditions::version(version)).await?;
                continue;
            }
            let (ends, until) = watch::channel(asked + ttl);
            let bucket = self.clone().with_timeout(ttl);
            let renewal = tokio::spawn(renew(bucket, key.clone(), version, ttl, ends));
            return Ok(Some(Lease { bucket: self.clone(), key, version, until, renewal }));
        }
    }
}

async fn renew(
    bucket: StrongBucket,
    key: Bytes,
    version: u64,
    ttl: Duration,
    ends: watch::Sender<Instant>,
) {
    loop {
        // The lease must outlive the node that was asked first.
        bucket.route.learn().await;
        sleep(ttl / 3).await;
        let asked = Instant::now();
        match bucket.renew(&key, version, ttl).await {
            Ok(true) => {
                ends.send_replace(asked + ttl);
            }
            Ok(false) => {
                ends.send_replace(asked);
                return;
            }
            // It ends by itself unless a later attempt succeeds.
            Err(_) => {}
        }
    }
}

impl Lease {
    /// The fencing token: higher than that of every earlier holder. Whoever carries out the work can refuse lower ones,
    /// as strong keys do with [`Conditions::fence`].
    pub fn token(&self) -> u64 {
        self.version
    }

    /// Whether no other holder can exist yet, if the clocks of the nodes run alike.
    pub fn is_surely_held(&self) -> bool {
        Instant::now() < *self.until.borrow()
    }

    /// Waits until the lease is lost.
    pub async fn lost(&self) {
        let mut until = self.until.clone();
        loop {
            let end = *until.borrow_and_update();
            tokio::select! {
                () = sleep_until(end) => return,
                // It was renewed. If nobody renews it any more, it ends at its time.
                Ok(()) = until.changed() => {}
            }
        }
    }

    /// Ends the lease. Returns whether it was still held.
    pub async fn release(self) -> Result<bool, ClientError> {
        self.renewal.abort();
        let decided = self.bucket.delete_if(&self.key, Conditions::version(self.version)).await?;
        Ok(matches!(decided, Decided::Done { .. }))
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.renewal.abort();
    }
}
