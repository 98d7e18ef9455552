//! What one request may use: memory, which it reserves before use, and the thread, which it gives up at intervals.
//!
//! Work is counted in steps. A step is about one byte that is built or compared, so building a value counts as both memory
//! and work.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::BoxFuture;
use stator_core::protocol::request::RequestError;

use crate::{Error, MAX_REQUEST_BYTES};

/// A request pauses whenever it has taken this many steps.
pub const STEPS_PER_PAUSE: usize = 256 << 10;
/// The memory of a member beside its bytes, from its place in a document to that in a reply.
pub const MEMBER_BYTES: usize = 224;
/// The memory of a set or a map within a map, beside that of its members.
pub(crate) const NESTED_BYTES: usize = 4096;
/// This much needs no reservation, so that small requests go on while large ones hold all memory.
pub const UNRESERVED_BYTES: usize = 4096;

/// Grants memory and time to one request. It takes no memory back before the response is sent.
pub trait Resources: Send + Sync {
    /// Lets the request use `total` bytes, if they are free now.
    fn try_grow(&self, total: usize) -> bool;

    /// The same, but waits for them.
    fn grow(&self, total: usize) -> BoxFuture<'_, bool>;

    /// Lets other requests run.
    fn pause(&self) -> BoxFuture<'_, ()>;
}

impl<R: Resources + ?Sized> Resources for Arc<R> {
    fn try_grow(&self, total: usize) -> bool {
        R::try_grow(self, total)
    }

    fn grow(&self, total: usize) -> BoxFuture<'_, bool> {
        R::grow(self, total)
    }

    fn pause(&self) -> BoxFuture<'_, ()> {
        R::pause(self)
    }
}

/// Counts the memory and the work of a request, or of a part of it. Memory counts until the budget is dropped.
#[derive(Default)]
pub struct Budget {
    /// None if nothing is counted.
    meter: Option<Arc<Meter>>,
    held: AtomicUsize,
}

/// The totals of a request's budget and all its scopes.
pub struct Meter<R: ?Sized = dyn Resources> {
    used: AtomicUsize,
    /// Since the last pause.
    steps: AtomicUsize,
    resources: R,
}

impl<R: Resources + 'static> Meter<R> {
    pub fn new(resources: R) -> Arc<Self> {
        Arc::new(Self { used: AtomicUsize::new(0), steps: AtomicUsize::new(0), resources })
    }

    pub fn budget(self: &Arc<Self>) -> Budget {
        Budget { meter: Some(Arc::<Self>::clone(self)), held: AtomicUsize::new(0) }
    }

    pub const fn resources(&self) -> &R {
        &self.resources
    }
}

/// For the node's own reads.
pub(crate) static UNCOUNTED: Budget = Budget { meter: None, held: AtomicUsize::new(0) };

impl Budget {
    pub fn new(resources: impl Resources + 'static) -> Self {
        Meter::new(resources).budget()
    }

    /// A budget for intermediate results, whose memory the request can use again once it is dropped.
    #[inline]
    pub fn scope(&self) -> Self {
        Self { meter: self.meter.clone(), held: AtomicUsize::new(0) }
    }

    /// Waits for the memory and the time to build something.
    pub async fn reserve(&self, bytes: usize) -> Result<(), Error> {
        if !self.try_hold(bytes) {
            Box::pin(self.hold(bytes)).await?;
        }
        self.spend(bytes).await;
        Ok(())
    }

    /// The same, if that takes no waiting. Returns whether it has succeeded.
    #[inline]
    pub fn try_reserve(&self, bytes: usize) -> bool {
        let Some(meter) = &self.meter else { return true };
        let steps = meter.steps.load(Relaxed).saturating_add(bytes);
        let fits = steps < STEPS_PER_PAUSE && self.try_hold(bytes);
        if fits {
            meter.steps.store(steps, Relaxed);
        }
        fits
    }

    /// Waits for the memory to keep something that takes no work, such as a stored value.
    pub async fn hold(&self, bytes: usize) -> Result<(), Error> {
        let Some(meter) = self.meter.as_ref().filter(|_| !self.try_hold(bytes)) else {
            return Ok(());
        };
        if meter.used.load(Relaxed).saturating_add(bytes) > MAX_REQUEST_BYTES {
            return Err(Error::OverBudget);
        }
        // Counted first, so that concurrent parts of the request ask for the sum.
        let waiting = self.scope();
        let total = waiting.count(meter, bytes);
        if !meter.resources.grow(total).await {
            return Err(RequestError::NoMemory.into());
        }
        self.count(meter, bytes);
        Ok(())
    }

    /// The same without waiting. Returns whether there is memory.
    #[inline]
    pub(crate) fn try_hold(&self, bytes: usize) -> bool {
        let Some(meter) = &self.meter else { return true };
        let total = meter.used.load(Relaxed).saturating_add(bytes);
        let fits = total <= UNRESERVED_BYTES
            || total <= MAX_REQUEST_BYTES && meter.resources.try_grow(total);
        if fits {
            self.count(meter, bytes);
        }
        fits
    }

    /// Announces work. If the request has had its share of the thread, it pauses first.
    pub async fn spend(&self, steps: usize) {
        let Some(meter) = &self.meter else { return };
        let steps = meter.steps.load(Relaxed).saturating_add(steps);
        meter.steps.store(if steps < STEPS_PER_PAUSE { steps } else { 0 }, Relaxed);
        if steps >= STEPS_PER_PAUSE {
            meter.resources.pause().await;
        }
    }

    fn count(&self, meter: &Meter, bytes: usize) -> usize {
        self.held.fetch_add(bytes, Relaxed);
        meter.used.fetch_add(bytes, Relaxed) + bytes
    }
}

impl Drop for Budget {
    #[inline]
    fn drop(&mut self) {
        if let Some(meter) = &self.meter {
            meter.used.fetch_sub(*self.held.get_mut(), Relaxed);
        }
    }
}

impl std::fmt::Debug for Budget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Budget").field("held", &self.held).finish_non_exhaustive()
    }
}
