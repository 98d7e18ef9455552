//! Stores the files of a [`folder`], the objects of JSON Lines, or the keys of Redis.

pub mod folder;
mod intake;
mod keys;
mod lines;
mod rdb;
mod redis;
mod store;
mod totals;

use std::io::{BufReader, Read};

use bytes::Bytes;
use stator_client::{Client, Tls};
use stator_tool::failure::Failure;

use self::intake::Intake;
use crate::progress::Progress;

pub use self::rdb::Wanted;
pub use self::redis::Address;
pub use self::totals::Totals;

/// A file that is read once, from its beginning to its end.
pub type Input = BufReader<Box<dyn Read + Send>>;

/// A source that hands over its objects one by one. `shown` is what messages call a file.
pub enum Stream {
    /// JSON Lines. Without a bucket, each line names its own.
    Lines { input: Input, shown: String, bucket: Option<Bytes> },
    /// An RDB file.
    Rdb { input: Input, shown: String, wanted: Wanted },
    /// A running Redis. With `as_json`, lists and streams become JSON documents.
    Redis { address: Address, tls: Option<Tls>, bucket: Bytes, as_json: bool },
}

/// Stores the objects of a stream, `jobs` at a time. Returns what became of them, and whether the end was reached.
pub async fn run(
    client: Client,
    jobs: usize,
    stream: Stream,
    progress: impl Progress,
) -> (Totals, Result<(), Failure>) {
    let read = async move |intake: Intake| match stream {
        Stream::Lines { input, shown, bucket } => lines::read(input, shown, bucket, intake).await,
        Stream::Rdb { input, shown, wanted } => rdb::read(input, shown, wanted, intake).await,
        Stream::Redis { address, tls, bucket, as_json } => {
            redis::read(address, tls, bucket, as_json, intake).await
        }
    };
    intake::run(client, jobs, progress, read).await
}
