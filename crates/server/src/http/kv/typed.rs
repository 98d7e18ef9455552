//! Updates typed objects, and reads single members.

use axum::body::Body;
use axum::response::Response;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue};
use stator_client::types::json;
use stator_core::object::{Amount, ObjectKey, WriteId};
use stator_core::protocol::request::{Done, Operation, RequestError};
use stator_core::time::WallTime;
use stator_core::types::{Document, Head, Kind, Tally, TypeError, Update};

use super::put::expiry;
use super::{headers, replicas, strong, written};
use crate::clock;
use crate::http::front::Front;
use crate::http::problem::{Answer, Intent, Problem, kind};
use crate::http::query::QueryParams;
use crate::typed::Requests;

fn of_write(error: impl Into<RequestError>) -> Problem {
    Problem::of_request(error.into(), Intent::Write)
}

fn requests<'a>(front: &'a Front, params: &QueryParams) -> Result<Requests<'a>, Problem> {
    Ok(Requests::new(&*front.backend, params.timeout(front.config.request_timeout)?))
}

/// `POST …?add=N`.
pub(super) async fn add(
    front: &Front,
    key: ObjectKey,
    asked: (&HeaderMap, &QueryParams),
    amount: Amount,
) -> Answer {
    let mut response = carry_out(front, key, asked, Update::add(amount)).await?;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    Ok(response)
}

/// `POST` of an update, or of a set or a map whose members are added.
pub(super) async fn update(
    front: &Front,
    key: ObjectKey,
    asked: (&HeaderMap, &QueryParams),
    body: &[u8],
) -> Answer {
    let update = if asked.0.get(CONTENT_TYPE).is_some_and(|it| it == json::MEDIA_TYPE) {
        json::read(body).map(Update::with_members_of)
    } else {
        json::read_update(body)
    };
    carry_out(front, key, asked, update.map_err(of_write)?).await
}

async fn carry_out(
    front: &Front,
    key: ObjectKey,
    (asked, params): (&HeaderMap, &QueryParams),
    mut update: Update,
) -> Answer {
    if let Some((id, since)) = strong::idempotency_key(asked)? {
        // Another update with the same key is another request.
        let WriteId(writer) = WriteId::of_request(id, &[json::write_update(&update).as_bytes()]);
        if matches!(&update, Update::Scores(_)) {
            return Err(of_write(TypeError::Invalid(
                "an update of scores can't have an Idempotency-Key".to_owned(),
            )));
        }
        count_once(&mut update, writer as u64 ^ (writer >> 64) as u64, since);
    }
    let expires_at = expiry(front, &key, asked)?;
    let updated =
        requests(front, params)?.update((key, params.quorum()?), &update, expires_at).await;
    let updated = updated.map_err(of_write)?;
    // The counter of an increment that is repeated may have been deleted meanwhile.
    let zero = (update.kind() == Kind::Counter).then(|| Document::Counter(Amount::default()));
    let mut response = respond(updated.after.or(zero).as_ref());
    // Clients tell a node's answers from a proxy's by its headers.
    let answered = updated.written.map(|written| written.answered).unwrap_or_default();
    response.headers_mut().insert(headers::REPLICAS, replicas(answered, Intent::Write));
    Ok(response)
}

/// Turns each increment into the only one of a writer.
fn count_once(update: &mut Update, writer: u64, since: WallTime) {
    match update {
        Update::Add { amount, .. } => {
            *update = Update::Tally(Tally { writer, sequence: 1, total: *amount, since });
        }
        Update::Fields(fields) => {
            fields.values_mut().flatten().for_each(|it| count_once(it, writer, since));
        }
        _ => {}
    }
}

/// `POST …?renew=SECONDS`.
pub(super) async fn renew(
    front: &Front,
    key: ObjectKey,
    params: &QueryParams,
    at: Option<WallTime>,
) -> Answer {
    let object = requests(front, params)?.object(key, params.quorum()?).map_err(of_write)?;
    let found = object.get().await.map_err(of_write)?;
    let head = Head::of(&found.state);
    let is_emptied = object.is_emptied(&head).await.map_err(of_write)?;
    if is_emptied || head.live(clock::now()).is_none() {
        if is_emptied || found.state.count_shown(clock::now()).values == 0 {
            return Err(Problem::new(
                kind::NOT_FOUND,
                "there is no such object, or it has expired",
            ));
        }
        let detail = "renew is for a typed object or a strong key, and this is neither: put the value again with \
                      Stator-TTL";
        return Err(Problem::new(kind::WRONG_TYPE, detail));
    }
    written(Done::Written(object.expire(at).await.map_err(of_write)?))
}

/// `GET …?member=NAME`: one field of a map, or `true` for a member of a set.
pub(super) async fn member(
    front: &Front,
    key: ObjectKey,
    params: &QueryParams,
    name: &str,
) -> Answer {
    let of_read = |error: RequestError| Problem::of_request(error, Intent::Read);
    let name =
        json::bytes(name).map_err(|error| Problem::new(kind::QUERY_INVALID, error.to_string()))?;
    let (requests, quorum) = (requests(front, params)?, params.quorum()?);
    let get = Operation::Get { key: key.clone(), quorum };
    let Done::Got(found) = front.backend.request(get, requests.timeout).await.map_err(of_read)?
    else {
        return Err(Problem::mismatched(Intent::Read));
    };
    let (head, now) = (Head::of(&found.state), clock::now());
    let shown = crate::typed::outline(found.state, false);
    let whole = match (head.container(now), shown.siblings().iter().find_map(|it| it.live(now))) {
        (Some(container), _) => {
            let object = requests.object(key, quorum).map_err(of_read)?;
            Some(object.members(container, std::slice::from_ref(&name)).await.map_err(of_read)?.1)
        }
        (None, None) => None,
        (None, Some(value)) if json::kind_of(value).is_some_and(|it| it.container().is_some()) => {
            json::read(&value.bytes).ok()
        }
        (None, Some(_)) => {
            return Err(Problem::new(
                kind::WRONG_TYPE,
                "only sets and maps have members: leave out ?member=",
            ));
        }
    };
    let value = match whole {
        Some(Document::Set(members)) => members.contains(&name).then_some(Document::Flag(true)),
        Some(Document::Sorted(mut members)) => members.remove(&name).map(Document::Register),
        Some(Document::Map(mut fields)) => fields.remove(&name),
        _ => None,
    };
    let mut common = HeaderMap::new();
    common.insert(headers::REPLICAS, replicas(found.answered, Intent::Read));
    common.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    if value.is_none() {
        return Err(
            Problem::new(kind::NOT_FOUND, "the object has no such member").extend_headers(&common)
        );
    }
    let mut response = respond(value.as_ref());
    response.headers_mut().extend(common);
    Ok(response)
}

fn respond(value: Option<&Document>) -> Response {
    let mut response = Response::new(Body::from(value.map_or("null".to_owned(), json::write)));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(json::MEDIA_TYPE));
    response
}
