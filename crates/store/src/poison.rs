//! Fail-stop: after a failed write or sync nothing more is written.
//!
//! A failed `fsync` may drop the dirty pages and mark them clean, so that the next one "succeeds" without
//! saving anything. The only safe response is to stop and recover from the log.

use std::fmt::Display;
use std::sync::OnceLock;

use stator_core::protocol::store::StoreError;

/// Remembers the first failure for as long as the store is open.
#[derive(Debug, Default)]
pub(crate) struct Poison {
    cause: OnceLock<String>,
}

impl Poison {
    /// Returns an error if the store is poisoned.
    pub(crate) fn check(&self) -> Result<(), StoreError> {
        match self.cause.get() {
            None => Ok(()),
            Some(cause) => Err(StoreError::Poisoned(cause.clone())),
        }
    }

    /// Records why no more writes are accepted.
    pub(crate) fn set_cause(&self, cause: String) {
        self.cause.get_or_init(|| cause);
    }

    /// Records that `operation` failed, and returns the error.
    pub(crate) fn set(&self, operation: &str, cause: impl Display) -> StoreError {
        let message = format!("{operation} failed: {cause}");
        // Only the first cause is kept, since later failures follow from it.
        self.set_cause(message.clone());
        StoreError::Engine(message)
    }
}
