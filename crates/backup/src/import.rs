//! Stores the files of a [`folder`], the records of JSON or CSV, or the keys of Redis.
//!
//! ```text
//! intake, store, totals    store what a source reads, and account for every record
//! text, json, csv          decode a file and split it into records
//! lines, records           turn those into objects: lines of an export, or plain records with a key field
//! rdb, aof, redis, keys    read the files and servers of Redis
//! copy                     keeps one bucket equal to another
//! ```

mod aof;
pub mod copy;
mod csv;
pub mod folder;
mod intake;
mod json;
mod keys;
mod lines;
mod rdb;
mod records;
mod redis;
mod store;
mod text;
mod totals;

use std::io::{BufReader, Read};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use stator_client::Client;
use stator_tool::failure::Failure;

use self::intake::{BlockingIntake, Intake, Object};
use self::records::Records;
use self::store::{Buckets, Store};
use self::text::Text;
use crate::progress::Progress;

pub use self::aof::{refuse_aof, refuse_commands};
pub use self::csv::is_separator;
pub use self::rdb::Wanted;
pub use self::redis::{Address, Redis};
pub use self::text::Encoding;
pub use self::totals::Totals;

/// A file that is read once, from its beginning to its end.
pub type Input = BufReader<Box<dyn Read + Send>>;

/// A source that hands over its objects one by one.
pub enum Stream {
    /// JSON or CSV. Without an encoding, it is detected.
    Text { input: Input, path: PathBuf, encoding: Option<Encoding>, layout: Layout },
    /// An RDB file.
    Rdb { input: Input, path: PathBuf, wanted: Wanted },
    /// A running Redis.
    Redis(Redis),
}

/// How a text file describes its objects.
pub enum Layout {
    /// As an export does. Without a bucket, each line names its own.
    Lines { bucket: Option<Bytes> },
    /// Each record is a value, and one of its fields the key. Without a syntax, it is detected.
    Records { bucket: Bytes, key_field: String, syntax: Option<Syntax> },
}

/// The syntax of plain records.
#[derive(Clone, Copy)]
pub enum Syntax {
    /// An array of objects, or one object after the other.
    Json,
    /// Without a separator, it is detected.
    Csv { separator: Option<u8> },
}

/// Stores the objects of a stream, `jobs` at a time. Returns what became of them, and whether the end was reached.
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
    let cluster = Arc::new(Store::new(client, buckets));
    let store = move |Object { bucket, key, values }| {
        let cluster = Arc::clone(&cluster);
        async move { cluster.store(&bucket, &key, values).await }
    };
    let read = async move |intake: Intake| match stream {
        Stream::Text { input, path, encoding, layout } => {
            let read = move |intake: &BlockingIntake| {
                read_text(Text::open(input, &path, encoding)?, layout, intake)
            };
            intake.read_blocking(read).await
        }
        Stream::Rdb { input, path, wanted } => {
            intake.read_blocking(move |intake| rdb::read(input, &path, &wanted, intake)).await
        }
        Stream::Redis(source) => redis::read(source, intake).await,
    };
    intake::run(store, jobs, progress, read).await
}

fn read_text(mut text: Text, layout: Layout, intake: &BlockingIntake) -> Result<(), Failure> {
    let name = text.name.clone();
    match layout {
        Layout::Lines { bucket } => lines::read(text, bucket, intake)?,
        Layout::Records { bucket, key_field, syntax } => {
            let syntax = match syntax {
                Some(syntax) => syntax,
                None if json::is_json(&text.peek(4096)?) => Syntax::Json,
                None => Syntax::Csv { separator: None },
            };
            let records = Records::new(bucket, key_field, intake);
            match syntax {
                Syntax::Json => records.read_json(text)?,
                Syntax::Csv { separator } => records.read_csv(text, separator)?,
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
