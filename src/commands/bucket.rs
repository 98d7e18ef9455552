//! `stator bucket`: shows and sets properties.

mod lifecycle;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use serde_json::{Value, json};
use stator_client::human::name_list;
use stator_client::{
    BucketDocument, BucketSettings, ClientError, StoredBucketDocument, StoredBucketsDocument, human,
};
use stator_tool::bucket::Bucket;

use crate::cli::{BucketCommand, Connection};
use crate::commands::du;
use crate::failure::{CommandResult, Exit, Failure};
use crate::output;

/// The properties that `stator bucket set` accepts.
const PROPERTIES: [&str; 15] = [
    "n",
    "r",
    "w",
    "dw",
    "pr",
    "pw",
    "node_confirms",
    "region_confirms",
    "quorum",
    "ttl",
    "max_siblings",
    "requests_per_second",
    "max_object_bytes",
    "max_bytes",
    "conflicts",
];

pub(super) async fn run(command: BucketCommand) -> CommandResult {
    let (document, json) = match command {
        BucketCommand::List(connection) => return list(&connection).await,
        BucketCommand::Copy(args) => return lifecycle::copy(args).await,
        BucketCommand::Drop { bucket, yes, connection } => {
            return lifecycle::drop_bucket(bucket.as_bytes(), yes, &connection).await;
        }
        BucketCommand::MakeStrong { database, connection } => {
            return lifecycle::make_strong(database, &connection).await;
        }
        BucketCommand::Get { bucket, connection } => {
            (connection.client().await?.bucket(bucket.as_bytes()).await?, connection.json)
        }
        BucketCommand::Set { bucket, settings, connection } => {
            let name = bucket.as_bytes();
            check_bucket_name(&bucket.to_string_lossy())?;
            let settings = parse_settings(&settings);
            let client = connection.admin_client().await?;
            let document = match client.set_bucket(name, &settings).await? {
                Some(document) => document,
                None => client.bucket(name).await?,
            };
            (document, connection.json)
        }
    };
    if json {
        output::json(&document)?;
    } else {
        print(&document)?;
    }
    Ok(Exit::Success)
}

fn parse_settings(settings: &[(String, String)]) -> BucketSettings {
    settings.iter().map(|(name, text)| (name.clone(), parse_value(name, text))).collect()
}

/// Rejects a `name=value` property in the bucket position, which would otherwise create a bucket with that
/// name.
fn check_bucket_name(bucket: &str) -> Result<(), Failure> {
    match bucket.split_once('=') {
        Some((name, _)) if PROPERTIES.contains(&name) => {
            Err(Failure::usage(format!("the bucket is missing: {bucket} is a property"))
                .with_advice(format!(
                    "name the bucket first, as in `stator bucket set carts {bucket}`"
                )))
        }
        _ => Ok(()),
    }
}

/// Lists all buckets with their storage usage. Exit status 1 means that the list may be incomplete.
async fn list(connection: &Connection) -> CommandResult {
    let client = connection.client().await?;
    let mut list = client.buckets().await?;
    let storage = client.stored().await.unwrap_or_else(|error| {
        // Version 0.1.0 doesn't count objects and returns 404.
        if !matches!(&error, ClientError::Problem(problem) if problem.status == 404) {
            anstream::eprintln!("note: storage usage is unavailable: {error}");
        }
        StoredBucketsDocument::default()
    });
    let usage_by_bucket: BTreeMap<&str, &StoredBucketDocument> =
        storage.buckets.iter().map(|usage| (&*usage.bucket, usage)).collect();
    let usage_of = |bucket: &BucketDocument| {
        bucket
            .get("bucket")
            .and_then(Value::as_str)
            .and_then(|name| usage_by_bucket.get(name))
            .copied()
    };
    if connection.json {
        for bucket in &mut list.buckets {
            if let Some(usage) = usage_of(bucket) {
                let mut usage_json = json!(usage.stored);
                usage_json["exact"] = usage.exact.into();
                bucket.insert("stored".to_owned(), usage_json);
            }
        }
        output::json(&list)?;
    } else {
        let columns = ["bucket", "n", "r", "w", "conflicts", "ttl", "quorum"];
        let mut table = output::table(columns.into_iter().chain(du::COLUMNS));
        for bucket in &list.buckets {
            let properties = columns.map(|name| property(bucket, name));
            let usage = usage_of(bucket);
            let usage = usage.map(|usage| du::format_usage(&usage.stored, usage.exact));
            table.add_row(properties.into_iter().chain(usage.unwrap_or_default()));
        }
        output::print_table(&table)?;
        du::note_missing(&storage);
    }
    if list.complete {
        return Ok(Exit::Success);
    }
    Err(incomplete_error(&list.not_asked))
}

/// Prints a note that a bucket is empty, in case its name was misspelt.
pub(super) fn note_empty(bucket: &OsStr) {
    anstream::eprintln!("note: nothing is stored in the bucket {}", bucket.display());
}

/// The error for a bucket list that may be incomplete.
fn incomplete_error(unreachable: &[String]) -> Failure {
    let names = name_list(unreachable);
    Failure::new(format!("some buckets may be missing: {names} could not be queried"))
        .with_advice("try again when `stator cluster status` shows all members as up")
}

/// Converts a property value to a JSON number or string, or to `null` for `none`. A TTL is converted to
/// seconds, the format that all node versions accept.
fn parse_value(name: &str, text: &str) -> Value {
    if text.eq_ignore_ascii_case("none") || text.eq_ignore_ascii_case("null") {
        return Value::Null;
    }
    if name == "ttl"
        && let Some(ttl) = human::duration(text, Duration::from_secs)
        && ttl.subsec_nanos() == 0
    {
        return ttl.as_secs().into();
    }
    text.parse::<u64>().map_or_else(|_| Value::from(text.to_lowercase()), Value::from)
}

fn print(document: &BucketDocument) -> Result<(), Failure> {
    let mut table = output::table(["property", "value"]);
    for name in document.keys() {
        table.add_row([name.clone(), property(document, name)]);
    }
    output::print_table(&table)
}

/// A property's effective value. Strong buckets ignore the quorum and conflict properties.
fn property(bucket: &BucketDocument, name: &str) -> String {
    let is_strong = Bucket::from(bucket.clone()).is_strong();
    match name {
        "conflicts" if is_strong => "none".to_owned(),
        "quorum" | "r" | "w" | "dw" | "pr" | "pw" | "node_confirms" | "region_confirms"
            if is_strong =>
        {
            "majority".to_owned()
        }
        "region_confirms" if !bucket.contains_key(name) => "1".to_owned(),
        _ => bucket.get(name).map_or_else(String::new, format_value),
    }
}

/// Formats a property's value for display.
fn format_value(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => "none".to_owned(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests;
