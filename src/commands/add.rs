//! `stator add`.

use serde_json::json;
use stator_client::Outcome;
use stator_client::types::Counter;
use stator_core::object::BucketName;

use crate::cli::AddArgs;
use crate::failure::{CommandResult, Exit, Failure};
use crate::output;

pub(super) async fn run(args: AddArgs) -> CommandResult {
    let (bucket, key) = args.object.name()?;
    let is_strong = BucketName::is_strong_name(&bucket);
    let result = if is_strong {
        args.connection.strong_bucket(bucket, args.timeout).await?.add(key, args.number).await
    } else {
        let mut object = args.connection.ring_client().await?.typed(bucket, key);
        if let Some(timeout) = args.timeout {
            object = object.with_timeout(timeout);
        }
        Counter(object).add(args.number).await
    };
    let sum = result.map_err(|error| {
        let is_indeterminate = error.outcome() == Outcome::Indeterminate;
        let failure = Failure::from(error);
        if !is_indeterminate {
            return failure;
        }
        if !is_strong {
            return failure.with_advice("read the number to see whether this was added");
        }
        // Don't suggest a retry: running `stator add` again could add the amount twice.
        failure.with_advice(
            "read the number to see whether this was added. With a longer --timeout, the same addition is repeated \
             until a node answers, and counts once",
        )
    })?;
    if args.connection.json {
        output::json(&json!({ "sum": sum }))?;
    } else {
        output::line(&sum.to_string())?;
    }
    Ok(Exit::Success)
}
