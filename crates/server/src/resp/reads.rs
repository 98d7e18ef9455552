//! How many reads of all connections are under way at the node at a time.
//!
//! The rule: the memory that the node needs for the reads of this API is limited, although the size
//! of a value is unknown until it is read. So there are never more reads than the API's memory has
//! room for values of the largest size. Reads that may be large, because the connection's last answer
//! was large or because there was none yet, get only a quarter of these places, so that small reads
//! can always go on.

use super::RespConfig;
use super::semaphore::{Permit, Semaphore};
use super::window::Expected;

/// The most reads, however small the values are.
const MOST: usize = 64;
/// One read in this many may be large.
const SMALL_FOR_A_LARGE: usize = 4;

#[derive(Debug)]
pub(super) struct Reads {
    all: Semaphore,
    large: Semaphore,
}

/// The places that a read holds until it ends.
pub(super) struct Reading<'a> {
    _large: Option<Permit<'a>>,
    _any: Permit<'a>,
}

impl Reads {
    pub(super) fn new(config: &RespConfig) -> Self {
        let all = (config.memory.bytes() / config.max_object_bytes.max(1)).clamp(1, MOST);
        let large = (all / SMALL_FOR_A_LARGE).max(1);
        Self { all: Semaphore::new(all), large: Semaphore::new(large) }
    }

    /// Waits for a place.
    pub(super) async fn enter(&self, expected: Expected) -> Reading<'_> {
        let large = match expected {
            Expected::Small => None,
            Expected::Unknown | Expected::Large(_) => Some(self.large.acquire().await),
        };
        Reading { _large: large, _any: self.all.acquire().await }
    }
}
