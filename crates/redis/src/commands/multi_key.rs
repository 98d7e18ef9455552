//! Combines the per-key results of a multi-key command. Keys are written one by one, so some may succeed
//! while others fail.

use bytes::Bytes;

use crate::{Failure, Handler};

pub(super) const UNSUPPORTED: Handler =
    Handler::Unsupported("changes several keys in one step: this is not supported");

/// The most keys that one command combines. They are read one after the other, to bound its memory.
const MAX_SOURCES: usize = 4096;

pub(super) fn check_sources(names: &[Bytes]) -> Result<(), Failure> {
    if names.len() <= MAX_SOURCES {
        return Ok(());
    }
    Err(Failure::err(format!(
        "a command combines at most {MAX_SOURCES} keys, and this one names {}: combine them in groups",
        names.len()
    )))
}

/// Returns the number of changed keys, or an error if any key failed. The command counts as refused only if
/// nothing was written (safety rule 9, three outcomes).
pub(super) fn count_changed(outcomes: Vec<Result<bool, Failure>>) -> Result<usize, Failure> {
    let (mut changed, mut succeeded, mut failures) = (0, 0_usize, Vec::new());
    for outcome in outcomes {
        match outcome {
            Ok(is_changed) => {
                changed += usize::from(is_changed);
                succeeded += 1;
            }
            Err(failure) => failures.push(failure),
        }
    }
    let total = succeeded + failures.len();
    let worst = failures.iter().find(|failure| failure.is_indeterminate()).or(failures.first());
    match worst {
        None => Ok(changed),
        Some(failure) if changed == 0 && (total == 1 || !failure.is_indeterminate()) => {
            Err(failure.clone())
        }
        Some(failure) => {
            let text = format!(
                "{} of {total} keys failed and {changed} were written; one failed because: {failure}",
                failures.len()
            );
            Err(Failure::Indeterminate(text))
        }
    }
}

#[cfg(test)]
mod tests;
