//! Routes that `stator backup` reads from, and routes that `stator restore` uses for non-object data.

use std::collections::{BTreeMap, BTreeSet};

use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use serde::{Deserialize, Serialize};
use stator_core::encoded::EncodedState;
use stator_core::feature::DataFormat;
use stator_core::lifecycle::Databases;
use stator_core::membership::admin::AdminRequest;
use stator_core::merkle::LeafIndex;
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::copy::{CopyAnswer, CopyAsk, CopyRequest, MAX_LEAVES_COPIED};
use stator_core::protocol::query::Query;
use stator_core::token::{Partition, PartitionCount};
use stator_wire::proto;

use crate::access::BackupStep;
use crate::http::api_state::SharedApi;
use crate::http::path::{self, Target};
use crate::http::problem::{HandlerResult, Problem, kind};
use crate::http::query::QueryParams;
use crate::http::{body, json};

/// Query parameters of `GET /v1/backup/{partition}`.
pub(super) const PARAMS: &[&str] = &["round", "leaves", "from"];
/// The newest data format that the client reads.
const DATA_FORMAT: HeaderName = HeaderName::from_static("stator-data-format");
/// Enough for as many users as nodes can gossip in one frame, in base64.
const MAX_SETTINGS_BYTES: usize = stator_wire::frame::MAX_FRAME / 2 * 3;
const ADMIN_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// What a cluster has beside objects and buckets.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = BackupSettings))]
pub(super) struct Document {
    /// The users and the limits of buckets, encoded in base64 for another cluster. Passwords are hashed.
    #[serde(skip_serializing_if = "Option::is_none")]
    users: Option<String>,
    /// Only to restore: strong keys get versions above this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    versions_above: Option<u64>,
    /// Only in a response: how often each bucket was dropped, by its percent-encoded name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    drops: BTreeMap<String, u64>,
    /// Only in a response: those of the Redis databases 0 to 15 that are strong.
    #[serde(skip_serializing_if = "Option::is_none")]
    strong_databases: Option<Vec<u8>>,
}

/// `/v1/backup`.
pub(super) async fn settings(api: SharedApi, request: Request) -> HandlerResult {
    QueryParams::parse(Target::from_request(&request).query, &[])?;
    match *request.method() {
        Method::GET | Method::HEAD => {
            api.backend.audit_backup(BackupStep::ReadUsers);
            let mut users = BytesMut::new();
            proto::encode_access(&api.backend.view().access, &mut users);
            let view = api.backend.view();
            let drops = view.lifecycles.generations.iter();
            let drops = drops
                .map(|(bucket, generation)| (path::encode_bucket(bucket.as_bytes()), generation.0))
                .collect();
            let strong = (0..Databases::COUNT).filter(|&number| view.is_strong_database(number));
            let document = Document {
                users: Some(STANDARD.encode(users)),
                versions_above: None,
                drops,
                strong_databases: Some(strong.collect()),
            };
            Ok(json::response(StatusCode::OK, &document))
        }
        Method::PUT => restore(api, request).await,
        _ => Err(Problem::method_not_allowed(request.method(), "GET, HEAD, PUT")),
    }
}

/// `POST /v1/backup/complete`.
pub(super) async fn complete(api: SharedApi, request: Request) -> HandlerResult {
    if request.method() != Method::POST {
        return Err(Problem::method_not_allowed(request.method(), "POST"));
    }
    QueryParams::parse(Target::from_request(&request).query, &[])?;
    api.backend.record_backup().await.map_err(|error| {
        let detail =
            format!("the time of the backup can't be stored: {error}; check the node's disk");
        Problem::new(kind::INTERNAL, detail)
    })?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

async fn restore(api: SharedApi, request: Request) -> HandlerResult {
    let (parts, mut content) = request.into_parts();
    let document: Document =
        body::read_json_up_to(&api, &parts.headers, &mut content, MAX_SETTINGS_BYTES).await?;
    let malformed = |error: String| Problem::new(kind::BODY_MALFORMED, error);
    let users = document.users.map(|users| {
        let bytes = STANDARD.decode(users).map_err(|error| malformed(error.to_string()))?;
        proto::decode_access(bytes.into()).map_err(|error| malformed(error.to_string()))
    });
    let users = users.transpose()?;
    let max_version = CollectRound::MAX_REQUESTED.0;
    if document.versions_above.is_some_and(|version| version > max_version) {
        return Err(malformed(format!("versions_above can be at most {max_version}")));
    }
    if let Some(version) = document.versions_above
        && !api.backend.query(Query::RaiseRounds(CollectRound(version))).await.is_complete()
    {
        let detail = "the node is not ready, or its disk is slow: try again shortly";
        return Err(Problem::new(kind::OVERLOADED, detail));
    }
    if let Some(users) = users {
        let admin_request = AdminRequest::MergeAccess(Box::new(users));
        let result = api.backend.admin(admin_request, ADMIN_TIMEOUT).await;
        result.map_err(|error| Problem::from_admin(&error))?;
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// `GET /v1/backup/{partition}`.
pub(super) async fn replica(api: SharedApi, request: Request) -> HandlerResult {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return Err(Problem::method_not_allowed(request.method(), "GET, HEAD"));
    }
    let target = Target::from_request(&request);
    let params = QueryParams::parse(target.query, PARAMS)?;
    let partition = std::str::from_utf8(target.path_after("/v1/backup/")).ok();
    let partition: Option<u32> = partition.and_then(|partition| partition.parse().ok());
    let partition = partition.filter(|partition| *partition < PartitionCount::MAX);
    let Some(partition) = partition.map(Partition::new) else {
        let detail = "the path ends with the number of a partition, such as /v1/backup/0";
        return Err(Problem::new(kind::PATH_MALFORMED, detail));
    };
    let selection = match params.get("leaves") {
        None => CopyAsk::Leaves,
        Some(text) => CopyAsk::Objects {
            leaves: parse_leaves(text)?,
            from: params.get("from").map(parse_hex).transpose()?,
        },
    };
    let round = CollectRound(
        params.number("round", 0..=CollectRound::MAX_REQUESTED.0)?.unwrap_or_default(),
    );
    let query = Query::Copy(Box::new(CopyRequest::new(partition, round, selection)));
    let Some(copy_response) = api.backend.query(query).await.into_copied() else {
        let detail = "the node was too busy to answer: try again shortly";
        return Err(Problem::new(kind::OVERLOADED, detail));
    };
    check_format(request.headers(), &copy_response.answer)?;
    let mut bytes = BytesMut::new();
    proto::encode_copy_response(&copy_response, &mut bytes);
    let mut response = Response::new(Body::from(bytes.freeze()));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

/// Refuses objects that the client can't decode. An older command would take them for damaged, and still report success.
fn check_format(headers: &HeaderMap, answer: &CopyAnswer) -> Result<(), Problem> {
    let CopyAnswer::Objects { objects, .. } = answer else { return Ok(()) };
    let format = headers.get(DATA_FORMAT).and_then(|number| number.to_str().ok()?.parse().ok());
    let is_new = |state: &EncodedState| state.decode().is_ok_and(|row| row.needs_third_format());
    if format.map(DataFormat) >= Some(DataFormat::THIRD)
        || !objects.iter().any(|(_, state)| is_new(state))
    {
        return Ok(());
    }
    let detail =
        "this command is too old for the cluster's data: run the `stator` of the nodes' release";
    Err(Problem::new(kind::OLD_CLIENT, detail))
}

/// Parses numbers and ranges, such as `0-63,70`.
fn parse_leaves(text: &str) -> Result<BTreeSet<LeafIndex>, Problem> {
    let mut leaves = BTreeSet::new();
    let leaf = |text: &str| text.parse().ok().and_then(LeafIndex::new);
    for part in text.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let bounds = leaf(first).zip(leaf(last)).filter(|(first, last)| first <= last);
        let Some((first, last)) = bounds else {
            let detail = format!("leaves={text}: write numbers and ranges, such as 0-63,70");
            return Err(Problem::new(kind::QUERY_INVALID, detail));
        };
        leaves.extend((first.get()..=last.get()).filter_map(LeafIndex::new));
    }
    if leaves.len() > MAX_LEAVES_COPIED {
        let detail = format!("{} leaves: ask for at most {MAX_LEAVES_COPIED}", leaves.len());
        return Err(Problem::new(kind::QUERY_INVALID, detail));
    }
    Ok(leaves)
}

fn parse_hex(text: &str) -> Result<Bytes, Problem> {
    let invalid =
        || Problem::new(kind::QUERY_INVALID, "from must consist of pairs of hexadecimal digits");
    if !text.is_ascii() || !text.len().is_multiple_of(2) {
        return Err(invalid());
    }
    let byte =
        |offset: usize| u8::from_str_radix(&text[offset..offset + 2], 16).map_err(|_| invalid());
    (0..text.len()).step_by(2).map(byte).collect()
}
