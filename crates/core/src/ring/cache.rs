//! The data that a ring derives from itself when it is first needed.

use std::fmt;

use super::regions::RegionRings;
use super::walk::Walks;

/// A cloned ring starts with an empty cache, because it may be modified before use.
#[derive(Default)]
pub struct RingCache {
    pub(super) walks: Walks,
    pub(super) regions: RegionRings,
}

impl Clone for RingCache {
    fn clone(&self) -> Self {
        Self::default()
    }
}

/// The cache is derived from the rest of the ring, so it doesn't affect equality.
impl PartialEq for RingCache {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for RingCache {}

impl fmt::Debug for RingCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RingCache")
    }
}
