//! Progress reporting for restores, imports and exports.

/// Receives events while an operation is running.
pub trait Progress {
    /// Counts processed objects, whether copied or skipped.
    fn advance(&self, objects: u64);

    /// Announces roughly how many more objects there are, for an estimate of the time left.
    fn expect(&self, _objects: u64) {}

    /// Reports an object that could not be copied. Not called for failures that are returned with the totals.
    fn failed(&self, name: &str, reason: &str);

    /// Reports something that may surprise the user but isn't a failure.
    fn note(&self, text: &str);

    /// Reports input that was copied but is probably a mistake.
    fn warn(&self, text: &str);
}
