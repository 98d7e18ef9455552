//! An exact duration. Facts are compared by digest, so nothing may be rounded.

use std::time::Duration;

use super::field::{Field, in_range};
use super::generated::common::Span;
use crate::error::WireError;

const MAX_NANOS: u32 = 999_999_999;

impl From<Duration> for Span {
    fn from(duration: Duration) -> Self {
        Self { seconds: duration.as_secs(), nanos: duration.subsec_nanos() }
    }
}

impl Span {
    pub(super) fn duration(self, field: Field) -> Result<Duration, WireError> {
        Ok(Duration::new(self.seconds, in_range(field, self.nanos, 0, MAX_NANOS)?))
    }
}
