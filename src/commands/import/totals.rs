//! Reports the results of an import.

use stator_client::human::counted;
use stator_tool::import::Totals;

use crate::commands::files;
use crate::failure::{CommandResult, Exit, Failure};
use crate::output;

pub(super) fn report(totals: &Totals, json: bool) -> Result<(), Failure> {
    if json {
        return output::json(totals);
    }
    output::line(&files::copy_summary(
        totals.objects,
        totals.bytes,
        totals.seconds,
        totals.skipped,
    ))?;
    if totals.expired > 0 {
        let expired = counted(totals.expired, "object");
        output::line(&format!("{expired} not imported: expired already"))?;
    }
    if totals.deleted > 0 {
        let deleted = counted(totals.deleted, "key");
        output::line(&format!("{deleted} not imported: deleted from Redis during the import"))?;
    }
    if totals.warnings > 0 {
        output::line(&format!(
            "{}; the first of each kind are shown",
            counted(totals.warnings, "warning")
        ))?;
    }
    files::report_newest_only(totals.newest_only)
}

/// Advice for a user who is missing a permission.
pub(super) const PERMISSION_ADVICE: &str = "an import reads each key before it writes it, and deletes a set or a map to replace it: \
                                have an administrator run `stator user set NAME --grant read,write,delete:BUCKET`, and run the \
                                same import again";

/// The exit status of the import: a failure if any object was rejected or unsupported.
pub(super) fn exit_status(totals: &Totals) -> CommandResult {
    let unsupported = (!totals.left_out.is_empty()).then(|| describe_unsupported(totals));
    if totals.failed > 0 {
        if let Some(text) = unsupported {
            anstream::eprintln!("{text}");
        }
        let failed = counted(totals.failed, "object");
        let failure = Failure::new(format!("{failed} could not be stored"));
        let failure = failure.with_advice(if totals.denied > 0 {
            PERMISSION_ADVICE
        } else {
            "fix the errors above, and run the same import again: objects already \
                 stored are skipped"
        });
        let is_indeterminate = totals.indeterminate == totals.failed;
        return Err(if is_indeterminate {
            failure.with_exit(Exit::Indeterminate)
        } else {
            failure
        });
    }
    let Some(text) = unsupported else { return Ok(Exit::Success) };
    Err(Failure::new(text).with_advice("add --as-json to store them as JSON documents"))
}

fn describe_unsupported(totals: &Totals) -> String {
    let count = totals.left_out.values().sum();
    let kinds = totals.left_out.iter().map(|(kind, count)| format!("{kind}: {count}"));
    let (kinds, examples) =
        (kinds.collect::<Vec<_>>().join(", "), totals.unsupported_examples.join(", "));
    let more = if count > totals.unsupported_examples.len() as u64 { ", …" } else { "" };
    let keys = counted(count, "key");
    format!("{keys} left out, since Stator has no such types ({kinds}): {examples}{more}")
}
