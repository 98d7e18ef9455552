//! Writes that lose to all recent ones, as those of a restore must (safety rule 24).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use stator_core::access::Denied;
use stator_core::membership::admin::AdminResult;
use stator_core::object::{BucketName, ObjectKey};
use stator_core::protocol::request::{ClientResult, NewValue, Operation, Precedence};
use stator_core::ring::view::View;
use stator_core::time::{ClockOrigin, Instant, Now, Stamp, WallTime};

use crate::{Db, Error, KeyLock, Mutation, MutationOutcome, Node, Preconditions};

/// What a write leaves to those of others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Yield {
    pub period: Duration,
    /// Whether the write is refused if it meets one that its writer has not read.
    pub is_exclusive: bool,
}

impl Db<'_> {
    /// Like [`Self::write`], but replaces no value or expiry that was written during the last `period`, unless the context covers it.
    /// A strong key has conditions for that.
    pub async fn write_yielding(
        &self,
        key: ObjectKey,
        mutation: Mutation,
        preconditions: Preconditions,
        Yield { period, is_exclusive }: Yield,
    ) -> Result<MutationOutcome, Error> {
        // While the clocks disagree, a client's write may get the time of the slowest.
        let slowest =
            self.node.view().dissenting_clock.filter(|&clock| clock != ClockOrigin::UNKNOWN);
        let now = Now { instant: self.node.instant(), wall: self.now() }.undisputed_time(slowest);
        let since = Stamp::at(now.before(period));
        let node = Yielding {
            node: self.node,
            precedence: if is_exclusive {
                Precedence::Exclusive(since)
            } else {
                Precedence::Yielding(since)
            },
            ends_with_first_write: is_exclusive && matches!(mutation, Mutation::Put(..)),
            has_ended: AtomicBool::new(false),
        };
        self.with_node(&node).write(key, mutation, preconditions).await
    }
}

/// Limits the stamp of a put that has waited. One that yields keeps its conditions.
pub(crate) fn limit(precedence: Precedence, max: Stamp) -> Precedence {
    match precedence {
        Precedence::Yielding(since) => Precedence::Yielding(since.min(max)),
        Precedence::Exclusive(since) => Precedence::Exclusive(since.min(max)),
        Precedence::Newest | Precedence::AboveSeen | Precedence::AtMost(_) => {
            Precedence::AtMost(max)
        }
    }
}

/// Gives all puts the precedence [`Precedence::Yielding`], or [`Precedence::Exclusive`].
struct Yielding<'a> {
    node: &'a dyn Node,
    precedence: Precedence,
    /// The later steps of an exclusive replacement would take its first one for another writer's.
    ends_with_first_write: bool,
    has_ended: AtomicBool,
}

impl Node for Yielding<'_> {
    fn request(&self, mut operation: Operation, timeout: Duration) -> BoxFuture<'_, ClientResult> {
        let mut is_last = false;
        if let Operation::Put(put) = &mut operation
            && !self.has_ended.load(Ordering::Relaxed)
        {
            put.precedence = self.precedence;
            let only_confirms =
                matches!(&put.value, NewValue::Typed(change) if change.edits.is_empty());
            is_last = self.ends_with_first_write && !only_confirms;
        }
        let result = self.node.request(operation, timeout);
        Box::pin(async move {
            let response = result.await?;
            self.has_ended.fetch_or(is_last, Ordering::Relaxed);
            Ok(response)
        })
    }

    fn unrestricted(&self) -> Option<Box<dyn Node + Send>> {
        self.node.unrestricted()
    }

    fn check_value(&self, bucket: &BucketName, bytes: usize) -> Result<(), Denied> {
        self.node.check_value(bucket, bytes)
    }

    fn enable_types(&self, timeout: Duration) -> BoxFuture<'_, AdminResult> {
        self.node.enable_types(timeout)
    }

    fn lock(&self, key: &ObjectKey, timeout: Duration) -> BoxFuture<'_, Option<KeyLock>> {
        self.node.lock(key, timeout)
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'_, ()> {
        self.node.sleep(duration)
    }

    fn view(&self) -> Arc<View> {
        self.node.view()
    }

    fn wall_time(&self) -> WallTime {
        self.node.wall_time()
    }

    fn instant(&self) -> Instant {
        self.node.instant()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn put_that_has_waited_still_yields() {
        let [early, late] = [1, 2].map(Stamp::from_bits);
        for yielding in [Precedence::Yielding, Precedence::Exclusive] {
            assert_eq!(limit(yielding(early), late), yielding(early));
            assert_eq!(limit(yielding(late), early), yielding(early));
        }
        assert_eq!(limit(Precedence::Newest, late), Precedence::AtMost(late));
    }
}
