//! The result of a command on several keys. They are written one by one, so some may succeed while
//! others fail.

use crate::{Failure, Handler};

pub(super) const UNSUPPORTED: Handler =
    Handler::Unsupported("changes several keys in one step: this is not supported");

/// The number of changed keys, or the error to report if some keys failed. The command counts as
/// refused only if nothing at all was written (rule 9, three outcomes).
pub(super) fn count_changed(outcomes: Vec<Result<bool, Failure>>) -> Result<usize, Failure> {
    let (mut changed, mut succeeded, mut failed) = (0, 0_usize, Vec::new());
    for outcome in outcomes {
        match outcome {
            Ok(is_changed) => {
                changed += usize::from(is_changed);
                succeeded += 1;
            }
            Err(failure) => failed.push(failure),
        }
    }
    let all = succeeded + failed.len();
    let worst = failed.iter().find(|failure| failure.is_indeterminate()).or(failed.first());
    match worst {
        None => Ok(changed),
        Some(failure) if changed == 0 && (all == 1 || !failure.is_indeterminate()) => {
            Err(failure.clone())
        }
        Some(failure) => {
            let text = format!(
                "{} of {all} keys failed and {changed} were written; one failed because: {failure}",
                failed.len()
            );
            Err(Failure::Indeterminate(text))
        }
    }
}

#[cfg(test)]
mod tests;
