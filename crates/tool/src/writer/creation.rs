//! Writes an object where a read has found none. A client may create it at the same time.

use std::collections::BTreeMap;

use bytes::Bytes;
use stator_client::types::{Document, Update};
use stator_client::{ClientError, Context, Expiry, ObjectName, StoredValue};
use stator_core::object::Container;
use stator_core::types::MAX_SMALL_MEMBERS;

use super::collection::{into_members, split_into_parts};
use super::{Marking, Writer, members_of, provisional_expiry};
use crate::cluster::Reply;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Creation {
    Done,
    /// A client has stored a value of another type first.
    Overtaken,
    /// A client has deleted the collection between two parts, and the later ones have created it again.
    Torn,
}

/// Writes a marked object. Only a [yielding](Writer::yielding) writer keeps all of the client's writes.
pub(crate) async fn create(
    writer: &Writer,
    name: ObjectName<'_>,
    values: &[StoredValue],
    context: Option<&Context>,
) -> Reply<Creation> {
    let result = match values.first().and_then(|first| members_of(name.bucket, first)) {
        Some((container, members)) => {
            let parts = in_parts(container, &members);
            Box::pin(create_collection(writer, name, values, context, parts)).await
        }
        None => {
            writer.replace(name, values, context, Marking::Marked).await.map(|_| Creation::Done)
        }
    };
    match result {
        Err(ClientError::Problem(problem)) if problem.slug == "wrong-type" => {
            Ok(Creation::Overtaken)
        }
        result => result,
    }
}

/// Builds a set or map by insertions, since a put would remove a client's members.
async fn create_collection(
    writer: &Writer,
    name: ObjectName<'_>,
    values: &[StoredValue],
    context: Option<&Context>,
    parts: Vec<Document>,
) -> Reply<Creation> {
    let ([first, siblings @ ..], Some(first_part)) = (values, parts.first()) else {
        return Ok(Creation::Done);
    };
    let first_names: Vec<Bytes> = into_members(first_part.clone()).into_keys().collect();
    let is_one_command = parts.len() == 1 && first_names.len() <= MAX_SMALL_MEMBERS;
    // The mark also replaces an expiry that an earlier collection under this key has left.
    let is_marked = parts.len() > 1
        || first_names.len() > 1
        || !siblings.is_empty()
        || context.is_some()
        || first.expiry != Expiry::Never;
    let expiry = if is_marked { provisional_expiry(first) } else { Expiry::Never };
    let cluster = writer.cluster();
    for update in parts.into_iter().map(Update::with_members_of) {
        writer.request(|| cluster.update_or_create(name, &update, expiry)).await?;
    }
    if !is_one_command && is_torn(writer, name, values, &first_names).await? {
        return Ok(Creation::Torn);
    }
    writer.put_all(name, siblings, context).await?;
    if is_marked {
        writer.expire(name, first.expiry).await?;
    }
    Ok(Creation::Done)
}

/// Whether a collection exists without most members of its first command. A replacement may have a few of them.
async fn is_torn(
    writer: &Writer,
    name: ObjectName<'_>,
    saved: &[StoredValue],
    first_names: &[Bytes],
) -> Reply<bool> {
    let values = writer.read(name, None, saved).await?.values;
    let mut collections = values.iter().filter_map(|value| members_of(name.bucket, value));
    Ok(collections.any(|(_, members)| {
        let (found, missing): (Vec<_>, Vec<_>) = first_names
            .iter()
            .take(MAX_SMALL_MEMBERS)
            .partition(|name| members.contains_key(*name));
        missing.len() > found.len()
    }))
}

/// Counters get parts of their own, since a node dates a write back by only two seconds if it has one.
fn in_parts(container: Container, members: &BTreeMap<Bytes, Document>) -> Vec<Document> {
    let parts = |with_counters| {
        let members = members.iter().filter(|(_, value)| has_counter(value) == with_counters);
        split_into_parts(container, members)
    };
    [parts(false), parts(true)].concat()
}

fn has_counter(document: &Document) -> bool {
    match document {
        Document::Counter(_) => true,
        Document::Map(fields) => fields.values().any(has_counter),
        _ => false,
    }
}
