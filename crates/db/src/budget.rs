//! Per-request resource accounting. A request reserves memory before using it, and periodically yields its
//! thread.
//!
//! Work is counted in steps. A step is roughly one byte produced or compared, so building a value counts as
//! both memory and work.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::BoxFuture;
use stator_core::protocol::request::RequestError;

use crate::{Error, MAX_REQUEST_BYTES};

/// A request yields after this many steps.
pub const STEPS_PER_YIELD: usize = 256 << 10;
/// The memory overhead per member, covering its entries in both the document and the reply.
pub const MEMBER_BYTES: usize = 224;
/// The memory overhead of a nested set or map, excluding its members.
pub(crate) const NESTED_BYTES: usize = 4096;
/// A request may use this much without a reservation, so that small requests proceed while large ones hold
/// all the memory.
pub const UNRESERVED_BYTES: usize = 4096;

/// Grants memory and CPU time to one request. Granted memory is held until the response is sent.
pub trait Resources: Send + Sync {
    /// Grows the request's reservation to `total` bytes, if the memory is available immediately.
    fn try_grow(&self, total: usize) -> bool;

    /// Like [`Self::try_grow`], but waits for the memory.
    fn grow(&self, total: usize) -> BoxFuture<'_, bool>;

    /// Lets other requests run.
    fn yield_now(&self) -> BoxFuture<'_, ()>;
}

impl<R: Resources + ?Sized> Resources for Arc<R> {
    fn try_grow(&self, total: usize) -> bool {
        R::try_grow(self, total)
    }

    fn grow(&self, total: usize) -> BoxFuture<'_, bool> {
        R::grow(self, total)
    }

    fn yield_now(&self) -> BoxFuture<'_, ()> {
        R::yield_now(self)
    }
}

/// Tracks the memory and work of a request, or of a part of it. The memory is released on drop.
#[derive(Default)]
pub struct RequestBudget {
    /// `None` for an unmetered budget.
    meter: Option<Arc<Meter>>,
    held_bytes: AtomicUsize,
}

/// The totals of a request's budget and all its scopes.
pub struct Meter<R: ?Sized = dyn Resources> {
    used_bytes: AtomicUsize,
    /// Steps since the last yield.
    steps: AtomicUsize,
    resources: R,
}

impl<R: Resources + 'static> Meter<R> {
    pub fn new(resources: R) -> Arc<Self> {
        Arc::new(Self { used_bytes: AtomicUsize::new(0), steps: AtomicUsize::new(0), resources })
    }

    pub fn budget(self: &Arc<Self>) -> RequestBudget {
        RequestBudget { meter: Some(Arc::<Self>::clone(self)), held_bytes: AtomicUsize::new(0) }
    }

    pub const fn resources(&self) -> &R {
        &self.resources
    }
}

/// An unlimited budget, for the node's internal reads.
pub(crate) static UNMETERED: RequestBudget =
    RequestBudget { meter: None, held_bytes: AtomicUsize::new(0) };

impl RequestBudget {
    pub fn new(resources: impl Resources + 'static) -> Self {
        Meter::new(resources).budget()
    }

    /// Creates a child budget for intermediate results. Dropping it returns its memory to the request.
    #[inline]
    pub fn scope(&self) -> Self {
        Self { meter: self.meter.clone(), held_bytes: AtomicUsize::new(0) }
    }

    /// Accounts for building `bytes` of data, waiting for memory and yielding as needed.
    pub async fn reserve(&self, bytes: usize) -> Result<(), Error> {
        if !self.try_hold(bytes) {
            Box::pin(self.hold(bytes)).await?;
        }
        self.spend(bytes).await;
        Ok(())
    }

    /// Like [`Self::reserve`], but returns `false` instead of waiting.
    #[inline]
    pub fn try_reserve(&self, bytes: usize) -> bool {
        let Some(meter) = &self.meter else { return true };
        let steps = meter.steps.load(Relaxed).saturating_add(bytes);
        let fits = steps < STEPS_PER_YIELD && self.try_hold(bytes);
        if fits {
            meter.steps.store(steps, Relaxed);
        }
        fits
    }

    /// Reserves memory for data that takes no work to build, such as a stored value.
    pub async fn hold(&self, bytes: usize) -> Result<(), Error> {
        let Some(meter) = self.meter.as_ref().filter(|_| !self.try_hold(bytes)) else {
            return Ok(());
        };
        if meter.used_bytes.load(Relaxed).saturating_add(bytes) > MAX_REQUEST_BYTES {
            return Err(Error::OverBudget);
        }
        // Count the bytes while waiting, so that concurrent parts of the request wait for their combined
        // total.
        let pending = self.scope();
        let total = pending.charge(meter, bytes);
        if !meter.resources.grow(total).await {
            return Err(RequestError::NoMemory.into());
        }
        self.charge(meter, bytes);
        Ok(())
    }

    /// Like [`Self::hold`], but returns `false` instead of waiting.
    #[inline]
    pub(crate) fn try_hold(&self, bytes: usize) -> bool {
        let Some(meter) = &self.meter else { return true };
        let total = meter.used_bytes.load(Relaxed).saturating_add(bytes);
        let fits = total <= UNRESERVED_BYTES
            || total <= MAX_REQUEST_BYTES && meter.resources.try_grow(total);
        if fits {
            self.charge(meter, bytes);
        }
        fits
    }

    /// Accounts for upcoming work, yielding first if the request has used up its time slice.
    pub async fn spend(&self, steps: usize) {
        let Some(meter) = &self.meter else { return };
        let steps = meter.steps.load(Relaxed).saturating_add(steps);
        meter.steps.store(if steps < STEPS_PER_YIELD { steps } else { 0 }, Relaxed);
        if steps >= STEPS_PER_YIELD {
            meter.resources.yield_now().await;
        }
    }

    fn charge(&self, meter: &Meter, bytes: usize) -> usize {
        self.held_bytes.fetch_add(bytes, Relaxed);
        meter.used_bytes.fetch_add(bytes, Relaxed) + bytes
    }
}

impl Drop for RequestBudget {
    #[inline]
    fn drop(&mut self) {
        if let Some(meter) = &self.meter {
            meter.used_bytes.fetch_sub(*self.held_bytes.get_mut(), Relaxed);
        }
    }
}

impl std::fmt::Debug for RequestBudget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RequestBudget")
            .field("held_bytes", &self.held_bytes)
            .finish_non_exhaustive()
    }
}
