//! The limit on the number of buckets. Every node stores and gossips all of them, so clients must not create them
//! without end.
//!
//! It applies only where a client's write enters the cluster. Replication, hints, repair and gossip accept any bucket,
//! so the limit never loses a write that some node has accepted.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::access::Denied;
use crate::object::BucketName;
use crate::ring::view::View;
use crate::time::Instant;

/// If an admitted bucket has not appeared in the view after this time, its write has failed.
const RESERVATION: Duration = Duration::from_secs(10);

/// Decides whether a client of this node may create a bucket.
#[derive(Debug)]
pub struct BucketLimit {
    max: usize,
    /// Buckets that were admitted and are not in the view yet. Without them, a burst would overshoot the limit.
    reserved: BTreeSet<BucketName>,
    reserved_until: Instant,
    /// How many buckets the last view had.
    known: usize,
}

impl BucketLimit {
    pub fn new(max: usize) -> Self {
        Self { max, reserved: BTreeSet::new(), reserved_until: Instant::default(), known: 0 }
    }

    /// Admits a write to a bucket that exists or for which there is room. The 32 databases of the Redis protocol are
    /// always admitted, since their clients can't choose another name.
    pub fn admit(&mut self, bucket: &BucketName, view: &View, now: Instant) -> Result<(), Denied> {
        if view.buckets.contains_key(bucket) || is_database(bucket) {
            return Ok(());
        }
        if now >= self.reserved_until {
            self.reserved.clear();
        }
        if self.known != view.buckets.len() {
            self.known = view.buckets.len();
            self.reserved.retain(|reserved| !view.buckets.contains_key(reserved));
        }
        if self.reserved.contains(bucket) {
            return Ok(());
        }
        if self.known + self.reserved.len() >= self.max {
            return Err(Denied::TooManyBuckets { bucket: bucket.clone(), max: self.max });
        }
        self.reserved.insert(bucket.detached());
        self.reserved_until = now.after(RESERVATION);
        Ok(())
    }
}

fn is_database(bucket: &BucketName) -> bool {
    let name = bucket.as_bytes();
    let plain = name.slice_ref(name.strip_prefix(b"strong.").unwrap_or(name));
    BucketName::new(plain).is_ok_and(|plain| plain.is_redis_database())
}

#[cfg(test)]
mod tests;
