//! Reports the results of an import.

use serde::Serialize;
use stator_backup::import::dir::LeftOut;
use stator_client::human::counted;
use stator_tool::import::Totals;

use crate::commands::files;
use crate::failure::Failure;
use crate::output;

#[derive(Serialize)]
struct Summary<'a> {
    #[serde(flatten)]
    totals: &'a Totals,
    #[serde(flatten)]
    folder: Option<LeftOut>,
}

pub(super) fn report(totals: &Totals, folder: Option<LeftOut>, json: bool) -> Result<(), Failure> {
    if json {
        return output::json(&Summary { totals, folder });
    }
    output::line(&files::copy_summary(
        totals.objects,
        totals.bytes,
        totals.seconds,
        totals.skipped,
    ))?;
    for (count, noun, text) in [
        (
            totals.kept,
            "object",
            " not imported: changed or deleted by others, which --add leaves alone",
        ),
        (totals.expired, "object", " not imported: expired already"),
        (totals.deleted, "key", " not imported: deleted from Redis during the import"),
        (folder.map_or(0, |folder| folder.excluded), "path", " excluded"),
        (totals.warnings, "warning", "; the first of each kind are shown"),
    ] {
        if count > 0 {
            output::line(&format!("{}{text}", counted(count, noun)))?;
        }
    }
    files::report_newest_only(totals.newest_only)
}
