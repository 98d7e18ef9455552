//! Returns this node's local copy of an object. By querying all owners, a client can compare their replicas:
//! the versions they hold and the writes they have seen (the paper, 4.4).
//!
//! This triggers no repair. Don't use it for ordinary reads, since a single replica may be stale.

use axum::extract::Request;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{Method, StatusCode};
use stator_client::{EntryDocument, HintDocument, ReplicaDocument, StateDocument, VersionDocument};
use stator_core::access::Permission;
use stator_core::encoded::EncodedState;
use stator_core::identity::NodeId;
use stator_core::object::{ConflictRule, Content, ObjectKey, Sibling};
use stator_core::protocol::query::Query;
use stator_core::protocol::status::OwnCopy;
use stator_core::version::Dot;

use crate::http::api_state::{ApiState, SharedApi};
use crate::http::path::{Resource, Target};
use crate::http::problem::{HandlerResult, Problem, kind};
use crate::http::query::{NAME_PARAMS, QueryParams};
use crate::http::{json, timestamp};

/// The maximum number of bytes returned per value. Use an ordinary read to get the full value.
pub(super) const MAX_VALUE_BYTES: usize = 1024;
/// The maximum number of versions returned.
const MAX_SIBLINGS: usize = 20;

/// `GET /v1/replica/{bucket}/{key}`.
pub(super) async fn handle(api: SharedApi, request: Request) -> HandlerResult {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return Err(Problem::method_not_allowed(request.method(), "GET, HEAD"));
    }
    let target = Target::from_request(&request);
    QueryParams::parse(target.query, NAME_PARAMS)?;
    let resource = target.resource("/v1/replica/", api.config.max_key_bytes)?;
    let Resource::Object(key) = resource else {
        let detail = "the URL names no key: use /v1/replica/BUCKET/KEY";
        return Err(Problem::new(kind::KEY_EMPTY, detail));
    };
    api.authorize(&[Permission::Read], &key)?;
    Ok(json::response(StatusCode::OK, &report(&api, key).await?))
}

/// Builds the report of this node's local copy of an object.
pub(super) async fn report(api: &ApiState, key: ObjectKey) -> Result<ReplicaDocument, Problem> {
    if api.backend.view().ring.is_none() {
        let detail = "the node doesn't know the ring yet: commit its join, or ask another node";
        return Err(Problem::new(kind::NOT_MEMBER, detail));
    }
    let Some(copy) = api.backend.query(Query::OwnCopy(key)).await.into_own_copy() else {
        let detail = "the node was too busy to look up its copy: try again shortly";
        return Err(Problem::new(kind::OVERLOADED, detail));
    };
    Ok(document(api, copy))
}

fn document(api: &ApiState, copy: OwnCopy) -> ReplicaDocument {
    let view = api.backend.view();
    let state = copy.state.and_then(|encoded| encoded.as_ref().map(state_document).transpose());
    let hint = |(owner, encoded): (NodeId, EncodedState)| {
        let (owner, id) = (stator_status::node::name_of(&view, owner), owner.to_string());
        state_document(&encoded).map(|state| HintDocument { owner, id, state })
    };
    let hints = copy.hints.and_then(|hints| hints.into_iter().map(hint).collect::<Result<_, _>>());
    let unreadable = state.as_ref().err().or(hints.as_ref().err()).cloned();
    ReplicaDocument {
        name: api.backend.name().to_owned(),
        id: api.backend.me().to_string(),
        partition: copy.partition.get(),
        is_replica: copy.is_replica,
        counts: copy.is_readable,
        round: copy.round.0,
        state: state.unwrap_or_default(),
        unreadable,
        hints: hints.unwrap_or_default(),
    }
}

fn state_document(encoded: &EncodedState) -> Result<StateDocument, String> {
    let state = stator_db::outline(encoded.decode().map_err(|error| error.to_string())?, false);
    let entry = |&(actor, counter): &_| entry_document(Dot { actor, counter });
    Ok(StateDocument {
        digest: encoded.digest().to_string(),
        bytes: encoded.as_bytes().len() as u64,
        conflicts: match state.rule() {
            ConflictRule::Siblings => "siblings".to_owned(),
            ConflictRule::LastWriteWins => "lww".to_owned(),
        },
        vector: state.vector().entries().iter().map(entry).collect(),
        siblings: state.siblings().iter().take(MAX_SIBLINGS).map(version_document).collect(),
        siblings_count: state.siblings().len() as u64,
    })
}

fn entry_document(dot: Dot) -> EntryDocument {
    EntryDocument { actor: dot.actor.to_string(), counter: dot.counter }
}

fn version_document(sibling: &Sibling) -> VersionDocument {
    let base = VersionDocument {
        dot: entry_document(sibling.dot),
        written_at: timestamp::rfc3339(sibling.stamp.wall()),
        deleted: true,
        ..VersionDocument::default()
    };
    let Content::Value(value) = &sibling.content else { return base };
    let content_type = &value.metadata.content_type;
    let preview = &value.bytes[..value.bytes.len().min(MAX_VALUE_BYTES)];
    VersionDocument {
        deleted: false,
        expires_at: value.metadata.expires_at.map(timestamp::rfc3339),
        content_type: (!content_type.is_empty())
            .then(|| String::from_utf8_lossy(content_type).into_owned()),
        bytes: value.bytes.len() as u64,
        value: Some(STANDARD.encode(preview)),
        ..base
    }
}
