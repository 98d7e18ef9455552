//! Strips the bytes from expired values (safety rule 25, garbage).
//!
//! Each replica *strips* expired values independently. The sibling keeps its dot, stamp and renewal, so it still
//! replaces older versions. Its expiry becomes 0, so that a reader whose clock is behind does not see an
//! empty value.

use bytes::Bytes;

use super::state::{Content, Metadata, ObjectState, Sibling, Value};
use crate::time::WallTime;

const STRIPPED: Value = Value {
    bytes: Bytes::new(),
    metadata: Metadata {
        content_type: Bytes::new(),
        user: Vec::new(),
        expires_at: Some(WallTime::from_millis(0)),
    },
};

impl Sibling {
    pub fn is_stripped(&self) -> bool {
        matches!(&self.content, Content::Value(value) if *value == STRIPPED)
    }

    /// Whether this sibling is neither a tombstone nor stripped.
    pub fn has_bytes(&self) -> bool {
        self.content != Content::Tombstone && !self.is_stripped()
    }
}

impl ObjectState {
    /// When the last plain value expires. `None` if any value never expires, and 0 if there are no values.
    pub fn last_expiry(&self) -> Option<WallTime> {
        self.siblings.iter().try_fold(WallTime::default(), |last, sibling| match &sibling.content {
            Content::Value(value) => Some(last.max(value.metadata.expires_at?)),
            Content::Tombstone => Some(last),
        })
    }

    /// Strips the bytes and metadata from all values. They must all have expired.
    #[must_use]
    pub fn stripped(mut self) -> Self {
        for sibling in self.siblings.iter_mut().filter(|sibling| sibling.has_bytes()) {
            sibling.content = Content::Value(STRIPPED);
        }
        self
    }
}
