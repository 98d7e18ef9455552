//! Imports objects from a directory ([`dir`]), a JSON or CSV file, or Redis.
//!
//! ```text
//! intake                   stores a source's objects, and accounts for every record
//! text, json, csv          decode a file and split it into records
//! lines, records           turn those into objects: lines of an export, or plain records with a key field
//! rdb, aof, redis, keys    read Redis dump files and live servers
//! ```

mod aof;
mod csv;
pub mod dir;
mod intake;
mod json;
mod keys;
mod lines;
mod rdb;
mod records;
mod redis;
mod text;

use std::io::{BufReader, Read};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use stator_client::Client;
use stator_remote::remote;
use stator_tool::failure::Failure;
use stator_tool::import::{Buckets, Importer, Totals};
use stator_tool::progress::Progress;

use self::intake::{BlockingIntake, Intake, Object};
use self::records::Records;
use self::text::Text;

pub use self::aof::{refuse_aof, refuse_commands};
pub use self::csv::is_separator;
pub use self::rdb::RdbOptions;
pub use self::redis::{Address, Redis};
pub use self::text::Encoding;

/// An input that is read once, sequentially.
pub type Input = BufReader<Box<dyn Read + Send>>;

/// A source that yields objects one at a time.
pub enum Stream {
    /// JSON or CSV. The encoding is detected if not given.
    Text { input: Input, path: PathBuf, encoding: Option<Encoding>, layout: Layout },
    /// An RDB file.
    Rdb { input: Input, path: PathBuf, options: RdbOptions },
    /// A running Redis server.
    Redis(Redis),
}

/// How a text file describes its objects.
pub enum Layout {
    /// The export format. If `bucket` is `None`, each line specifies its own bucket.
    Lines { bucket: Option<Bytes> },
    /// Each record is a value, keyed by one of its fields. The syntax is detected if not given.
    Records { bucket: Bytes, key_field: String, syntax: Option<Syntax> },
}

/// The syntax of plain records.
#[derive(Clone, Copy)]
pub enum Syntax {
    /// An array of objects, or concatenated objects.
    Json,
    /// CSV. The separator is detected if not given.
    Csv { separator: Option<u8>, has_quoting: bool },
}

/// Stores a stream's objects, `jobs` at a time. Returns the totals, and an error if the import stopped early.
pub async fn run(
    client: Client,
    jobs: usize,
    stream: Stream,
    progress: impl Progress,
) -> (Totals, Result<(), Failure>) {
    let buckets = match stream {
        Stream::Text { layout: Layout::Lines { bucket: None }, .. } => Buckets::Several,
        _ => Buckets::One,
    };
    let cluster = Arc::new(Importer::new(&remote(&client), buckets));
    let shared = Arc::clone(&cluster);
    let store = move |Object { bucket, key, values }| {
        let cluster = Arc::clone(&shared);
        async move { cluster.store(&bucket, &key, values).await }
    };
    let read = async move |intake: Intake| match stream {
        Stream::Text { input, path, encoding, layout } => {
            let read = move |intake: &BlockingIntake| {
                read_text(Text::open(input, &path, encoding)?, layout, intake)
            };
            intake.read_blocking(read).await
        }
        Stream::Rdb { input, path, options } => {
            intake.read_blocking(move |intake| rdb::read(input, &path, &options, intake)).await
        }
        Stream::Redis(source) => redis::read(source, intake).await,
    };
    match intake::run(store, jobs, progress, read).await {
        (totals, Ok(())) => (totals, cluster.writer.check_drops().await),
        stopped => stopped,
    }
}

fn read_text(mut text: Text, layout: Layout, intake: &BlockingIntake) -> Result<(), Failure> {
    let name = text.name.clone();
    match layout {
        Layout::Lines { bucket } => lines::read(text, bucket, intake)?,
        Layout::Records { bucket, key_field, syntax } => {
            let syntax = match syntax {
                Some(syntax) => syntax,
                None if json::is_json(&text.peek(4096)?) => Syntax::Json,
                None => Syntax::Csv { separator: None, has_quoting: true },
            };
            let records = Records::new(bucket, key_field, intake);
            match syntax {
                Syntax::Json => records.read_json(text)?,
                Syntax::Csv { separator, has_quoting } => {
                    records.read_csv(text, separator, has_quoting)?;
                }
            }
        }
    }
    if intake.records_read() == 0 {
        intake.note(format!("{name} has no records"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
