//! `POST /v1/cluster/rescue`: merges a row that exists only on a removed node.

use axum::extract::Request;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Method, StatusCode};
use stator_client::{RescueRequest, RescueResponse};
use stator_core::object::{ObjectKey, ObjectState};
use stator_core::types::{Head, Seen};
use stator_db::{DoubtfulPolicy, RescueOutcome};

use crate::http::api_state::SharedApi;
use crate::http::path::Target;
use crate::http::problem::{HandlerResult, Problem, kind};
use crate::http::query::{DbOptions, QueryParams};
use crate::http::{body, json};

/// Memory reserved per request byte: entries expand when decoded, and both the merge and the write make
/// copies.
const MEMORY_PER_BYTE: usize = 16;

pub(super) async fn handle(api: SharedApi, request: Request) -> HandlerResult {
    if request.method() != Method::POST {
        return Err(Problem::method_not_allowed(request.method(), "POST"));
    }
    QueryParams::parse(Target::from_request(&request).query, &[])?;
    let (parts, mut content) = request.into_parts();
    let buffered = body::read_batch(&api, &parts.headers, &mut content).await?;
    api.budget().spend(buffered.bytes.len()).await;
    api.budget()
        .reserve(MEMORY_PER_BYTE * buffered.bytes.len())
        .await
        .map_err(Problem::from_write)?;
    let (key, row, if_doubtful) = parse(&buffered.bytes).map_err(|cause| {
        let detail = format!("the body is not a row from `stator cluster rescue`: {cause}");
        Problem::new(kind::BODY_MALFORMED, detail)
    })?;
    if !key.is_member()
        && Head::from_state(&row.state).value.is_none()
        && !api.backend.view().all_upgraded
    {
        return Err(Problem::new(
            kind::BODY_MALFORMED,
            "older members can't merge a plain object: put it instead",
        ));
    }
    let result = api.db(DbOptions::default()).rescue(&key, &row, if_doubtful).await;
    let response = match result.map_err(Problem::from_write)? {
        RescueOutcome::Known => RescueResponse::Known,
        RescueOutcome::Doubtful => RescueResponse::Doubtful,
        RescueOutcome::MayBeCounted => RescueResponse::MayBeCounted,
        RescueOutcome::Merged => RescueResponse::Merged,
    };
    Ok(json::response(StatusCode::OK, &response))
}

fn parse(body: &[u8]) -> Result<(ObjectKey, Seen, DoubtfulPolicy), Box<dyn std::error::Error>> {
    let request: RescueRequest = serde_json::from_slice(body)?;
    let decode = |text: &str| STANDARD.decode(text).map(Bytes::from);
    let key = ObjectKey::from_encoded_parts(decode(&request.name[0])?, decode(&request.name[1])?)?;
    let state = ObjectState::decode(&decode(&request.state)?)?;
    if key.bucket().is_strong() {
        return Err("it is a strong key".into());
    }
    let if_doubtful =
        if request.with_doubtful { DoubtfulPolicy::Merge } else { DoubtfulPolicy::Skip };
    Ok((key, Seen { round: request.round, generation: None, state }, if_doubtful))
}
