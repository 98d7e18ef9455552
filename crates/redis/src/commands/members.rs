//! What the commands on hashes, sets and sorted sets share.

use bytes::Bytes;
use stator_core::types::{Document, Kind};
use stator_db::{Updated, as_string};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::call::Call;
use crate::{Answer, Failure, Reply};

/// The most members that one command draws with repeats.
const MAX_DRAWN: u64 = 1 << 20;

/// A name and a value. That of a set's member is empty, and that of a sorted set's is its score.
pub(super) type Member = (Bytes, Bytes);

pub(super) fn value_of(document: Option<&Document>, name: &Bytes) -> Option<Bytes> {
    match document? {
        Document::Set(members) => members.contains(name).then(Bytes::new),
        Document::Sorted(members) => members.get(name).cloned(),
        Document::Map(fields) => fields.get(name).map(as_string),
        _ => None,
    }
}

pub(super) fn all(document: Option<Document>) -> Vec<Member> {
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

/// All members of the key in the first argument.
pub(super) async fn read_all(call: Call<'_>, kind: Kind) -> Result<Vec<Member>, Failure> {
    Ok(all(call.document(call.arg(1), kind).await?))
}

/// The values of the members that the arguments after the key name.
pub(super) async fn read_named(call: Call<'_>, kind: Kind) -> Result<Vec<Option<Bytes>>, Failure> {
    // A member that is named many times is read once.
    let mut names = call.rest(2).to_vec();
    names.sort_unstable();
    names.dedup();
    let found = call.members(call.arg(1), kind, &names).await?;
    let values: Vec<_> = names.iter().map(|name| value_of(found.as_ref(), name)).collect();
    Ok(call.rest(2).iter().map(|name| values[names.binary_search(name).ok()?].clone()).collect())
}

/// The same for a command that names one member.
pub(super) async fn read_one(call: Call<'_>, kind: Kind) -> Result<Option<Bytes>, Failure> {
    Ok(read_named(call, kind).await?.pop().flatten())
}

/// `HLEN`, `SCARD` and `ZCARD key`.
pub(super) async fn count(call: Call<'_>, kind: Kind) -> Answer {
    let Some(key) = call.key_to_read(call.arg(1))? else { return Ok(Reply::Integer(0)) };
    Ok(Reply::count(call.db.count(&key, kind).await?))
}

fn len(document: Option<&Document>) -> usize {
    document.map_or(0, Document::len)
}

pub(super) fn count_added(updated: &Updated) -> Reply {
    Reply::count(len(updated.after.as_ref()).saturating_sub(len(updated.before.as_ref())))
}

pub(super) fn count_removed(updated: &Updated) -> Reply {
    Reply::count(len(updated.before.as_ref()).saturating_sub(len(updated.after.as_ref())))
}

pub(super) fn names(members: Vec<Member>) -> Vec<Reply> {
    members.into_iter().map(|(name, _)| Reply::Bulk(name)).collect()
}

pub(super) fn pairs(members: Vec<Member>) -> Vec<(Reply, Reply)> {
    members.into_iter().map(|(name, value)| (Reply::Bulk(name), Reply::Bulk(value))).collect()
}

/// The optional count after the key of a command that pops members.
pub(super) fn pop_count(call: Call<'_>) -> Result<Option<i64>, Failure> {
    match call.rest(2) {
        [] => Ok(None),
        [_] => match call.integer(2) {
            Ok(count @ 0..) => Ok(Some(count)),
            _ => Err(Failure::err("value is out of range, must be positive")),
        },
        _ => Err(Failure::Syntax),
    }
}

/// Picks `count` random members of the key. A negative count allows repeats.
pub(super) async fn draw(call: Call<'_>, kind: Kind, count: i64) -> Result<Vec<Member>, Failure> {
    if count < 0 && count.unsigned_abs() > MAX_DRAWN {
        return Err(Failure::err("value is out of range"));
    }
    let (mut members, seed) = (read_all(call, kind).await?, call.client.host.random());
    let below =
        |bound: usize, draw: usize| xxh3_64_with_seed(&draw.to_le_bytes(), seed) as usize % bound;
    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    if count < 0 && !members.is_empty() {
        call.reserve(wanted * (size_of::<Member>() + 2 * size_of::<Reply>())).await?;
        return Ok((0..wanted).map(|draw| members[below(members.len(), draw)].clone()).collect());
    }
    for place in 0..wanted.min(members.len()) {
        let other = place + below(members.len() - place, place);
        members.swap(place, other);
    }
    members.truncate(wanted);
    Ok(members)
}

/// The name of one random member, or a null.
pub(super) async fn draw_one(call: Call<'_>, kind: Kind) -> Answer {
    Ok(Reply::bulk(draw(call, kind, 1).await?.pop().map(|(name, _)| name)))
}
