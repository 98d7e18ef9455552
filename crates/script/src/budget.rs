//! The time and the memory of one run, also for the work that the interpreter doesn't see.
//!
//! A small table that holds one value many times can become a huge text or reply. So whatever is built outside the
//! interpreter takes a [`Reservation`] first, which leaves the interpreter that much less of the total.

use std::cell::Cell;
use std::rc::Rc;

use mlua::{Error, HookTriggers, Lua, VmState};

use crate::Limits;
use crate::message::out_of_memory;

/// The most instructions between two checks of the time.
const MAX_INTERVAL: usize = 200;
/// One instruction can read all of the interpreter's memory, as in comparing two strings. This bounds how much all
/// instructions between two checks can read.
const MAX_UNCHECKED_BYTES: usize = 128 << 20;
/// What the allocator adds to each allocation, at a guess.
const ALLOCATION_OVERHEAD: usize = 16;

pub(crate) struct Budget {
    limits: Limits,
    is_expired: Box<dyn Fn() -> bool>,
    /// The bytes outside the interpreter.
    reserved: Cell<usize>,
    /// The instructions between two checks of the time. It only shrinks, since each change restarts the count.
    interval: Cell<usize>,
    /// The script has caught a lack of memory, and may not go on.
    is_exhausted: Cell<bool>,
}

impl Budget {
    pub(crate) fn new(limits: Limits, is_expired: impl Fn() -> bool + 'static) -> Rc<Self> {
        Rc::new(Self {
            limits,
            is_expired: Box::new(is_expired),
            reserved: Cell::new(0),
            interval: Cell::new(usize::MAX),
            is_exhausted: Cell::new(false),
        })
    }

    /// Puts a new interpreter under both limits.
    pub(crate) fn enforce(self: &Rc<Self>, lua: &Lua) -> Result<(), Error> {
        self.set_reserved(lua, 0)?;
        self.adjust_interval(lua)
    }

    /// Fails once the run has to end.
    pub(crate) fn check_time(&self) -> Result<(), Error> {
        if self.is_exhausted() {
            return Err(out_of_memory());
        }
        if (self.is_expired)() { Err(Error::runtime("out of time")) } else { Ok(()) }
    }

    /// Fails if the script may not catch a lack of memory.
    pub(crate) fn catch_out_of_memory(&self) -> Result<(), Error> {
        self.is_exhausted.set(!self.limits.may_catch_out_of_memory);
        self.check_time()
    }

    pub(crate) const fn is_exhausted(&self) -> bool {
        self.is_exhausted.get()
    }

    /// Makes the interpreter check the time more often if its memory has grown.
    pub(crate) fn adjust_interval(self: &Rc<Self>, lua: &Lua) -> Result<(), Error> {
        let interval = (MAX_UNCHECKED_BYTES / lua.used_memory().max(1)).clamp(1, MAX_INTERVAL);
        if interval >= self.interval.get() {
            return Ok(());
        }
        self.interval.set(interval);
        let budget = Rc::clone(self);
        let triggers = HookTriggers::new().every_nth_instruction(interval as u32);
        lua.set_global_hook(triggers, move |lua, _| {
            budget.check_time()?;
            budget.adjust_interval(lua).map(|()| VmState::Continue)
        })
    }

    /// What is left of the total.
    pub(crate) fn unused(&self, lua: &Lua) -> usize {
        self.limits.total_memory.saturating_sub(lua.used_memory() + self.reserved.get())
    }

    /// How many more bytes can be reserved.
    fn available(&self, lua: &Lua) -> usize {
        self.unused(lua).min(self.limits.memory.saturating_sub(self.reserved.get()))
    }

    /// An empty reservation.
    pub(crate) const fn reservation<'a>(&'a self, lua: &'a Lua) -> Reservation<'a> {
        Reservation { budget: self, lua, bytes: 0 }
    }

    /// Reserves memory until the run ends.
    pub(crate) fn charge(&self, lua: &Lua, bytes: usize) -> Result<(), Error> {
        if bytes > self.available(lua) {
            lua.gc_collect()?;
            if bytes > self.available(lua) {
                return Err(out_of_memory());
            }
        }
        self.set_reserved(lua, self.reserved.get() + bytes)
    }

    fn set_reserved(&self, lua: &Lua, bytes: usize) -> Result<(), Error> {
        self.reserved.set(bytes);
        let limit = self.limits.total_memory.saturating_sub(bytes).min(self.limits.memory);
        // To the interpreter, 0 means no limit.
        lua.set_memory_limit(limit.max(1)).map(drop)
    }
}

/// Memory outside the interpreter, which is given back when this is dropped.
pub(crate) struct Reservation<'a> {
    budget: &'a Budget,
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

    /// An empty vector with this capacity.
    pub(crate) fn vector<T>(&mut self, capacity: usize) -> Result<Vec<T>, Error> {
        self.grow(capacity.saturating_mul(size_of::<T>()))?;
        Ok(Vec::with_capacity(capacity))
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        // Only an interpreter without a limit of memory refuses, and that one has reserved nothing.
        let _ = self.budget.set_reserved(self.lua, self.budget.reserved.get() - self.bytes);
    }
}

#[cfg(test)]
mod tests;
