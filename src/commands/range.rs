//! `stator range`: prints the members of a sorted set in score order.

use std::ops::Bound;

use serde_json::json;
use stator_client::ClientError;
use stator_client::types::{ScoreQuery, json::text};

use crate::cli::RangeArgs;
use crate::failure::{CommandResult, Exit, Failure};
use crate::key_format::format_key;
use crate::output;

const PAGE_SIZE: u64 = 1000;

pub(super) async fn run(args: RangeArgs) -> CommandResult {
    let (bucket, key) = args.object.name()?;
    let set = args.connection.ring_client().await?.typed(bucket, key);
    let (min, max) = (args.min.unwrap_or(Bound::Unbounded), args.max.unwrap_or(Bound::Unbounded));
    let mut query = ScoreQuery::between((min, max));
    (query.is_descending, query.offset) = (args.desc, args.offset);
    let mut remaining = args.limit.unwrap_or(u64::MAX);
    while remaining > 0 {
        query.limit = remaining.min(PAGE_SIZE) as u32;
        let page = stator_remote::retry(|| set.by_score(&query)).await.map_err(failure)?;
        if page.members.is_empty() && query.after.is_none() {
            anstream::eprintln!("note: the key doesn't exist, or has no member in this range");
        }
        for (member, score) in &page.members {
            if args.connection.json {
                let score = if score.is_finite() { json!(score) } else { json!(score.to_string()) };
                output::json(&json!({ "member": text(member), "score": score }))?;
            } else {
                output::line(&format!("{score}\t{}", format_key(member)))?;
            }
        }
        remaining = if page.next.is_some() {
            remaining.saturating_sub(page.members.len() as u64)
        } else {
            0
        };
        query.after = page.next;
    }
    Ok(Exit::Success)
}

fn failure(error: ClientError) -> Failure {
    match &error {
        ClientError::Problem(problem) if problem.slug == "wrong-type" => {
            Failure::new("the key is not a sorted set").with_advice("read it with `stator get`")
        }
        _ => error.into(),
    }
}
