//! `stator du`: shows storage usage by bucket or by key prefix.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use comfy_table::{Cell, CellAlignment, Table};
use stator_client::human::name_list;
use stator_client::{Client, StoredBucketsDocument, StoredDocument, StoredLevelDocument};
use stator_core::quote::shell_word;
use stator_remote::remote;
use stator_tool::bucket::Bucket;

use crate::cli::DuArgs;
use crate::commands::bucket::note_empty;
use crate::failure::{CommandResult, Exit, Failure};
use crate::key_format::{KeyFormat, format_key};
use crate::output;

/// The columns of a [`StoredDocument`].
pub(super) const COLUMNS: [&str; 4] = ["objects", "size", "in conflict", "deleted"];

pub(super) async fn run(args: DuArgs) -> CommandResult {
    let client = args.connection.client().await?;
    let Some(bucket) = &args.bucket else {
        return print_buckets(&client, args.connection.json).await;
    };
    let prefix = args.prefix.as_deref().map(|prefix| args.key_format.decode(prefix)).transpose()?;
    let prefix = prefix.unwrap_or_default();
    let delimiter = args.delimiter.as_deref();
    let level = client.stored_below(bucket.as_bytes(), &prefix, delimiter, args.timeout).await?;
    if level.stored == StoredDocument::default() {
        let found = Bucket::find(&remote(&client), bucket.as_bytes()).await;
        found.map_err(|failure| match bucket.to_string_lossy().split_once('/') {
            Some((bucket, "")) => {
                failure.with_advice(format!("write `stator du {}`", shell_word(bucket)))
            }
            Some((bucket, prefix)) => failure.with_advice(format!(
                "write `stator du {} {}`",
                shell_word(bucket),
                shell_word(prefix)
            )),
            None => failure,
        })?;
    }
    if args.connection.json {
        output::json(&level)?;
        return Ok(Exit::Success);
    }
    if level.stored == StoredDocument::default() && level.exact {
        if prefix.is_empty() {
            note_empty(bucket);
        } else {
            anstream::eprintln!(
                "note: no key in {} begins with {}",
                bucket.display(),
                format_key(&prefix)
            );
        }
        return Ok(Exit::Success);
    }
    print_level(&level)?;
    Ok(Exit::Success)
}

async fn print_buckets(client: &Client, json: bool) -> CommandResult {
    let usage = client.stored().await?;
    if json {
        output::json(&usage)?;
        return Ok(Exit::Success);
    }
    let mut table = table("bucket");
    let (mut sum, mut is_exact) = (StoredDocument::default(), true);
    for bucket in &usage.buckets {
        table.add_row(row(&bucket.bucket, &bucket.stored, bucket.exact));
        sum.objects += bucket.stored.objects;
        sum.conflicts += bucket.stored.conflicts;
        sum.deletions += bucket.stored.deletions;
        sum.bytes += bucket.stored.bytes;
        is_exact &= bucket.exact;
    }
    if usage.buckets.len() > 1 {
        table.add_row(row("(all)", &sum, is_exact));
    }
    output::print_table(&table)?;
    note_missing(&usage);
    Ok(Exit::Success)
}

/// Prints which buckets have no usage data, and why others have only estimates.
pub(super) fn note_missing(usage: &StoredBucketsDocument) {
    if let [first, ..] = &usage.not_counted[..] {
        let (count, more) =
            (usage.not_counted.len(), if usage.not_counted.len() > 1 { ", …" } else { "" });
        anstream::eprintln!(
            "note: not counted yet, or one of too many buckets: {first}{more} ({count}); `stator du BUCKET` reads \
             the keys of one"
        );
    }
    if usage.buckets.iter().any(|bucket| !bucket.exact) {
        let unreachable = match &usage.not_asked[..] {
            [] => String::new(),
            names => format!("; no answer from {}", name_list(names)),
        };
        anstream::eprintln!(
            "note: figures with a ~ are estimated from the partitions that were counted{unreachable}"
        );
    }
}

fn print_level(level: &StoredLevelDocument) -> Result<(), Failure> {
    let mut table = table("prefix");
    let empty = StoredDocument::default();
    let prefixes = level.prefixes.iter().map(|child| {
        let prefix = KeyFormat::Percent.decode(OsStr::new(&child.prefix));
        let label = prefix.map_or_else(|_| child.prefix.clone(), |prefix| format_key(&prefix));
        (label, &child.stored)
    });
    let others = [("(other prefixes)", &level.other_prefixes), ("(keys)", &level.keys)];
    let others = others.into_iter().filter(|(_, stored)| **stored != empty);
    let rows = prefixes.chain(others.map(|(name, stored)| (name.to_owned(), stored)));
    for (name, stored) in rows.chain([("(all)".to_owned(), &level.stored)]) {
        table.add_row(row(&name, stored, level.exact));
    }
    output::print_table(&table)?;
    if !level.exact && level.read_percent >= 100.0 {
        anstream::eprintln!(
            "note: sizes are estimated, since nodes of an earlier version don't report them"
        );
    } else if !level.exact {
        anstream::eprintln!(
            "note: estimated from {} % of the bucket, in which {} keys were found; for more, add --timeout 10s",
            level.read_percent,
            level.read_keys
        );
    }
    Ok(())
}

fn table(first_column: &str) -> Table {
    let mut table = output::table([first_column].into_iter().chain(COLUMNS));
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table
}

fn row(name: &str, stored: &StoredDocument, is_exact: bool) -> Vec<Cell> {
    [name.to_owned()].into_iter().chain(format_usage(stored, is_exact)).map(Cell::new).collect()
}

/// Formats the values for the usage columns. Estimates are prefixed with `~`.
pub(super) fn format_usage(stored: &StoredDocument, is_exact: bool) -> [String; 4] {
    let prefix = if is_exact { "" } else { "~" };
    let format_count = |count: u64| format!("{prefix}{count}");
    let size = format!("{prefix}{}", output::size(stored.bytes));
    [
        format_count(stored.objects),
        size,
        format_count(stored.conflicts),
        format_count(stored.deletions),
    ]
}
