//! Outcomes of requests that were not acknowledged.

/// The outcome of a request that was not acknowledged (safety rule 9, three outcomes).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// Nothing was written and nothing will be: a retry is safe.
    Refused,
    /// The write may still be applied in full, or not at all.
    Indeterminate,
}

/// Whether a request reads or writes. Only writes can have an indeterminate outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Changes nothing.
    Read,
    /// May change something.
    Write,
}

impl Effect {
    /// The outcome of a request that was sent but got no complete response.
    pub(crate) const fn unacked_outcome(self) -> Outcome {
        match self {
            Self::Read => Outcome::Refused,
            Self::Write => Outcome::Indeterminate,
        }
    }
}
