//! Time and memory limits for one script run, including work done outside the interpreter.
//!
//! A small table that references one value many times can expand into a huge string or reply. Anything built
//! outside the interpreter therefore takes a [`Reservation`] first, which lowers the interpreter's share of
//! the total.

use std::cell::Cell;
use std::rc::Rc;

use mlua::{Error, HookTriggers, Lua, VmState};

use crate::Limits;
use crate::message::out_of_memory;

/// The maximum number of instructions between two deadline checks.
const MAX_CHECK_INTERVAL: usize = 200;
/// The maximum number of bytes that a script may read between two deadline checks. A single instruction, such
/// as a string comparison, can read all of the interpreter's memory.
const MAX_UNCHECKED_BYTES: usize = 128 << 20;
/// The estimated allocator overhead per allocation.
const ALLOCATION_OVERHEAD: usize = 16;

pub(crate) struct ScriptBudget {
    limits: Limits,
    is_expired: Box<dyn Fn() -> bool>,
    /// The memory reserved outside the interpreter.
    reserved_bytes: Cell<usize>,
    /// The number of instructions between deadline checks. It only ever shrinks, since each change resets the
    /// instruction count.
    check_interval: Cell<usize>,
    /// Set when the script has caught an out-of-memory error that must abort the run.
    is_exhausted: Cell<bool>,
}

impl ScriptBudget {
    pub(crate) fn new(limits: Limits, is_expired: impl Fn() -> bool + 'static) -> Rc<Self> {
        Rc::new(Self {
            limits,
            is_expired: Box::new(is_expired),
            reserved_bytes: Cell::new(0),
            check_interval: Cell::new(usize::MAX),
            is_exhausted: Cell::new(false),
        })
    }

    /// Applies the time and memory limits to a new interpreter.
    pub(crate) fn enforce(self: &Rc<Self>, lua: &Lua) -> Result<(), Error> {
        self.set_reserved(lua, 0)?;
        self.adjust_interval(lua)
    }

    /// Returns an error if the run must be aborted.
    pub(crate) fn check_time(&self) -> Result<(), Error> {
        if self.is_exhausted() {
            return Err(out_of_memory());
        }
        if (self.is_expired)() { Err(Error::runtime("out of time")) } else { Ok(()) }
    }

    /// Fails if the script is not allowed to catch out-of-memory errors.
    pub(crate) fn catch_out_of_memory(&self) -> Result<(), Error> {
        self.is_exhausted.set(!self.limits.may_catch_out_of_memory);
        self.check_time()
    }

    pub(crate) const fn is_exhausted(&self) -> bool {
        self.is_exhausted.get()
    }

    /// Makes the interpreter check the time more often if its memory has grown.
    pub(crate) fn adjust_interval(self: &Rc<Self>, lua: &Lua) -> Result<(), Error> {
        let interval =
            (MAX_UNCHECKED_BYTES / lua.used_memory().max(1)).clamp(1, MAX_CHECK_INTERVAL);
        if interval >= self.check_interval.get() {
            return Ok(());
        }
        self.check_interval.set(interval);
        let budget = Rc::clone(self);
        let triggers = HookTriggers::new().every_nth_instruction(interval as u32);
        lua.set_global_hook(triggers, move |lua, _| {
            budget.check_time()?;
            budget.adjust_interval(lua).map(|()| VmState::Continue)
        })
    }

    /// The unused part of the total memory limit.
    pub(crate) fn unused_bytes(&self, lua: &Lua) -> usize {
        self.limits.total_memory.saturating_sub(lua.used_memory() + self.reserved_bytes.get())
    }

    /// How many more bytes can be reserved.
    fn available_bytes(&self, lua: &Lua) -> usize {
        self.unused_bytes(lua).min(self.limits.memory.saturating_sub(self.reserved_bytes.get()))
    }

    /// An empty reservation.
    pub(crate) const fn reservation<'a>(&'a self, lua: &'a Lua) -> Reservation<'a> {
        Reservation { budget: self, lua, bytes: 0 }
    }

    /// Reserves memory until the run ends.
    pub(crate) fn charge(&self, lua: &Lua, bytes: usize) -> Result<(), Error> {
        if bytes > self.available_bytes(lua) {
            lua.gc_collect()?;
            if bytes > self.available_bytes(lua) {
                return Err(out_of_memory());
            }
        }
        self.set_reserved(lua, self.reserved_bytes.get() + bytes)
    }

    fn set_reserved(&self, lua: &Lua, bytes: usize) -> Result<(), Error> {
        self.reserved_bytes.set(bytes);
        let limit = self.limits.total_memory.saturating_sub(bytes).min(self.limits.memory);
        // To the interpreter, 0 means no limit.
        lua.set_memory_limit(limit.max(1)).map(drop)
    }
}

/// Memory reserved outside the interpreter, released on drop.
pub(crate) struct Reservation<'a> {
    budget: &'a ScriptBudget,
    lua: &'a Lua,
    bytes: usize,
}

impl Reservation<'_> {
    /// Reserves memory for one allocation.
    pub(crate) fn grow(&mut self, bytes: usize) -> Result<(), Error> {
        let bytes = bytes.saturating_add(ALLOCATION_OVERHEAD);
        self.budget.charge(self.lua, bytes)?;
        self.bytes += bytes;
        Ok(())
    }

    /// Reserves and allocates an empty vector with `capacity`.
    pub(crate) fn alloc_vec<T>(&mut self, capacity: usize) -> Result<Vec<T>, Error> {
        self.grow(capacity.saturating_mul(size_of::<T>()))?;
        Ok(Vec::with_capacity(capacity))
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        // This fails only if the interpreter doesn't support a memory limit, in which case nothing was
        // reserved.
        let _ = self.budget.set_reserved(self.lua, self.budget.reserved_bytes.get() - self.bytes);
    }
}

#[cfg(test)]
mod tests;
