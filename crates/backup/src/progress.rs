//! How a restore, an import or an export reports to its caller while it runs.

/// Receives what can't wait for the totals.
pub trait Progress {
    /// Counts processed objects, whether copied or skipped.
    fn advance(&self, objects: u64);

    /// An object could not be copied. Failures that are returned with the totals are not reported here.
    fn failed(&self, name: &str, why: &str);

    /// Something that the user may not expect, though it is no failure.
    fn note(&self, text: &str);

    /// Input that was copied, though its author probably meant something else.
    fn warn(&self, text: &str);
}
