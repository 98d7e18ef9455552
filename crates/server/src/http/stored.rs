//! How much is stored: in each bucket, and below each prefix of a bucket's keys.
//!
//! ```text
//! survey   asks all nodes for what they have counted of each bucket
//! level    reads a bucket's keys for a limited time, and sorts them by their prefixes
//! members  measures a large set or map for it
//! ```
//!
//! Only clients that may list all keys of a bucket learn how many it has.

pub(super) mod level;
mod members;
pub(super) mod survey;

use std::collections::BTreeSet;

use axum::extract::Request;
use http::StatusCode;
use stator_client::{
    BucketPartDocument, StoredBucketDocument, StoredBucketsDocument, StoredDocument,
    StoredLevelDocument, StoredPartDocument, StoredPartReport, StoredPrefixDocument,
};
use stator_core::identity::NodeId;
use stator_core::object::BucketName;
use stator_core::protocol::query::Query;
use stator_core::protocol::stored::{BucketPart, StorageUsage};

use self::level::{Asked, Level, Reading};
use crate::http::front::{Front, Shared};
use crate::http::json;
use crate::http::path::{self, PREFIX, Target};
use crate::http::problem::{Answer, Problem, kind};
use crate::http::query::QueryParams;

/// Query parameters of a request for a level.
pub(super) const LEVEL_PARAMS: &[&str] = &[PREFIX, "delimiter", "timeout"];
/// Query parameters of a request for a node's part.
pub(super) const PART_PARAMS: &[&str] = &["without"];

pub(super) const fn document(stored: StorageUsage) -> StoredDocument {
    let StorageUsage { objects, conflicts, deletions, bytes } = stored;
    StoredDocument { objects, conflicts, deletions, bytes }
}

/// `GET /v1/stored`.
pub(super) async fn buckets(front: Shared, request: Request) -> Answer {
    Problem::unless_read(request.method())?;
    QueryParams::parse(Target::of(&request).query, &[])?;
    Ok(json::response(StatusCode::OK, &told(&front).await?))
}

/// What is stored in each bucket that the client may list.
pub(super) async fn told(front: &Front) -> Result<StoredBucketsDocument, Problem> {
    let all = survey::all(front).await?;
    let view = front.backend.view();
    let counted = all.part.buckets.keys();
    let known: BTreeSet<&BucketName> = view.buckets.keys().chain(counted).collect();
    let mut told = StoredBucketsDocument { not_asked: all.not_asked.clone(), ..Default::default() };
    for bucket in known.into_iter().filter(|bucket| front.client.lists_all(bucket)) {
        match all.stored(bucket) {
            None => told.not_counted.push(bucket.to_string()),
            Some((stored, exact)) => {
                let (bucket, stored) = (bucket.to_string(), document(stored));
                told.buckets.push(StoredBucketDocument { bucket, stored, exact });
            }
        }
    }
    Ok(told)
}

/// `GET /v1/stored/{bucket}`.
pub(super) async fn level(front: Shared, request: Request) -> Answer {
    Problem::unless_read(request.method())?;
    let target = Target::of(&request);
    let bucket = target.bucket_behind("/v1/stored/")?;
    let params = QueryParams::parse(target.query, LEVEL_PARAMS)?;
    let asked = Asked {
        prefix: path::bytes_in(target.query, PREFIX)?.unwrap_or_default(),
        delimiter: params.get("delimiter").unwrap_or("/").to_owned().into(),
    };
    let patience = params.timeout(front.config.request_timeout)?;
    let mut reading = Reading::begin(&front, bucket.clone(), None, patience)?;
    let mut level = Level::of(asked);
    while let Some(page) = reading.next(&front).await? {
        page.entries.iter().for_each(|entry| level.add(entry));
    }
    Ok(json::response(StatusCode::OK, &level_document(&bucket, &level, &reading)))
}

fn level_document(bucket: &BucketName, level: &Level, reading: &Reading) -> StoredLevelDocument {
    let whole = |stored: StorageUsage| document(level.estimate(stored, reading));
    let prefixes = level.prefixes.iter().map(|(prefix, stored)| StoredPrefixDocument {
        prefix: path::shown_prefix(prefix),
        stored: whole(*stored),
    });
    StoredLevelDocument {
        bucket: bucket.to_string(),
        prefix: path::shown_prefix(&level.asked.prefix),
        stored: whole(level.all),
        prefixes: prefixes.collect(),
        other_prefixes: whole(level.others),
        keys: whole(level.keys),
        exact: level.is_exact(reading),
        read_percent: (reading.share() * 1000.0).round() / 10.0,
        read_keys: level.read_keys(),
    }
}

/// `GET /v1/node/stored`.
pub(super) async fn part(front: Shared, request: Request) -> Answer {
    Problem::unless_read(request.method())?;
    let params = QueryParams::parse(Target::of(&request).query, PART_PARAMS)?;
    let ids = params.get("without").unwrap_or_default().split(',').filter(|id| !id.is_empty());
    let without: Result<BTreeSet<NodeId>, _> = ids.map(str::parse).collect();
    let without = without.map_err(|_| {
        let detail =
            "without= takes the ids of nodes, separated by commas: GET /v1/members has them";
        Problem::new(kind::QUERY_INVALID, detail)
    })?;
    let part = front.backend.query(Query::Stored { excluded: without }).await.into_stored();
    let bucket = |(bucket, part): (&BucketName, &BucketPart)| BucketPartDocument {
        bucket: bucket.to_string(),
        stored: document(part.usage),
        partitions: part.partitions,
    };
    let document = StoredPartDocument {
        name: front.backend.name().to_owned(),
        id: front.backend.me().to_string(),
        buckets: part.buckets.iter().map(bucket).collect(),
        others_empty: part.complete_partitions,
    };
    Ok(json::response(StatusCode::OK, &StoredPartReport::from(document)))
}
