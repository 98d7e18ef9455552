//! Starts requests by selecting a state machine and, for puts, the minting node.
//!
//! If starting a request fails, nothing has been sent.

use std::sync::Arc;

use crate::identity::NodeId;
use crate::object::Generation;
use crate::protocol::collect::CollectRound;
use crate::protocol::message::ShardMessage;
use crate::protocol::request::{
    ClientRequestId, ListRequest, NewValue, Precedence, PutRequest, RequestError,
};
use crate::quorum::QuorumMode;
use crate::replica::Unreadable;
use crate::ring::Ring;
use crate::routes::{Lookup, Route};
use crate::types;

use super::DeleteRequest;
use super::GetOrigin;
use super::Machine;
use super::PutOrigin;
use super::RequestInfo;
use super::Step;
use super::fetch::Fetch;
use super::forward::Forward;
use super::get::{DigestCheck, Get, GetRequest};
use super::list::List;
use super::machine::{finish_get, finish_list};
use super::put::Put;
use crate::step::StepContext;

pub fn start_get(
    info: RequestInfo,
    origin: GetOrigin,
    request: GetRequest,
    ring: &Ring,
    cx: &mut StepContext<'_>,
) -> Result<(Machine, Step), RequestError> {
    let damaged = |lost: Unreadable| RequestError::Damaged(lost.0);
    cx.replica.check_not_lost(&request.key).map_err(damaged)?;
    for member in request.members.iter().flat_map(|members| members.keys()) {
        let member = member.in_generation(request.key.generation());
        cx.replica.check_not_lost(&member).map_err(damaged)?;
    }
    let lookup = Lookup::new(&request.key, &request.quorum, ring);
    let now = cx.now.instant;
    let route = match request.region() {
        None => cx.routes.get(lookup, cx.view, cx.peers, now)?,
        Some(region) => Arc::new(Route::choose(lookup, region, None, cx.view, cx.peers, now)?),
    };
    if let GetOrigin::Client { client, with_context } = origin
        && let Some(check) = DigestCheck::start(info, client, with_context, &request, &route, cx)
    {
        return Ok((Machine::DigestCheck(check), Step::Waiting));
    }
    let (mut get, progress) = Get::start(info, request, &route, CollectRound::default(), cx);
    let step = finish_get(&mut get, progress, &origin, cx);
    Ok((Machine::Get(get, origin), step))
}

/// Starts a delete without a context, which first reads the versions to delete.
pub fn start_delete(
    info: RequestInfo,
    delete: DeleteRequest,
    ring: &Ring,
    cx: &mut StepContext<'_>,
) -> Result<(Machine, Step), RequestError> {
    let DeleteRequest { client, key, quorum, .. } = delete.clone();
    if cx.replica.is_lost(&key) {
        // Skip the read: a lost value is unreadable, and any tombstone replaces it.
        let (value, precedence) = (NewValue::Tombstone, Precedence::Newest);
        let request = PutRequest { key, context: None, value, quorum, precedence };
        return start_put(info, PutOrigin::Client(client), request, ring, cx);
    }
    start_get(info, GetOrigin::Delete(delete), GetRequest { key, members: None, quorum }, ring, cx)
}

pub fn start_list(
    info: RequestInfo,
    client: ClientRequestId,
    request: ListRequest,
    ring: &Ring,
    cx: &mut StepContext<'_>,
) -> Result<(Machine, Step), RequestError> {
    cx.replica.quarantine.check_listing(&request).map_err(|lost| RequestError::Damaged(lost.0))?;
    let (list, progress) = List::start(info, request, ring, cx)?;
    let step = finish_list(&list, progress, client, cx);
    Ok((Machine::List(Box::new(list), client), step))
}

/// Requests one page from another node.
pub fn start_fetch(
    info: RequestInfo,
    client: ClientRequestId,
    target: NodeId,
    message: ShardMessage,
    cx: &mut StepContext<'_>,
) -> Result<(Machine, Step), RequestError> {
    Ok((Machine::Fetch(Box::new(Fetch::start(info, client, target, message, cx)?)), Step::Waiting))
}

/// Mints a put locally if this node is one of its primaries. Forwards it to a primary if this node isn't one,
/// or if its disk is nearly full. If no primary is reachable, a fallback (possibly this node) mints the put.
/// A forwarded put is never forwarded again: it is minted or refused.
pub fn start_put(
    info: RequestInfo,
    origin: PutOrigin,
    request: PutRequest,
    ring: &Ring,
    cx: &mut StepContext<'_>,
) -> Result<(Machine, Step), RequestError> {
    if let NewValue::Typed(change) = &request.value {
        check_generation(change, request.key.generation())?;
    }
    if matches!(origin, PutOrigin::Client(_)) && should_forward(&request, ring, cx) {
        let forward = Forward::start(info, origin, request, ring, cx)?;
        return Ok((Machine::Forward(Box::new(forward)), Step::Waiting));
    }
    let (put, progress) = Put::start(info, origin, request, ring, cx)?;
    Ok((Machine::Put(put), progress.into()))
}

pub(crate) fn should_forward(request: &PutRequest, ring: &Ring, cx: &StepContext<'_>) -> bool {
    let (me, partition) = (cx.view.me, ring.partition_of(request.key.token()));
    let properties = cx.view.bucket(request.key.bucket());
    let read_ring = cx.view.placement(ring, partition, None).read_ring;
    let primaries = read_ring.primaries(cx.view.region, partition, properties.fixed.n);
    let is_healthy =
        |&node: &NodeId| node != me && cx.peers.is_healthy(cx.view, cx.now.instant, node);
    let has_healthy_peer = primaries.iter().any(is_healthy);
    if primaries.contains(&me) {
        return !cx.disk.fits(request) && has_healthy_peer;
    }
    let mode = request.quorum.mode.or(properties.mutable.quorum.mode).unwrap_or_default();
    let is_fallback = mode == QuorumMode::Sloppy
        && read_ring.fallbacks(cx.view.region, partition, properties.fixed.n).contains(&me);
    has_healthy_peer || !is_fallback
}

/// Refuses a change that is based on a read from a dropped bucket (rule 27).
pub(crate) fn check_generation(
    change: &types::Change,
    current: Generation,
) -> Result<(), RequestError> {
    match change.seen.as_ref().and_then(|seen| seen.generation) {
        Some(generation) if generation != current => Err(RequestError::BucketDropped),
        // A counter tally carries its writer's running total, which may predate the drop.
        Some(generation)
            if generation != Generation::FIRST && types::continues_unseen_run(change) =>
        {
            let message = "this tally continues a total that the counter doesn't have, since its bucket was dropped: go on with a new writer";
            Err(types::TypeError::Invalid(message.to_owned()).into())
        }
        // A blind update can't tell whether the run began before the drop.
        None if current != Generation::FIRST && types::continues_unseen_run(change) => {
            Err(types::TypeError::Unsure.into())
        }
        _ => Ok(()),
    }
}
