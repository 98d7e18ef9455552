//! `stator keys`: prints the keys of a bucket as they arrive.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::json;
use stator_client::{ClientError, KeyEntry, KeyStream, KeysQuery, ObjectStream, StoredObject};
use stator_remote::remote;
use stator_tool::bucket::Bucket;

use crate::cli::KeysArgs;
use crate::commands::bucket::note_empty;
use crate::commands::watch;
use crate::failure::{CommandResult, Exit, Failure};
use crate::key_format::format_key;
use crate::output;

/// The longest rate-limit delay to wait out. A longer one is reported as an error.
const MAX_RETRY_AFTER: Duration = Duration::from_mins(1);

enum Listing {
    Keys(KeyStream),
    Objects(ObjectStream),
}

pub(super) async fn run(args: KeysArgs) -> CommandResult {
    let decode =
        |text: Option<OsString>| text.map(|text| args.key_format.decode(&text)).transpose();
    let prefix = decode(args.prefix.or(args.prefix_flag))?;
    let (start, end) = (decode(args.start)?, decode(args.end)?);
    if start.as_ref().zip(end.as_ref()).is_some_and(|(start, end)| start > end && !end.is_empty()) {
        return Err(Failure::usage("--start is greater than --end")
            .with_advice("swap them: --start is the lower bound, also with --desc"));
    }
    // Only an unfiltered listing proves that a bucket is empty.
    let is_unfiltered = args.limit != Some(0)
        && args.after.is_none()
        && args.include.is_none()
        && [&prefix, &start, &end].into_iter().flatten().all(Bytes::is_empty);
    let query = KeysQuery { limit: args.limit, after: args.after, include: args.include };
    let client = args.connection.client().await?;
    let mut keys = client.keys(args.bucket.as_bytes(), query);
    keys = prefix.into_iter().fold(keys, KeyStream::with_prefix);
    keys = start.into_iter().fold(keys, KeyStream::with_start);
    keys = end.into_iter().fold(keys, KeyStream::with_end);
    if args.desc {
        keys = keys.descending();
    }
    let mut keys =
        if args.values { Listing::Objects(keys.with_values()) } else { Listing::Keys(keys) };
    let (mut key_count, mut encoded_count) = (0_u64, 0_u64);
    while let Some((entry, object)) = next(&mut keys).await? {
        key_count += 1;
        if args.connection.json {
            let mut line = json!({
            "key": format_key(&entry.key),
            "key_base64": STANDARD.encode(&entry.key),
            "state": entry.state,
            "cursor": entry.cursor,
            });
            if let Some(object) = object {
                line["values"] =
                    object.values.iter().map(|value| STANDARD.encode(&value.value)).collect();
                line["context"] = json!(object.context);
            }
            output::json(&line)?;
        } else {
            let display_key = format_key(&entry.key);
            encoded_count += u64::from(display_key.as_bytes() != entry.key);
            output::line(&object.map_or_else(
                || display_key.clone(),
                |object| format!("{display_key}\t{}", watch::format_values(&object)),
            ))?;
        }
    }
    if key_count == 0 {
        Bucket::find(&remote(&client), args.bucket.as_bytes()).await?;
    }
    if key_count == 0 && is_unfiltered {
        note_empty(&args.bucket);
    }
    if encoded_count > 0 {
        anstream::eprintln!(
            "note: keys shown with a % are percent-encoded ({encoded_count} here): to use them in a \
             command, add --key-format percent"
        );
    }
    Ok(Exit::Success)
}

/// Returns the next key, waiting if rate-limited: each page is a request, so a long listing may hit the
/// limit.
async fn next(keys: &mut Listing) -> Result<Option<(KeyEntry, Option<StoredObject>)>, ClientError> {
    loop {
        let next = match keys {
            Listing::Keys(keys) => keys.next().await.map(|next| next.map(|entry| (entry, None))),
            Listing::Objects(objects) => {
                objects.next().await.map(|next| next.map(|(entry, object)| (entry, Some(object))))
            }
        };
        match next {
            Err(ClientError::Problem(problem))
                if problem.slug == "too-fast"
                    && let Some(wait) =
                        problem.retry_after.filter(|wait| *wait <= MAX_RETRY_AFTER) =>
            {
                tokio::time::sleep(wait).await;
            }
            result => return result,
        }
    }
}
