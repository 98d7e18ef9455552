//! The outcome of one batch operation, encoded as a line of the response.

use bytes::Bytes;
use serde::Serialize;
use stator_core::object::{Content, ObjectKey, Sibling};
use stator_core::protocol::request::{GetResponse, PutResponse, StrongOutcome, StrongResponse};
use stator_core::time::WallTime;
use stator_db::{RequestBudget, context};

use crate::http::json;
use crate::http::kv::documents::{Count, Replicas, Version};
use crate::http::kv::get::not_found;
use crate::http::kv::headers;
use crate::http::kv::strong;
use crate::http::problem::{Document, Intent, Problem};

/// The outcome of an operation.
pub(super) enum Outcome {
    /// The result of a get.
    Read { key: ObjectKey, reply: GetResponse },
    /// A put or a delete that was acknowledged.
    Written(PutResponse),
    /// A conditional put that a strong key has accepted.
    Decided { version: u64, reply: StrongResponse },
    /// Any other outcome.
    Problem(Problem, Intent),
}

/// The outcome of one operation, with the same information as the status, headers and body of a
/// single request.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = BatchOutcome))]
pub(in crate::http) struct Line {
    /// The index of the operation in the request, from 0.
    index: usize,
    /// The status that the operation would have had as a single request.
    status: u16,
    /// Goes with the next write of the object.
    #[serde(skip_serializing_if = "Option::is_none")]
    context: Option<String>,
    /// The replicas that answered, as in `Stator-Replicas`.
    #[serde(skip_serializing_if = "Option::is_none")]
    replicas: Option<Replicas>,
    /// The number of versions, if the object has several.
    #[serde(skip_serializing_if = "Option::is_none")]
    versions: Option<Count>,
    /// The entity tag, as in `ETag`.
    #[serde(skip_serializing_if = "Option::is_none")]
    etag: Option<String>,
    /// The value that a get found, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    object: Option<Version>,
    /// The versions that a get found, if there are several.
    #[serde(skip_serializing_if = "Option::is_none")]
    siblings: Option<Vec<Version>>,
    /// The error, if the operation failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<Document>,
}

impl Outcome {
    pub(super) fn problem(problem: Problem, intent: Intent) -> Self {
        Self::Problem(problem, intent)
    }

    pub(super) fn from_strong(reply: StrongResponse) -> Self {
        let version = match &reply.outcome {
            StrongOutcome::State(state) => state.visible_version(),
            StrongOutcome::Duplicate { version, .. } => *version,
            StrongOutcome::Refused(refusal, state) => {
                return Self::Problem(strong::refusal_problem(*refusal, state), Intent::Write);
            }
        };
        Self::Decided { version, reply }
    }

    /// Encodes the outcome as a line. A get becomes an error line if memory for its values can't be reserved.
    pub(super) async fn into_line(
        self,
        index: usize,
        budget: &RequestBudget,
        now: WallTime,
    ) -> Bytes {
        match self {
            Self::Written(reply) => {
                let line = Line {
                    context: Some(context::encode(&reply.context)),
                    replicas: Some(Replicas::new(reply.replicas, Intent::Write)),
                    versions: reply.versions.and_then(Count::from_versions),
                    ..Line::new(index, 204)
                };
                json::to_vec(&line).into()
            }
            Self::Decided { version, reply } => {
                let line = Line {
                    context: Some(context::encode(&reply.context)),
                    replicas: Some(Replicas::new(reply.replicas, Intent::Write)),
                    etag: Some(format!("\"{version}\"")),
                    ..Line::new(index, 204)
                };
                json::to_vec(&line).into()
            }
            Self::Problem(problem, intent) => {
                json::to_vec(&Line::from_problem(index, &problem, intent)).into()
            }
            // Base64 inflates by 4/3, and two copies exist while the line is serialised.
            Self::Read { key, reply } => match budget.reserve(3 * values_size(&reply)).await {
                Ok(()) => json::to_vec(&Line::from_get(index, &key, &reply, now)).into(),
                Err(error) => json::to_vec(&Line::from_problem(
                    index,
                    &Problem::from_read(error),
                    Intent::Read,
                ))
                .into(),
            },
        }
    }
}

/// The total size of the values in a get response.
fn values_size(reply: &GetResponse) -> usize {
    let content_len = |content: &Content| match content {
        Content::Value(value) => value.bytes.len(),
        Content::Tombstone => 0,
    };
    reply.state.siblings().iter().map(|sibling| content_len(&sibling.content)).sum()
}

impl Line {
    fn new(index: usize, status: u16) -> Self {
        Self {
            index,
            status,
            context: None,
            replicas: None,
            versions: None,
            etag: None,
            object: None,
            siblings: None,
            problem: None,
        }
    }

    fn from_problem(index: usize, problem: &Problem, intent: Intent) -> Self {
        let document = Some(problem.document(intent));
        Self { problem: document, ..Self::new(index, problem.status()) }
    }

    fn from_get(index: usize, key: &ObjectKey, reply: &GetResponse, now: WallTime) -> Self {
        let to_version = |sibling: &Sibling| Version::from_sibling(sibling, now);
        let visible = reply.state.visible(now);
        let versions = visible.versions();
        let line = match visible.single_value() {
            _ if versions.values == 0 => {
                Self::from_problem(index, &not_found(key, reply), Intent::Read)
            }
            Some((sibling, _)) => {
                Self { object: Some(to_version(sibling)), ..Self::new(index, 200) }
            }
            None => {
                let siblings = visible.siblings().iter().copied().map(to_version).collect();
                Self { siblings: Some(siblings), ..Self::new(index, 300) }
            }
        };
        let tag = if key.bucket().is_strong() {
            strong::etag_from_digest(&reply.digest)
        } else {
            headers::etag(&visible.digest(&reply.digest, "json"))
        };
        let tag = tag.to_str().ok().filter(|_| line.problem.is_none());
        Self {
            versions: Count::from_versions(versions).filter(|_| line.problem.is_none()),
            context: reply.context.as_ref().map(context::encode),
            replicas: Some(Replicas::new(reply.replicas, Intent::Read)),
            etag: tag.map(str::to_owned),
            ..line
        }
    }
}
