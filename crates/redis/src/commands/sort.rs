//! `SORT` for sets and sorted sets, optionally by the values of other keys. Keys are read separately, so it
//! is not atomic.

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use stator_core::types::{Kind, parse_score};
use stator_db::has_members;

use super::members;
use super::sorted_set::read_with_scores;
use crate::Arity::AtLeast;
use crate::call::{CONCURRENT_KEYS, Call, MAX_REPLY_BYTES};
use crate::{Access, Command, CommandResult, Failure, Reply, parse_integer};

/// `SORT` counts as a scan, since its patterns may refer to any key.
pub(crate) const COMMANDS: &[Command] =
    &[Command::read("SORT", AtLeast(2), "Sorts members", |call| sort(call).boxed())
        .access(Access::Scans)];

/// The memory overhead of each looked-up value.
const VALUE_OVERHEAD: usize = 128;

#[derive(Default)]
struct Options {
    by_pattern: Option<Bytes>,
    get_patterns: Vec<Bytes>,
    limit: Option<(i64, i64)>,
    is_descending: bool,
    is_alpha: bool,
}

impl Options {
    fn parse(args: &[Bytes]) -> Result<Self, Failure> {
        let (mut options, mut args) = (Self::default(), args.iter().cloned());
        while let Some(arg) = args.next() {
            let mut next = || args.next().ok_or(Failure::Syntax);
            let number = |arg: Bytes| parse_integer(&arg).ok_or(Failure::NotAnInteger);
            match &arg.to_ascii_uppercase()[..] {
                b"BY" => options.by_pattern = Some(next()?),
                b"GET" => options.get_patterns.push(next()?),
                b"LIMIT" => options.limit = Some((number(next()?)?, number(next()?)?)),
                b"ASC" => options.is_descending = false,
                b"DESC" => options.is_descending = true,
                b"ALPHA" => options.is_alpha = true,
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

/// Looks up the value that a pattern such as `price:*` or `user:*->age` refers to for `member`.
async fn lookup(call: Call<'_>, pattern: &Bytes, member: Bytes) -> Result<Option<Bytes>, Failure> {
    let Some(star) = pattern.iter().position(|&byte| byte == b'*') else {
        return Ok((pattern == "#").then_some(member));
    };
    let arrow = pattern[star..].windows(2).position(|pair| pair == b"->").map(|index| star + index);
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
        result => Ok(members::value_of(result?.as_ref(), &field)),
    }
}

/// Looks up `count` pairs of pattern and member, with bounded concurrency.
async fn lookup_all(
    call: Call<'_>,
    count: usize,
    pair_at: impl Fn(usize) -> (Bytes, Bytes),
) -> Result<Vec<Option<Bytes>>, Failure> {
    let lookup_one = |index| {
        let (pattern, member): (Bytes, Bytes) = pair_at(index);
        async move {
            let scope = call.db.budget().scope();
            let db = call.db.with_budget(&scope);
            scope.reserve(2 * (pattern.len() + member.len())).await?;
            let value = lookup(call.with_db(&db), &pattern, member).await?;
            call.reserve(VALUE_OVERHEAD + value.as_ref().map_or(0, Bytes::len)).await?;
            // Copy the value, because a slice would keep the whole row in memory.
            Ok::<_, Failure>(value.map(|value| Bytes::copy_from_slice(&value)))
        }
    };
    let (mut lookups, mut values, mut bytes) =
        (stream::iter(0..count).map(lookup_one).buffered(CONCURRENT_KEYS), Vec::new(), 0);
    while let Some(value) = lookups.try_next().await? {
        bytes += size_of::<Reply>() + value.as_ref().map_or(0, Bytes::len);
        if bytes > MAX_REPLY_BYTES {
            return Err(Failure::err(format!(
                "SORT would read more than {MAX_REPLY_BYTES} bytes: use LIMIT"
            )));
        }
        values.push(value);
    }
    Ok(values)
}

async fn sort_members(
    call: Call<'_>,
    members: Vec<Bytes>,
    options: &Options,
) -> Result<Vec<Bytes>, Failure> {
    let by_pattern = options.by_pattern.clone().unwrap_or_else(|| Bytes::from_static(b"#"));
    if options.by_pattern.is_some() && !by_pattern.contains(&b'*') {
        return Ok(members);
    }
    let weights =
        lookup_all(call, members.len(), |index| (by_pattern.clone(), members[index].clone()))
            .await?;
    let mut entries = Vec::with_capacity(members.len());
    for (weight, member) in weights.into_iter().zip(members) {
        entries.push(match weight {
            Some(text) if !options.is_alpha && !text.is_empty() => {
                let invalid_score =
                    || Failure::err("One or more scores can't be converted into double");
                (parse_score(&text).ok_or_else(invalid_score)?, None, member)
            }
            text => (0.0, text.filter(|_| options.is_alpha), member),
        });
    }
    entries.sort_by(|a, b| a.0.total_cmp(&b.0).then_with(|| (&a.1, &a.2).cmp(&(&b.1, &b.2))));
    Ok(entries.into_iter().map(|(.., member)| member).collect())
}

/// `SORT key [BY pattern] [LIMIT offset count] [GET pattern …] [ASC|DESC] [ALPHA]`.
async fn sort(call: Call<'_>) -> CommandResult {
    let options = Options::parse(call.args_from(2))?;
    let members = read_with_scores(call, call.arg(1)).await?.into_iter().map(|(name, _)| name);
    let mut members = sort_members(call, members.collect(), &options).await?;
    if options.is_descending {
        members.reverse();
    }
    let (offset, count) = options.limit.unwrap_or((0, -1));
    let members = members.into_iter().skip(usize::try_from(offset).unwrap_or(0));
    let members: Vec<Bytes> = members.take(usize::try_from(count).unwrap_or(usize::MAX)).collect();
    let get_patterns = if options.get_patterns.is_empty() {
        vec![Bytes::from_static(b"#")]
    } else {
        options.get_patterns
    };
    let pair_at = |index: usize| {
        (
            get_patterns[index % get_patterns.len()].clone(),
            members[index / get_patterns.len()].clone(),
        )
    };
    let values = lookup_all(call, members.len() * get_patterns.len(), pair_at).await?;
    Ok(Reply::Array(values.into_iter().map(Reply::bulk).collect()))
}
