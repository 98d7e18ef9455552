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

use bytes::Bytes;
use stator_tool::cluster::Remote;
use stator_tool::failure::Failure;
use stator_tool::import::{Buckets, Importer, JournalFolder, Mode, Options, Origin, Totals};
use stator_tool::progress::Progress;

use self::dir::SourceDir;
use self::intake::{BlockingIntake, Intake};
use self::records::Records;
use self::text::Text;

pub use self::aof::{refuse_aof, refuse_commands};
pub use self::csv::{Quoting, is_separator};
pub use self::intake::Tolerance;
pub use self::rdb::RdbOptions;
pub use self::redis::{Address, Redis};
pub use self::text::Encoding;

/// An input that is read once, sequentially.
pub type Input = BufReader<Box<dyn Read + Send>>;

/// A source that yields objects one at a time.
pub enum Stream {
    /// The files of a directory.
    Folder { dir: SourceDir, bucket: Bytes },
    /// JSON or CSV. Without an encoding or a byte-order mark, it is UTF-8.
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
    Csv { separator: Option<u8>, quoting: Quoting },
}

/// How an import treats its source and its buckets.
pub struct Import {
    /// The number of requests at a time.
    pub jobs: usize,
    pub mode: Mode,
    pub tolerance: Tolerance,
    pub journals: Box<dyn JournalFolder>,
}

/// Stores a stream's objects, until `stop` resolves. Returns the totals, and an error if the import stopped early.
pub async fn run(
    cluster: &Remote,
    Import { jobs, mode, tolerance, journals }: Import,
    stream: Stream,
    progress: &dyn Progress,
    stop: impl Future<Output = Failure>,
) -> (Totals, Result<(), Failure>) {
    let buckets = match stream {
        Stream::Text { layout: Layout::Lines { bucket: None }, .. } => Buckets::Several,
        _ => Buckets::One,
    };
    let origin = match &stream {
        Stream::Text { layout: Layout::Records { .. }, .. } => Origin::Records,
        Stream::Folder { .. } | Stream::Text { .. } => Origin::File,
        Stream::Rdb { .. } => Origin::RedisDump,
        Stream::Redis(source) => source.origin(),
    };
    let importer =
        Importer::new(cluster, Options { jobs, mode, buckets, origin, journals }, progress);
    let read = async move |intake: Intake| match stream {
        Stream::Folder { dir, bucket } => {
            intake.read_blocking(move |intake| dir.read(&bucket, intake)).await
        }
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
    let (mut totals, result) =
        intake::run(&importer, (jobs, tolerance), progress, stop, read).await;
    let result = importer.finish(&mut totals, result).await;
    (totals, result)
}

fn read_text(mut text: Text, layout: Layout, intake: &BlockingIntake) -> Result<(), Failure> {
    let name = text.name.clone();
    match layout {
        Layout::Lines { bucket } => lines::read(text, bucket, intake)?,
        Layout::Records { bucket, key_field, syntax } => {
            let syntax = match syntax {
                Some(syntax) => syntax,
                None if json::is_json(&text.peek(4096)?) => Syntax::Json,
                None => Syntax::Csv { separator: None, quoting: Quoting::Doubled },
            };
            let records = Records::new(bucket, key_field, intake);
            match syntax {
                Syntax::Json => records.read_json(text)?,
                Syntax::Csv { separator, quoting } => {
                    records.read_csv(text, separator, quoting)?;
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
