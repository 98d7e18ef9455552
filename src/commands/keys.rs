//! `stator keys`: scans a bucket and prints its keys as they arrive.

use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use stator_client::{ClientError, KeyEntry, KeyStream, KeysQuery};

use crate::cli::KeysArgs;
use crate::commands::bucket::note_empty;
use crate::failure::{Ended, Exit};
use crate::key_format::show;
use crate::output;

/// A longer wait for a limit is reported instead.
const MAX_WAIT: Duration = Duration::from_mins(1);

pub(super) async fn run(args: KeysArgs) -> Ended {
    // Only a listing of everything says that a bucket is empty.
    let is_whole = args.limit != Some(0) && args.after.is_none() && args.include.is_none();
    let query = KeysQuery { limit: args.limit, after: args.after, include: args.include };
    let mut keys = args.connection.client().await?.keys(args.bucket.as_bytes(), query);
    let (mut listed, mut encoded) = (0_u64, 0_u64);
    while let Some(entry) = next(&mut keys).await? {
        listed += 1;
        if args.connection.json {
            output::json(&json!({
                "key": show(&entry.key),
                "key_base64": STANDARD.encode(&entry.key),
                "state": entry.state,
                "cursor": entry.cursor,
            }))?;
        } else {
            let shown = show(&entry.key);
            encoded += u64::from(shown.as_bytes() != entry.key);
            output::line(&shown)?;
        }
    }
    if listed == 0 && is_whole {
        note_empty(&args.bucket);
    }
    if encoded > 0 {
        anstream::eprintln!(
            "note: keys shown with a % are percent-encoded ({encoded} here): to use them in a \
             command, add --key-format percent"
        );
    }
    Ok(Exit::Done)
}

/// The next key. Each page is a request, so a long listing waits for a limit of requests a second.
async fn next(keys: &mut KeyStream) -> Result<Option<KeyEntry>, ClientError> {
    loop {
        match keys.next().await {
            Err(ClientError::Problem(problem))
                if problem.slug == "too-fast"
                    && let Some(wait) = problem.retry_after.filter(|wait| *wait <= MAX_WAIT) =>
            {
                tokio::time::sleep(wait).await;
            }
            result => return result,
        }
    }
}
