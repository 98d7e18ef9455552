//! Reports what became of the objects of an import.

use stator_backup::import::Totals;
use stator_client::human::counted;

use crate::commands::files;
use crate::failure::{CommandResult, Exit, Failure};
use crate::output;

pub(super) fn report(totals: &Totals, json: bool) -> Result<(), Failure> {
    if json {
        return output::json(totals);
    }
    output::line(&files::copied(totals.objects, totals.bytes, totals.seconds, totals.skipped))?;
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

/// The way out for a user who lacks a permission.
pub(super) const GRANT: &str = "an import reads each key before it writes it, and deletes a set or a map to replace it: \
                                have an administrator run `stator user set NAME --grant read,write,delete:BUCKET`, and run the \
                                same import again";

/// How the import ends. Whatever is not stored makes it fail.
pub(super) fn ended(totals: &Totals) -> CommandResult {
    let left_out = (!totals.left_out.is_empty()).then(|| left_out_text(totals));
    if totals.failed > 0 {
        if let Some(text) = left_out {
            anstream::eprintln!("{text}");
        }
        let failed = counted(totals.failed, "object");
        let failure = Failure::new(format!("{failed} could not be stored"));
        let failure = failure.with_advice(if totals.denied > 0 {
            GRANT
        } else {
            "correct what is named above, and run the same import again: objects already \
                 stored are skipped"
        });
        let in_doubt = totals.indeterminate == totals.failed;
        return Err(if in_doubt { failure.with_exit(Exit::Indeterminate) } else { failure });
    }
    let Some(text) = left_out else { return Ok(Exit::Success) };
    Err(Failure::new(text).with_advice("add --as-json to store them as JSON documents"))
}

fn left_out_text(totals: &Totals) -> String {
    let count = totals.left_out.values().sum();
    let kinds = totals.left_out.iter().map(|(kind, count)| format!("{kind}: {count}"));
    let (kinds, named) = (kinds.collect::<Vec<_>>().join(", "), totals.named.join(", "));
    let more = if count > totals.named.len() as u64 { ", …" } else { "" };
    let keys = counted(count, "key");
    format!("{keys} left out, since Stator has no such types ({kinds}): {named}{more}")
}
