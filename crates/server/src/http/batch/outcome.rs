//! The outcome of one operation, as a line of the answer.

use bytes::Bytes;
use serde::Serialize;
use stator_core::object::{Content, ObjectKey, Sibling};
use stator_core::protocol::request::{GetResponse, PutResponse};
use stator_core::time::WallTime;
use stator_db::{RequestBudget, context};

use crate::http::json;
use crate::http::kv::get::nothing;
use crate::http::kv::headers;
use crate::http::kv::strong;
use crate::http::kv::told::{Count, Replicas, Version};
use crate::http::problem::{Document, Intent, Problem};

/// The outcome of an operation.
pub(super) enum Outcome {
    /// The result of a get.
    Got { key: ObjectKey, reply: GetResponse },
    /// A put or a delete that was acknowledged.
    Written(PutResponse),
    /// Any other outcome.
    Problem(Problem, Intent),
}

/// The outcome of one operation, with the same information as the status, headers and body of a
/// single request.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = BatchOutcome))]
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

    /// The outcome as a line. That of a get is refused if there is no memory for it.
    pub(super) async fn line(self, index: usize, budget: &RequestBudget, at: WallTime) -> Bytes {
        match self {
            Self::Written(reply) => {
                let line = Line {
                    context: Some(context::encode(&reply.context)),
                    replicas: Some(Replicas::of(reply.replicas, Intent::Write)),
                    versions: reply.versions.and_then(Count::of),
                    ..Line::new(index, 204)
                };
                json::text(&line).into()
            }
            Self::Problem(problem, intent) => {
                json::text(&Line::failed(index, &problem, intent)).into()
            }
            // Base64 needs four bytes for three, and is in memory twice while it is written.
            Self::Got { key, reply } => match budget.reserve(3 * size(&reply)).await {
                Ok(()) => json::text(&Line::got(index, &key, &reply, at)).into(),
                Err(error) => {
                    json::text(&Line::failed(index, &Problem::of_read(error), Intent::Read)).into()
                }
            },
        }
    }
}

/// The size of the values that a get found.
fn size(reply: &GetResponse) -> usize {
    let of = |content: &Content| match content {
        Content::Value(value) => value.bytes.len(),
        Content::Tombstone => 0,
    };
    reply.state.siblings().iter().map(|sibling| of(&sibling.content)).sum()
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

    fn failed(index: usize, problem: &Problem, intent: Intent) -> Self {
        let document = Some(problem.document(intent));
        Self { problem: document, ..Self::new(index, problem.status()) }
    }

    fn got(index: usize, key: &ObjectKey, reply: &GetResponse, at: WallTime) -> Self {
        let tell = |sibling: &Sibling| Version::of(sibling, at);
        let shown = reply.state.visible(at);
        let versions = shown.versions();
        let line = match shown.single_value() {
            _ if versions.values == 0 => Self::failed(index, &nothing(key, reply), Intent::Read),
            Some((sibling, _)) => Self { object: Some(tell(sibling)), ..Self::new(index, 200) },
            None => {
                let all = shown.siblings().iter().copied().map(tell).collect();
                Self { siblings: Some(all), ..Self::new(index, 300) }
            }
        };
        let tag = if key.bucket().is_strong() {
            strong::tag_of(&reply.digest)
        } else {
            headers::etag(&shown.digest(&reply.digest, "json"))
        };
        let tag = tag.to_str().ok().filter(|_| line.problem.is_none());
        Self {
            versions: Count::of(versions).filter(|_| line.problem.is_none()),
            context: reply.context.as_ref().map(context::encode),
            replicas: Some(Replicas::of(reply.replicas, Intent::Read)),
            etag: tag.map(str::to_owned),
            ..line
        }
    }
}
