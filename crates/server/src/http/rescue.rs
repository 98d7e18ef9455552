//! The routes of `stator cluster rescue`, which merges the rows that exist only on a removed node.

use axum::extract::Request;
use axum::response::IntoResponse;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Method, StatusCode};
use stator_client::{RescueRequest, RescueResponse, RescueSource};
use stator_core::access::Permission;
use stator_core::object::{ObjectKey, ObjectState};
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::query::Query;
use stator_core::time::{Deadline, WallTime};
use stator_db::{DoubtfulPolicy, MAX_REQUEST_BYTES, RescueOutcome, RescuedRow, RowSource};

use crate::http::api_state::SharedApi;
use crate::http::path::Target;
use crate::http::problem::{HandlerResult, Problem, kind};
use crate::http::query::{DbOptions, QueryParams};
use crate::http::{body, json};

/// Memory reserved per request byte: entries expand when decoded, and both the merge and the write make
/// copies.
const MEMORY_PER_BYTE: usize = 16;
/// A large row consists of values, which don't expand. The other half is for the cluster's row.
const MAX_RESERVED_BYTES: usize = MAX_REQUEST_BYTES / 2;
/// The largest row in base64, with room for its name.
const MAX_BODY_BYTES: usize = RescueRequest::MAX_ROW_BYTES / 3 * 4 + (1 << 20);

struct ParsedRequest {
    key: ObjectKey,
    row: RescuedRow,
    policy: DoubtfulPolicy,
    /// Earlier releases send no source, and can't parse the newer responses.
    has_source: bool,
    check_delete: bool,
}

/// `POST /v1/cluster/rescue`.
pub(super) async fn handle(api: SharedApi, request: Request) -> HandlerResult {
    if request.method() != Method::POST {
        return Err(Problem::method_not_allowed(request.method(), "POST"));
    }
    QueryParams::parse(Target::from_request(&request).query, &[])?;
    let (parts, mut content) = request.into_parts();
    let body::BufferedBody { bytes, reservation: _reservation } =
        body::read_up_to(&api, &parts.headers, &mut content, MAX_BODY_BYTES).await?;
    let memory = (MEMORY_PER_BYTE * bytes.len()).min(MAX_RESERVED_BYTES);
    api.budget().reserve(memory).await.map_err(Problem::from_write)?;
    let ParsedRequest { key, row, policy, has_source, check_delete } =
        parse(bytes).map_err(|cause| {
            let detail = format!("the body is not a row from `stator cluster rescue`: {cause}");
            Problem::new(kind::BODY_MALFORMED, detail)
        })?;
    // The command sends an empty row to find a node that accepts its requests.
    if row.state.is_unwritten() {
        return Ok(json::response(StatusCode::OK, &RescueResponse::Known));
    }
    // A merge alone would need only `read`. A dropped row needs nothing, since it isn't merged.
    if !api.backend.view().lifecycles.is_dropped(&key) {
        api.authorize(&[Permission::Read, Permission::Write], &key)?;
    }
    let db = api.db(DbOptions { timeout: Some(Deadline::MAX_TIMEOUT), ..DbOptions::default() });
    let result = if check_delete {
        db.check_delete(&key, &row.state).await
    } else {
        db.rescue(&key, &row, policy).await
    };
    let response = match result.map_err(Problem::from_write)? {
        RescueOutcome::Superseded if has_source => RescueResponse::Superseded,
        RescueOutcome::DeleteIgnored if has_source => RescueResponse::DeleteIgnored,
        RescueOutcome::Known | RescueOutcome::Superseded | RescueOutcome::DeleteIgnored => {
            RescueResponse::Known
        }
        RescueOutcome::Doubtful => RescueResponse::Doubtful,
        RescueOutcome::MayBeCounted => RescueResponse::MayBeCounted,
        RescueOutcome::Merged => RescueResponse::Merged,
        RescueOutcome::Conflict(conflict) => {
            return Err(Problem::new(kind::RESCUE_CONFLICT, conflict.to_string()));
        }
    };
    Ok(json::response(StatusCode::OK, &response))
}

/// `POST /v1/node/pause-collection`.
pub(super) async fn pause_collection(api: SharedApi, request: Request) -> HandlerResult {
    if request.method() != Method::POST {
        return Err(Problem::method_not_allowed(request.method(), "POST"));
    }
    QueryParams::parse(Target::from_request(&request).query, &[])?;
    if !api.backend.query(Query::PauseCollection).await.is_complete() {
        return Err(Problem::new(
            kind::OVERLOADED,
            "the node is not ready, or is busy: try again shortly",
        ));
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}

fn parse(body: Bytes) -> Result<ParsedRequest, Box<dyn std::error::Error>> {
    let request: RescueRequest = serde_json::from_slice(&body)?;
    drop(body);
    let decode = |text: &str| STANDARD.decode(text).map(Bytes::from);
    let key = ObjectKey::from_encoded_parts(decode(&request.name[0])?, decode(&request.name[1])?)?;
    let state = ObjectState::decode(&decode(&request.state)?)?;
    if key.bucket().is_strong() && (key.is_member() || !state.entries().is_empty()) {
        return Err("a strong key has no typed rows".into());
    }
    let row = RescuedRow {
        state,
        round: CollectRound(request.round),
        removals: request.removals,
        source: match request.source {
            None | Some(RescueSource::Member) => RowSource::Member,
            Some(RescueSource::Diverged) => RowSource::Diverged,
            Some(RescueSource::Foreign) => RowSource::Foreign,
            Some(_) => return Err("its source is unknown".into()),
        },
        fence: request.fence,
        cluster_round: request.cluster_round.map(CollectRound),
        head_expires_at: request.head_expires_at.map(WallTime::from_millis),
        is_empty: request.is_empty,
        is_replaced: request.is_replaced,
        has_ignored_removal: request.has_ignored_removal,
    };
    let policy = if request.with_doubtful { DoubtfulPolicy::Merge } else { DoubtfulPolicy::Skip };
    Ok(ParsedRequest {
        key,
        row,
        policy,
        has_source: request.source.is_some(),
        check_delete: request.check_delete,
    })
}
