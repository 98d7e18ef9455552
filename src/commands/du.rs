//! `stator du`: how much is stored in each bucket, or below each prefix of a bucket's keys.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use comfy_table::{Cell, CellAlignment, Table};
use stator_client::human::name_list;
use stator_client::{Client, StoredBucketsDocument, StoredDocument, StoredLevelDocument};

use crate::cli::DuArgs;
use crate::commands::bucket::note_empty;
use crate::failure::{CommandResult, Exit, Failure};
use crate::key_format::{KeyFormat, format_key};
use crate::output;

/// The columns of a [`StoredDocument`].
pub(super) const COLUMNS: [&str; 4] = ["objects", "size", "in conflict", "deleted"];

pub(super) async fn run(args: DuArgs) -> CommandResult {
    let client = args.connection.client().await?;
    let Some(bucket) = &args.bucket else { return buckets(&client, args.connection.json).await };
    let prefix = args.prefix.as_deref().map(|prefix| args.key_format.read(prefix)).transpose()?;
    let prefix = prefix.unwrap_or_default();
    let delimiter = args.delimiter.as_deref();
    let level = client.stored_below(bucket.as_bytes(), &prefix, delimiter, args.timeout).await?;
    if args.connection.json {
        output::json(&level)?;
        return Ok(Exit::Success);
    }
    if level.stored == StoredDocument::default() && level.exact {
        if prefix.is_empty() {
            note_empty(bucket);
            if let Some((bucket, prefix)) = bucket.to_string_lossy().split_once('/') {
                let command = format!("stator du {bucket} {prefix}");
                anstream::eprintln!("note: write `{}`", command.trim_end());
            }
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

async fn buckets(client: &Client, json: bool) -> CommandResult {
    let all = client.stored().await?;
    if json {
        output::json(&all)?;
        return Ok(Exit::Success);
    }
    let mut table = table("bucket");
    let (mut sum, mut is_exact) = (StoredDocument::default(), true);
    for bucket in &all.buckets {
        table.add_row(row(&bucket.bucket, &bucket.stored, bucket.exact));
        sum.objects += bucket.stored.objects;
        sum.conflicts += bucket.stored.conflicts;
        sum.deletions += bucket.stored.deletions;
        sum.bytes += bucket.stored.bytes;
        is_exact &= bucket.exact;
    }
    if all.buckets.len() > 1 {
        table.add_row(row("(all)", &sum, is_exact));
    }
    output::print_table(&table)?;
    note_missing(&all);
    Ok(Exit::Success)
}

/// Says which buckets have no figures, and why others have only estimates.
pub(super) fn note_missing(all: &StoredBucketsDocument) {
    if let [first, ..] = &all.not_counted[..] {
        let (count, more) =
            (all.not_counted.len(), if all.not_counted.len() > 1 { ", …" } else { "" });
        anstream::eprintln!(
            "note: not counted yet, or one of too many buckets: {first}{more} ({count}); `stator du BUCKET` reads \
             the keys of one"
        );
    }
    if all.buckets.iter().any(|bucket| !bucket.exact) {
        let silent = match &all.not_asked[..] {
            [] => String::new(),
            names => format!("; no answer from {}", name_list(names)),
        };
        anstream::eprintln!(
            "note: figures with a ~ are estimated from the partitions that were counted{silent}"
        );
    }
}

fn print_level(level: &StoredLevelDocument) -> Result<(), Failure> {
    let mut table = table("prefix");
    let nothing = StoredDocument::default();
    let prefixes = level.prefixes.iter().map(|below| {
        let prefix = KeyFormat::Percent.read(OsStr::new(&below.prefix));
        let shown = prefix.map_or_else(|_| below.prefix.clone(), |prefix| format_key(&prefix));
        (shown, &below.stored)
    });
    let others = [("(other prefixes)", &level.other_prefixes), ("(keys)", &level.keys)];
    let others = others.into_iter().filter(|(_, stored)| **stored != nothing);
    let rows = prefixes.chain(others.map(|(name, stored)| (name.to_owned(), stored)));
    for (name, stored) in rows.chain([("(all)".to_owned(), &level.stored)]) {
        table.add_row(row(&name, stored, level.exact));
    }
    output::print_table(&table)?;
    if !level.exact && level.read_percent >= 100.0 {
        anstream::eprintln!(
            "note: sizes are estimated, since nodes of an earlier version don't tell them"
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

fn table(what: &str) -> Table {
    let mut table = output::table([what].into_iter().chain(COLUMNS));
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table
}

fn row(name: &str, stored: &StoredDocument, is_exact: bool) -> Vec<Cell> {
    [name.to_owned()].into_iter().chain(shown(stored, is_exact)).map(Cell::new).collect()
}

/// The figures of the columns. An estimate begins with `~`.
pub(super) fn shown(stored: &StoredDocument, is_exact: bool) -> [String; 4] {
    let about = if is_exact { "" } else { "~" };
    let figure = |count: u64| format!("{about}{count}");
    let size = format!("{about}{}", output::size(stored.bytes));
    [figure(stored.objects), size, figure(stored.conflicts), figure(stored.deletions)]
}
