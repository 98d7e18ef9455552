//! An exact duration. Facts are compared by digest, so nothing may be rounded.

use std::time::Duration;

use super::field::{Field, within};
use super::generated::common::Span;
use crate::error::WireError;

const NANOS_MAX: u32 = 999_999_999;

impl From<Duration> for Span {
    fn from(duration: Duration) -> Self {
        Self { seconds: duration.as_secs(), nanos: duration.subsec_nanos() }
    }
}

impl Span {
    pub(super) fn duration(self, field: Field) -> Result<Duration, WireError> {
        Ok(Duration::new(self.seconds, within(field, self.nanos, 0, NANOS_MAX)?))
    }
}
