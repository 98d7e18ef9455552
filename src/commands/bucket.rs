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

use crate::cli::{BucketCommand, Connection};
use crate::commands::du;
use crate::failure::{CommandResult, Exit, Failure};
use crate::output;

/// What `stator bucket set` sets.
const PROPERTIES: [&str; 14] = [
    "n",
    "r",
    "w",
    "dw",
    "pr",
    "pw",
    "node_confirms",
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
            is_a_name(&bucket.to_string_lossy())?;
            let settings = parse(&settings);
            let client = connection.administrator().await?;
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

fn parse(settings: &[(String, String)]) -> BucketSettings {
    settings.iter().map(|(name, text)| (name.clone(), value(name, text))).collect()
}

/// Refuses a property where the bucket's name should be: a bucket would be created with that name.
fn is_a_name(bucket: &str) -> Result<(), Failure> {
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

/// Lists all buckets, with how much they have. Exit status 1 means that some may be missing.
async fn list(connection: &Connection) -> CommandResult {
    let client = connection.client().await?;
    let mut list = client.buckets().await?;
    let stored = client.stored().await.unwrap_or_else(|error| {
        // Nodes of the first release don't count objects.
        if !matches!(&error, ClientError::Problem(problem) if problem.status == 404) {
            anstream::eprintln!("note: what is stored is not known: {error}");
        }
        StoredBucketsDocument::default()
    });
    let counted: BTreeMap<&str, &StoredBucketDocument> =
        stored.buckets.iter().map(|counted| (&*counted.bucket, counted)).collect();
    let counted_of = |bucket: &BucketDocument| {
        bucket.get("bucket").and_then(Value::as_str).and_then(|name| counted.get(name)).copied()
    };
    if connection.json {
        for bucket in &mut list.buckets {
            if let Some(counted) = counted_of(bucket) {
                let mut stored = json!(counted.stored);
                stored["exact"] = counted.exact.into();
                bucket.insert("stored".to_owned(), stored);
            }
        }
        output::json(&list)?;
    } else {
        let columns = ["bucket", "n", "r", "w", "conflicts", "ttl", "quorum"];
        let mut table = output::table(columns.into_iter().chain(du::COLUMNS));
        for bucket in &list.buckets {
            let properties = columns.map(|name| property(bucket, name));
            let counted = counted_of(bucket);
            let counted = counted.map(|counted| du::shown(&counted.stored, counted.exact));
            table.add_row(properties.into_iter().chain(counted.unwrap_or_default()));
        }
        output::print_table(&table)?;
        du::note_missing(&stored);
    }
    if list.complete {
        return Ok(Exit::Success);
    }
    Err(incomplete(&list.not_asked))
}

/// Notes that a bucket is empty, which a misspelt one always is.
pub(super) fn note_empty(bucket: &OsStr) {
    anstream::eprintln!(
        "note: nothing is stored in the bucket {}; `stator bucket list` shows all buckets",
        bucket.display()
    );
}

/// The error for a list that may lack buckets.
pub(super) fn incomplete(not_asked: &[String]) -> Failure {
    let names = name_list(not_asked);
    Failure::new(format!("some buckets may be missing: {names} could not be queried"))
        .with_advice("try again when `stator cluster status` shows all members as up")
}

/// Converts a property's value to JSON: `null` for none, a number, or a string. A time to live becomes
/// seconds, which nodes of every version accept.
fn value(name: &str, text: &str) -> Value {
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

/// A property as it applies. Strong buckets ignore those that are about quorums and conflicts.
fn property(bucket: &BucketDocument, name: &str) -> String {
    let is_strong = bucket
        .get("bucket")
        .and_then(Value::as_str)
        .is_some_and(|name| name.starts_with("strong."));
    match name {
        "conflicts" if is_strong => "none".to_owned(),
        "quorum" | "r" | "w" | "dw" | "pr" | "pw" | "node_confirms" if is_strong => {
            "majority".to_owned()
        }
        _ => bucket.get(name).map_or_else(String::new, shown),
    }
}

/// Formats a property's value for people.
fn shown(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => "none".to_owned(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests;
