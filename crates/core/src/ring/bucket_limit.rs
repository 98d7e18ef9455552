//! Limits the number of buckets, since every node stores and gossips all of them.
//!
//! The limit applies only where a client's write enters the cluster. Replication, hints, repair and gossip
//! accept any bucket, so the limit never causes an accepted write to be lost.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::access::Denied;
use crate::object::BucketName;
use crate::ring::view::View;
use crate::time::Instant;

/// How long an admitted bucket may take to appear in the view before the write is assumed to have failed.
const RESERVATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Decides whether a client of this node may create a bucket.
#[derive(Debug)]
pub struct BucketLimit {
    max: usize,
    /// Admitted buckets that are not in the view yet. Counting them keeps a burst from overshooting the
    /// limit.
    reserved: BTreeSet<BucketName>,
    reserved_until: Instant,
    /// The number of buckets in the last view.
    known_buckets: usize,
}

impl BucketLimit {
    pub fn new(max: usize) -> Self {
        Self {
            max,
            reserved: BTreeSet::new(),
            reserved_until: Instant::default(),
            known_buckets: 0,
        }
    }

    /// Admits a write if its bucket exists or fits within the limit. The 32 Redis databases are always
    /// admitted, since their clients can't choose another name.
    pub fn admit(&mut self, bucket: &BucketName, view: &View, now: Instant) -> Result<(), Denied> {
        if view.buckets.contains_key(bucket) || is_database(bucket) {
            return Ok(());
        }
        if now >= self.reserved_until {
            self.reserved.clear();
        }
        if self.known_buckets != view.buckets.len() {
            self.known_buckets = view.buckets.len();
            self.reserved.retain(|reserved| !view.buckets.contains_key(reserved));
        }
        if self.reserved.contains(bucket) {
            return Ok(());
        }
        if self.known_buckets + self.reserved.len() >= self.max {
            return Err(Denied::TooManyBuckets { bucket: bucket.clone(), max: self.max });
        }
        self.reserved.insert(bucket.detached());
        self.reserved_until = now.after(RESERVATION_TIMEOUT);
        Ok(())
    }
}

fn is_database(bucket: &BucketName) -> bool {
    let name = bucket.as_bytes();
    let base_name = name.slice_ref(name.strip_prefix(b"strong.").unwrap_or(name));
    BucketName::new(base_name).is_ok_and(|base_name| base_name.is_redis_database())
}

#[cfg(test)]
mod tests;
