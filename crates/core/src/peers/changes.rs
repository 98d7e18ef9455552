//! Lets a decision that depends on the peers be kept until they change.

use std::fmt;
use std::ops::Add;

/// Counts changes.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Changes(u64);

impl Changes {
    pub(super) const fn record(&mut self) {
        self.record_if(true);
    }

    #[inline]
    pub(super) const fn record_if(&mut self, has_changed: bool) {
        self.0 += has_changed as u64;
    }
}

impl Add for Changes {
    type Output = Self;

    #[inline]
    fn add(self, other: Self) -> Self {
        Self(self.0 + other.0)
    }
}

/// Hides the count, because the simulator's state exploration compares states by their `Debug` output.
impl fmt::Debug for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Changes")
    }
}
