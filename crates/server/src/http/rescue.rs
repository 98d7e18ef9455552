//! `POST /v1/cluster/rescue`: merges a row of a typed object that only a removed node has.

use axum::extract::Request;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Method, StatusCode};
use stator_client::{RescueRequest, RescueResponse};
use stator_core::object::{ObjectKey, ObjectState};
use stator_core::types::Seen;
use stator_db::{DoubtfulPolicy, RescueOutcome};

use crate::http::front::Shared;
use crate::http::path::Target;
use crate::http::problem::{Answer, Problem, kind};
use crate::http::query::{DbOptions, QueryParams};
use crate::http::{body, json};

/// The memory of a row while it is merged, for each byte of the request: entries grow when they are decoded, and
/// the merge and the write take copies.
const MEMORY_PER_BYTE: usize = 16;

pub(super) async fn answer(front: Shared, request: Request) -> Answer {
    if request.method() != Method::POST {
        return Err(Problem::method_not_allowed(request.method(), "POST"));
    }
    QueryParams::parse(Target::of(&request).query, &[])?;
    let (parts, mut content) = request.into_parts();
    let held = body::batch(&front, &parts.headers, &mut content).await?;
    front.budget().spend(held.bytes.len()).await;
    front.budget().reserve(MEMORY_PER_BYTE * held.bytes.len()).await.map_err(Problem::of_write)?;
    let (key, row, if_doubtful) = parse(&held.bytes).map_err(|cause| {
        let detail = format!("the body is not a row from `stator cluster rescue`: {cause}");
        Problem::new(kind::BODY_MALFORMED, detail)
    })?;
    let rescued = front.db(DbOptions::default()).rescue(&key, &row, if_doubtful).await;
    let response = match rescued.map_err(Problem::of_write)? {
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
    if state.entries().is_empty() || key.bucket().is_strong() {
        return Err("it is a plain object or a strong key".into());
    }
    let if_doubtful =
        if request.with_doubtful { DoubtfulPolicy::Merge } else { DoubtfulPolicy::Skip };
    Ok((key, Seen { round: request.round, generation: None, state }, if_doubtful))
}
