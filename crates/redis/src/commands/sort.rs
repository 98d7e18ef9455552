//! `SORT` of a set or a sorted set, also by the values of other keys. It reads one key after the other, so it is not atomic.

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use stator_core::types::{Kind, parse_score};
use stator_db::has_members;

use super::members;
use super::sorted_set::scored;
use crate::Arity::AtLeast;
use crate::call::{CONCURRENT_KEYS, Call, MAX_REPLY_BYTES};
use crate::{Access, Answer, Command, Failure, Reply, integer};

/// Its patterns may name any key.
pub(crate) const COMMANDS: &[Command] =
    &[Command::read("SORT", AtLeast(2), "Sorts members", |call| sort(call).boxed())
        .access(Access::Scans)];

/// The memory of a value that was looked up, beside its bytes.
const VALUE_BYTES: usize = 128;

#[derive(Default)]
struct Options {
    by: Option<Bytes>,
    gets: Vec<Bytes>,
    limit: Option<(i64, i64)>,
    is_descending: bool,
    is_text: bool,
}

impl Options {
    fn parse(words: &[Bytes]) -> Result<Self, Failure> {
        let (mut options, mut words) = (Self::default(), words.iter().cloned());
        while let Some(word) = words.next() {
            let mut next = || words.next().ok_or(Failure::Syntax);
            let number = |word: Bytes| integer(&word).ok_or(Failure::NotAnInteger);
            match &word.to_ascii_uppercase()[..] {
                b"BY" => options.by = Some(next()?),
                b"GET" => options.gets.push(next()?),
                b"LIMIT" => options.limit = Some((number(next()?)?, number(next()?)?)),
                b"ASC" => options.is_descending = false,
                b"DESC" => options.is_descending = true,
                b"ALPHA" => options.is_text = true,
                b"STORE" => {
                    return Err(Failure::err(
                        "SORT STORE would create a list, which Stator doesn't have",
                    ));
                }
                _ => return Err(Failure::Syntax),
            }
        }
        Ok(options)
    }
}

/// The value that a pattern such as `price:*` or `user:*->age` names for a member.
async fn look_up(call: Call<'_>, pattern: &Bytes, member: Bytes) -> Result<Option<Bytes>, Failure> {
    let Some(star) = pattern.iter().position(|&byte| byte == b'*') else {
        return Ok((pattern == "#").then_some(member));
    };
    let arrow = pattern[star..].windows(2).position(|pair| pair == b"->").map(|at| star + at);
    let key: Bytes =
        [&pattern[..star], &member, &pattern[star + 1..arrow.unwrap_or(pattern.len())]]
            .concat()
            .into();
    let Some(arrow) = arrow else {
        let value = call.find(&key).await?.value;
        return Ok(value.filter(|value| !has_members(value)).map(|value| value.bytes));
    };
    let field = pattern.slice(arrow + 2..);
    match call.members(&key, Kind::Map, std::slice::from_ref(&field)).await {
        Err(Failure::WrongType) => Ok(None),
        found => Ok(members::value_of(found?.as_ref(), &field)),
    }
}

/// Looks up pairs of a pattern and a member, some at a time.
async fn look_up_all(
    call: Call<'_>,
    count: usize,
    pair_at: impl Fn(usize) -> (Bytes, Bytes),
) -> Result<Vec<Option<Bytes>>, Failure> {
    let one = |index| {
        let (pattern, member): (Bytes, Bytes) = pair_at(index);
        async move {
            let scope = call.db.budget().scope();
            let db = call.db.with_budget(&scope);
            scope.reserve(2 * (pattern.len() + member.len())).await?;
            let value = look_up(call.with_db(&db), &pattern, member).await?;
            call.reserve(VALUE_BYTES + value.as_ref().map_or(0, Bytes::len)).await?;
            // A slice would keep its whole row in memory.
            Ok::<_, Failure>(value.map(|value| Bytes::copy_from_slice(&value)))
        }
    };
    let (mut found, mut all, mut bytes) =
        (stream::iter(0..count).map(one).buffered(CONCURRENT_KEYS), Vec::new(), 0);
    while let Some(value) = found.try_next().await? {
        bytes += size_of::<Reply>() + value.as_ref().map_or(0, Bytes::len);
        if bytes > MAX_REPLY_BYTES {
            return Err(Failure::err(format!(
                "SORT would read more than {MAX_REPLY_BYTES} bytes: use LIMIT"
            )));
        }
        all.push(value);
    }
    Ok(all)
}

async fn sorted(
    call: Call<'_>,
    members: Vec<Bytes>,
    options: &Options,
) -> Result<Vec<Bytes>, Failure> {
    let by = options.by.clone().unwrap_or_else(|| Bytes::from_static(b"#"));
    if options.by.is_some() && !by.contains(&b'*') {
        return Ok(members);
    }
    let weights = look_up_all(call, members.len(), |at| (by.clone(), members[at].clone())).await?;
    let mut all = Vec::with_capacity(members.len());
    for (weight, member) in weights.into_iter().zip(members) {
        all.push(match weight {
            Some(text) if !options.is_text && !text.is_empty() => {
                let wrong = || Failure::err("One or more scores can't be converted into double");
                (parse_score(&text).ok_or_else(wrong)?, None, member)
            }
            text => (0.0, text.filter(|_| options.is_text), member),
        });
    }
    all.sort_by(|a, b| a.0.total_cmp(&b.0).then_with(|| (&a.1, &a.2).cmp(&(&b.1, &b.2))));
    Ok(all.into_iter().map(|(.., member)| member).collect())
}

/// `SORT key [BY pattern] [LIMIT offset count] [GET pattern …] [ASC|DESC] [ALPHA]`.
async fn sort(call: Call<'_>) -> Answer {
    let options = Options::parse(call.rest(2))?;
    let members = scored(call, call.arg(1)).await?.into_iter().map(|(name, _)| name);
    let mut members = sorted(call, members.collect(), &options).await?;
    if options.is_descending {
        members.reverse();
    }
    let (offset, count) = options.limit.unwrap_or((0, -1));
    let members = members.into_iter().skip(usize::try_from(offset).unwrap_or(0));
    let members: Vec<Bytes> = members.take(usize::try_from(count).unwrap_or(usize::MAX)).collect();
    let gets = if options.gets.is_empty() { vec![Bytes::from_static(b"#")] } else { options.gets };
    let pair_at = |at: usize| (gets[at % gets.len()].clone(), members[at / gets.len()].clone());
    let values = look_up_all(call, members.len() * gets.len(), pair_at).await?;
    Ok(Reply::Array(values.into_iter().map(Reply::bulk).collect()))
}
