//! Replaces what a read has found. The replica that takes the write refuses it if the object has changed since.
//!
//! That check can't stand in for the read: a replica that has just restarted may lack writes that a quorum would show.

use stator_client::{ClientError, Context, ObjectName, StoredValue};

use super::{Marking, Writer};
use crate::cluster::{Horizon, Reply};

/// The outcome of an exclusive write.
pub(crate) enum Exclusive {
    /// With a context that covers the new value.
    Done(Option<Context>),
    /// It has met a write that its writer had not read.
    Overtaken,
}

impl Exclusive {
    pub(crate) fn of(result: Reply<Option<Context>>) -> Reply<Self> {
        match result {
            Err(ClientError::Problem(problem)) if problem.status == 412 => Ok(Self::Overtaken),
            result => result.map(Self::Done),
        }
    }
}

/// Replaces the versions that `context` covers, unless the object has been written since.
pub(crate) async fn replace_exclusively(
    writer: &Writer,
    name: ObjectName<'_>,
    values: &[StoredValue],
    context: Option<&Context>,
    since: Horizon,
) -> Reply<Exclusive> {
    let writer = writer.yielding(since.exclusive());
    Exclusive::of(writer.replace(name, values, context, Marking::Unmarked).await)
}
