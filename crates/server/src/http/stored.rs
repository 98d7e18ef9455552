//! Storage usage per bucket, and per key prefix within a bucket.
//!
//! ```text
//! survey   collects each node's per-bucket counts
//! level    scans a bucket's keys for a limited time and groups them by prefix
//! members  measures a large set or map during that scan
//! ```
//!
//! A bucket's totals are visible only to clients that may list all its keys.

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

use self::level::{LevelQuery, LevelUsage, TimedScan};
use crate::http::api_state::{ApiState, SharedApi};
use crate::http::json;
use crate::http::path::{self, PREFIX, Target};
use crate::http::problem::{HandlerResult, Problem, kind};
use crate::http::query::QueryParams;

/// Query parameters of `/v1/stored/{bucket}`.
pub(super) const LEVEL_PARAMS: &[&str] = &[PREFIX, "delimiter", "timeout"];
/// Query parameters of `/v1/node/stored`.
pub(super) const PART_PARAMS: &[&str] = &["without"];

pub(super) const fn document(usage: StorageUsage) -> StoredDocument {
    let StorageUsage { objects, conflicts, deletions, bytes } = usage;
    StoredDocument { objects, conflicts, deletions, bytes }
}

/// `GET /v1/stored`.
pub(super) async fn buckets(api: SharedApi, request: Request) -> HandlerResult {
    Problem::require_read(request.method())?;
    QueryParams::parse(Target::from_request(&request).query, &[])?;
    Ok(json::response(StatusCode::OK, &report(&api).await?))
}

/// Reports the usage of each bucket that the client may list.
pub(super) async fn report(api: &ApiState) -> Result<StoredBucketsDocument, Problem> {
    let snapshot = survey::all(api).await?;
    let view = api.backend.view();
    let counted_buckets = snapshot.part.buckets.keys();
    let buckets: BTreeSet<&BucketName> = view.buckets.keys().chain(counted_buckets).collect();
    let mut report =
        StoredBucketsDocument { not_asked: snapshot.unreachable.clone(), ..Default::default() };
    for bucket in buckets.into_iter().filter(|bucket| api.backend.can_list_all(bucket)) {
        match snapshot.bucket_usage(bucket) {
            None => report.not_counted.push(bucket.to_string()),
            Some((usage, exact)) => {
                let (bucket, usage) = (bucket.to_string(), document(usage));
                report.buckets.push(StoredBucketDocument { bucket, stored: usage, exact });
            }
        }
    }
    Ok(report)
}

/// `GET /v1/stored/{bucket}`.
pub(super) async fn level(api: SharedApi, request: Request) -> HandlerResult {
    Problem::require_read(request.method())?;
    let target = Target::from_request(&request);
    let bucket = target.bucket_after("/v1/stored/")?;
    let params = QueryParams::parse(target.query, LEVEL_PARAMS)?;
    let query = LevelQuery {
        prefix: path::query_bytes(target.query, PREFIX)?.unwrap_or_default(),
        delimiter: params.get("delimiter").unwrap_or("/").to_owned().into(),
    };
    let time_limit = params.timeout(api.config.request_timeout)?;
    let mut scan = TimedScan::new(&api, bucket.clone(), None, time_limit)?;
    let mut level = LevelUsage::new(query);
    while let Some(page) = scan.next(&api).await? {
        page.entries.iter().for_each(|entry| level.add(entry));
    }
    Ok(json::response(StatusCode::OK, &level_document(&bucket, &level, &scan)))
}

fn level_document(
    bucket: &BucketName,
    level: &LevelUsage,
    scan: &TimedScan,
) -> StoredLevelDocument {
    let estimate = |usage: StorageUsage| document(level.estimate(usage, scan));
    let prefixes = level.prefixes.iter().map(|(prefix, usage)| StoredPrefixDocument {
        prefix: path::encode_prefix(prefix),
        stored: estimate(*usage),
    });
    StoredLevelDocument {
        bucket: bucket.to_string(),
        prefix: path::encode_prefix(&level.query.prefix),
        stored: estimate(level.total),
        prefixes: prefixes.collect(),
        other_prefixes: estimate(level.others),
        keys: estimate(level.keys),
        exact: level.is_exact(scan),
        read_percent: (scan.scanned_fraction() * 1000.0).round() / 10.0,
        read_keys: level.read_keys(),
    }
}

/// `GET /v1/node/stored`.
pub(super) async fn part(api: SharedApi, request: Request) -> HandlerResult {
    Problem::require_read(request.method())?;
    let params = QueryParams::parse(Target::from_request(&request).query, PART_PARAMS)?;
    let ids = params.get("without").unwrap_or_default().split(',').filter(|id| !id.is_empty());
    let without: Result<BTreeSet<NodeId>, _> = ids.map(str::parse).collect();
    let excluded = without.map_err(|_| {
        let detail =
            "without= takes the ids of nodes, separated by commas: GET /v1/members has them";
        Problem::new(kind::QUERY_INVALID, detail)
    })?;
    let part = api.backend.query(Query::Stored { excluded }).await.into_stored();
    let bucket = |(bucket, part): (&BucketName, &BucketPart)| BucketPartDocument {
        bucket: bucket.to_string(),
        stored: document(part.usage),
        partitions: part.partitions,
    };
    let document = StoredPartDocument {
        name: api.backend.name().to_owned(),
        id: api.backend.me().to_string(),
        buckets: part.buckets.iter().map(bucket).collect(),
        others_empty: part.complete_partitions,
    };
    Ok(json::response(StatusCode::OK, &StoredPartReport::from(document)))
}
