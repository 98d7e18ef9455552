//! Helpers shared by the hash, set and sorted set commands.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use stator_core::types::{Document, Kind, Update};
use stator_db::{Draft, Expiry, Rescorings, UpdateOutcome, as_string};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::call::Call;
use crate::{CommandResult, Failure, Reply};

/// The maximum number of members that one command may sample with replacement.
const MAX_SAMPLE_SIZE: u64 = 1 << 20;

/// A name and a value. The value is empty for a set, and is the score for a sorted set.
pub(super) type Member = (Bytes, Bytes);

pub(super) fn value_of(document: Option<&Document>, name: &Bytes) -> Option<Bytes> {
    match document? {
        Document::Set(members) => members.contains(name).then(Bytes::new),
        Document::Sorted(members) => members.get(name).cloned(),
        Document::Map(fields) => fields.get(name).map(as_string),
        _ => None,
    }
}

pub(super) fn from_document(document: Option<Document>) -> Vec<Member> {
    match document {
        Some(Document::Set(members)) => {
            members.into_iter().map(|name| (name, Bytes::new())).collect()
        }
        Some(Document::Sorted(members)) => members.into_iter().collect(),
        Some(Document::Map(fields)) => {
            fields.into_iter().map(|(name, value)| (name, as_string(&value))).collect()
        }
        _ => Vec::new(),
    }
}

/// Reads all members of the key in the first argument.
pub(super) async fn read_all(call: Call<'_>, kind: Kind) -> Result<Vec<Member>, Failure> {
    Ok(from_document(call.document(call.arg(1), kind).await?))
}

/// Reads the values of the members listed after the key.
pub(super) async fn read_requested(
    call: Call<'_>,
    kind: Kind,
) -> Result<Vec<Option<Bytes>>, Failure> {
    // Read each distinct member only once.
    let mut names = call.args_from(2).to_vec();
    names.sort_unstable();
    names.dedup();
    let document = call.members(call.arg(1), kind, &names).await?;
    let values: Vec<_> = names.iter().map(|name| value_of(document.as_ref(), name)).collect();
    Ok(call
        .args_from(2)
        .iter()
        .map(|name| values[names.binary_search(name).ok()?].clone())
        .collect())
}

/// Like [`read_requested`], for a command with a single member.
pub(super) async fn read_one(call: Call<'_>, kind: Kind) -> Result<Option<Bytes>, Failure> {
    Ok(read_requested(call, kind).await?.pop().flatten())
}

/// `HLEN`, `SCARD` and `ZCARD key`.
pub(super) async fn count(call: Call<'_>, kind: Kind) -> CommandResult {
    let Some(key) = call.key_to_read(call.arg(1))? else { return Ok(Reply::Integer(0)) };
    Ok(Reply::count(call.db.count(&key, kind).await?))
}

/// The result of a command on several collections.
pub(super) struct Combined {
    pub(super) result: Document,
    /// The destination's value, if it was one of them.
    pub(super) read: Option<Document>,
    pub(super) rescorings: Rescorings,
}

/// Stores a result in the first argument's key. If that is among the `sources`, others' writes to it must not be lost.
pub(super) async fn store(
    call: Call<'_>,
    sources: &[Bytes],
    combine: impl Fn(Call<'_>) -> BoxFuture<'_, Result<Combined, Failure>> + Send,
) -> CommandResult {
    let key = call.key()?;
    let needs_watch = call.is_strong() && sources.contains(call.arg(1));
    loop {
        let scope = call.db.budget().scope();
        let db = call.db.with_budget(&scope);
        let watch = if needs_watch { Some(db.watch(&key).await?) } else { None };
        let Combined { result, read, rescorings } = combine(call.with_db(&db)).await?;
        let count = Reply::count(result.len());
        if let Some(read) = read.filter(|_| watch.is_none()) {
            return Ok(db.rewrite(&key, &read, result, rescorings).await.map(|()| count)?);
        }
        let update = Update::Set(result);
        if watch.is_none() {
            return call.update(call.arg(1), &update).await.map(|_| count);
        }
        let replace = |draft: Draft| {
            let key = &key;
            let update = &update;
            async move { draft.db().update(key, update, Expiry::Default).await }
        };
        if db.modify_watched(&key, watch, replace).await?.is_some() {
            return Ok(count);
        }
    }
}

fn len(document: Option<&Document>) -> usize {
    document.map_or(0, Document::len)
}

pub(super) fn count_added(outcome: &UpdateOutcome) -> Reply {
    Reply::count(len(outcome.after.as_ref()).saturating_sub(len(outcome.before.as_ref())))
}

pub(super) fn count_removed(outcome: &UpdateOutcome) -> Reply {
    Reply::count(len(outcome.before.as_ref()).saturating_sub(len(outcome.after.as_ref())))
}

pub(super) fn names(members: Vec<Member>) -> Vec<Reply> {
    members.into_iter().map(|(name, _)| Reply::Bulk(name)).collect()
}

pub(super) fn pairs(members: Vec<Member>) -> Vec<(Reply, Reply)> {
    members.into_iter().map(|(name, value)| (Reply::Bulk(name), Reply::Bulk(value))).collect()
}

/// Parses the optional count argument of a pop command.
pub(super) fn pop_count(call: Call<'_>) -> Result<Option<i64>, Failure> {
    match call.args_from(2) {
        [] => Ok(None),
        [_] => match call.integer(2) {
            Ok(count @ 0..) => Ok(Some(count)),
            _ => Err(Failure::err("value is out of range, must be positive")),
        },
        _ => Err(Failure::Syntax),
    }
}

/// Picks `count` random members of the key. A negative count allows repeats.
pub(super) async fn sample(call: Call<'_>, kind: Kind, count: i64) -> Result<Vec<Member>, Failure> {
    if count < 0 && count.unsigned_abs() > MAX_SAMPLE_SIZE {
        return Err(Failure::err("value is out of range"));
    }
    let (mut members, seed) = (read_all(call, kind).await?, call.client.host.random());
    let random_index =
        |bound: usize, round: usize| xxh3_64_with_seed(&round.to_le_bytes(), seed) as usize % bound;
    let sample_size = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    if count < 0 && !members.is_empty() {
        call.reserve(sample_size * (size_of::<Member>() + 2 * size_of::<Reply>())).await?;
        return Ok((0..sample_size)
            .map(|round| members[random_index(members.len(), round)].clone())
            .collect());
    }
    for index in 0..sample_size.min(members.len()) {
        let other = index + random_index(members.len() - index, index);
        members.swap(index, other);
    }
    members.truncate(sample_size);
    Ok(members)
}

/// Replies with the name of a random member, or null if there are no members.
pub(super) async fn sample_one(call: Call<'_>, kind: Kind) -> CommandResult {
    Ok(Reply::bulk(sample(call, kind, 1).await?.pop().map(|(name, _)| name)))
}
