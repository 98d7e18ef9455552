//! This node's own copy of an object, without asking other nodes. A client that asks all owners can
//! compare their replicas: which versions there are, and which writes each replica has seen (the
//! paper, 4.4).
//!
//! This changes nothing and repairs nothing. It is not the way to read objects, since a single
//! replica may be outdated.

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

use crate::http::front::{Front, Shared};
use crate::http::path::{Named, Target};
use crate::http::problem::{Answer, Problem, kind};
use crate::http::query::{NAME_PARAMS, QueryParams};
use crate::http::{json, node, when};

/// How many bytes of each value are returned. For the whole value, read the object.
pub(super) const SHOWN_BYTES: usize = 1024;
/// How many versions are returned.
const SHOWN_SIBLINGS: usize = 20;

/// `GET /v1/replica/{bucket}/{key}`.
pub(super) async fn answer(front: Shared, request: Request) -> Answer {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return Err(Problem::method_not_allowed(request.method(), "GET, HEAD"));
    }
    let target = Target::of(&request);
    QueryParams::parse(target.query, NAME_PARAMS)?;
    let named = target.named("/v1/replica/", front.config.max_key_bytes)?;
    let Named::Object(key) = named else {
        let detail = "the URL names no key: use /v1/replica/BUCKET/KEY";
        return Err(Problem::new(kind::KEY_EMPTY, detail));
    };
    front.may(&[Permission::Read], &key)?;
    Ok(json::response(StatusCode::OK, &told(&front, key).await?))
}

/// This node's own copy of an object.
pub(super) async fn told(front: &Front, key: ObjectKey) -> Result<ReplicaDocument, Problem> {
    if front.backend.view().ring.is_none() {
        let detail = "the node doesn't know the ring yet: commit its join, or ask another node";
        return Err(Problem::new(kind::NOT_MEMBER, detail));
    }
    let Some(copy) = front.backend.query(Query::OwnCopy(key)).await.into_own_copy() else {
        let detail = "the node was too busy to look up its copy: try again shortly";
        return Err(Problem::new(kind::OVERLOADED, detail));
    };
    Ok(document(front, copy))
}

fn document(front: &Front, copy: OwnCopy) -> ReplicaDocument {
    let view = front.backend.view();
    let state = copy.state.and_then(|found| found.as_ref().map(state_of).transpose());
    let hint = |(owner, encoded): (NodeId, EncodedState)| {
        let (owner, id) = (node::name_of(&view, owner), owner.to_string());
        state_of(&encoded).map(|state| HintDocument { owner, id, state })
    };
    let hints = copy.hints.and_then(|held| held.into_iter().map(hint).collect::<Result<_, _>>());
    let unreadable = state.as_ref().err().or(hints.as_ref().err()).cloned();
    ReplicaDocument {
        name: front.backend.name().to_owned(),
        id: front.backend.me().to_string(),
        partition: copy.partition.get(),
        is_replica: copy.is_replica,
        counts: copy.is_readable,
        round: copy.round.0,
        state: state.unwrap_or_default(),
        unreadable,
        hints: hints.unwrap_or_default(),
    }
}

fn state_of(encoded: &EncodedState) -> Result<StateDocument, String> {
    let state = stator_db::outline(encoded.decode().map_err(|error| error.to_string())?, false);
    let entry = |&(actor, counter): &_| entry_of(Dot { actor, counter });
    Ok(StateDocument {
        digest: encoded.digest().to_string(),
        bytes: encoded.as_bytes().len() as u64,
        conflicts: match state.rule() {
            ConflictRule::Siblings => "siblings".to_owned(),
            ConflictRule::LastWriteWins => "lww".to_owned(),
        },
        vector: state.vector().entries().iter().map(entry).collect(),
        siblings: state.siblings().iter().take(SHOWN_SIBLINGS).map(version_of).collect(),
        siblings_count: state.siblings().len() as u64,
    })
}

fn entry_of(dot: Dot) -> EntryDocument {
    EntryDocument { actor: dot.actor.to_string(), counter: dot.counter }
}

fn version_of(sibling: &Sibling) -> VersionDocument {
    let told = VersionDocument {
        dot: entry_of(sibling.dot),
        written_at: when::rfc3339(sibling.stamp.wall()),
        deleted: true,
        ..VersionDocument::default()
    };
    let Content::Value(value) = &sibling.content else { return told };
    let kind = &value.metadata.content_type;
    let shown = &value.bytes[..value.bytes.len().min(SHOWN_BYTES)];
    VersionDocument {
        deleted: false,
        expires_at: value.metadata.expires_at.map(when::rfc3339),
        content_type: (!kind.is_empty()).then(|| String::from_utf8_lossy(kind).into_owned()),
        bytes: value.bytes.len() as u64,
        value: Some(STANDARD.encode(shown)),
        ..told
    }
}
