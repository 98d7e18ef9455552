//! `SORT` of a set or a sorted set, also by the values of other keys. It reads one key after the other, so it is not atomic.

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use stator_core::types::score;

use super::super::batch::UnderWay;
use super::super::call::{AT_ONCE, Call, has_members};
use super::super::failure::Failure;
use super::super::reply::Reply;
use super::super::request::integer;
use super::combined::scored;
use super::members;
use super::read::REPLY_BYTES;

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
            let mut next = || words.next().ok_or_else(Failure::syntax);
            let number = |word: Bytes| integer(&word).ok_or_else(Failure::not_an_integer);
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
                _ => return Err(Failure::syntax()),
            }
        }
        Ok(options)
    }
}

/// The value that a pattern such as `price:*` or `user:*->age` names for a member.
async fn look_up(call: &Call, pattern: &Bytes, member: Bytes) -> Result<Option<Bytes>, Failure> {
    let Some(star) = pattern.iter().position(|&byte| byte == b'*') else {
        return Ok((pattern == "#").then_some(member));
    };
    let arrow = pattern[star..].windows(2).position(|pair| pair == b"->").map(|at| star + at);
    let key = [&pattern[..star], &member, &pattern[star + 1..arrow.unwrap_or(pattern.len())]]
        .concat()
        .into();
    let Some(arrow) = arrow else {
        let value = call.find_value(call.key_to_find(key)?.as_ref()).await?;
        return Ok(value.filter(|value| !has_members(value)).map(|value| value.bytes));
    };
    let arguments = [Bytes::from_static(b"HGET"), key, pattern.slice(arrow + 2..)].into();
    match members::run(Call { arguments, ..call.clone() }).await {
        Ok(Reply::Bulk(bytes)) => Ok(Some(bytes)),
        Ok(Reply::Value(held)) => Ok(Some(held.bytes().clone())),
        Err(failure) if failure != Failure::wrong_type() => Err(failure),
        _ => Ok(None),
    }
}

/// Looks up pairs of a pattern and a member, some at a time.
async fn look_up_all(
    call: &Call,
    asked: Vec<(Bytes, Bytes)>,
) -> Result<Vec<Option<Bytes>>, Failure> {
    let one = |(pattern, member)| async move { look_up(call, &pattern, member).await };
    let (mut found, mut all, mut bytes) =
        (stream::iter(asked).map(one).buffered(AT_ONCE), Vec::new(), 0);
    while let Some(value) = found.try_next().await? {
        bytes += size_of::<Reply>() + value.as_ref().map_or(0, Bytes::len);
        if bytes > REPLY_BYTES {
            return Err(Failure::err(format!(
                "SORT would read more than {REPLY_BYTES} bytes: use LIMIT"
            )));
        }
        all.push(value);
    }
    Ok(all)
}

async fn sorted(
    call: &Call,
    members: Vec<Bytes>,
    options: &Options,
) -> Result<Vec<Bytes>, Failure> {
    let by = options.by.clone().unwrap_or_else(|| Bytes::from_static(b"#"));
    if options.by.is_some() && !by.contains(&b'*') {
        return Ok(members);
    }
    let weights =
        look_up_all(call, members.iter().map(|it| (by.clone(), it.clone())).collect()).await?;
    let mut all = Vec::with_capacity(members.len());
    for (weight, member) in weights.into_iter().zip(members) {
        all.push(match weight {
            Some(text) if !options.is_text && !text.is_empty() => {
                let wrong = || Failure::err("One or more scores can't be converted into double");
                (score(&text).ok_or_else(wrong)?, None, member)
            }
            text => (0.0, text.filter(|_| options.is_text), member),
        });
    }
    all.sort_by(|a, b| a.0.total_cmp(&b.0).then_with(|| (&a.1, &a.2).cmp(&(&b.1, &b.2))));
    Ok(all.into_iter().map(|(.., member)| member).collect())
}

/// `SORT key [BY pattern] [LIMIT offset count] [GET pattern …] [ASC|DESC] [ALPHA]`.
pub(crate) fn sort(call: Call) -> UnderWay {
    Box::pin(async move {
        let options = Options::parse(call.arguments.get(2..).unwrap_or_default())?;
        let members = scored(&call, &call.argument(1)).await?.into_iter().map(|(name, _)| name);
        let mut members = sorted(&call, members.collect(), &options).await?;
        if options.is_descending {
            members.reverse();
        }
        let (offset, count) = options.limit.unwrap_or((0, -1));
        let members = members.into_iter().skip(usize::try_from(offset).unwrap_or(0));
        let members = members.take(usize::try_from(count).unwrap_or(usize::MAX));
        let gets =
            if options.gets.is_empty() { vec![Bytes::from_static(b"#")] } else { options.gets };
        let asked =
            members.flat_map(|member| gets.iter().map(move |get| (get.clone(), member.clone())));
        let values =
            look_up_all(&call, asked.take(REPLY_BYTES / size_of::<Reply>() + 1).collect()).await?;
        call.held(Reply::Array(
            values.into_iter().map(|it| it.map_or(Reply::Null, Reply::Bulk)).collect(),
        ))
        .await
    })
}
