//! Starts requests: chooses the machine for each, and the node that mints a put.
//!
//! An error is the complete answer: nothing was sent.

use crate::identity::NodeId;
use crate::object::Generation;
use crate::object::ObjectKey;
use crate::protocol::effect::DiskRoom;
use crate::protocol::message::ShardMessage;
use crate::protocol::request::{
    ClientRequestId, ListRequest, NewValue, Precedence, PutRequest, RequestError,
};
use crate::quorum::{QuorumMode, QuorumOptions};
use crate::ring::Ring;
use crate::types;

use super::DeleteRequest;
use super::GetOrigin;
use super::Machine;
use super::PutOrigin;
use super::RequestInfo;
use super::Step;
use super::fetch::Fetch;
use super::forward::Forward;
use super::get::Get;
use super::list::List;
use super::machine::{end_get, end_list};
use super::put::Put;
use crate::turn::Turn;

pub fn start_get(
    info: RequestInfo,
    origin: GetOrigin,
    key: ObjectKey,
    quorum: &QuorumOptions,
    ring: &Ring,
    turn: &mut Turn<'_>,
) -> Result<(Machine, Step), RequestError> {
    turn.replica.check_not_lost(&key).map_err(|lost| RequestError::Damaged(lost.0))?;
    let (mut get, progress) = Get::start(info, key, quorum, ring, turn)?;
    let step = end_get(&mut get, progress, &origin, turn);
    Ok((Machine::Get(get, origin), step))
}

/// Starts a delete without a context, which first reads the versions that it is to delete.
pub fn start_delete(
    info: RequestInfo,
    client: ClientRequestId,
    key: ObjectKey,
    quorum: QuorumOptions,
    ring: &Ring,
    turn: &mut Turn<'_>,
) -> Result<(Machine, Step), RequestError> {
    if turn.replica.is_lost(&key) {
        // A lost value can't be read first, and any tombstone replaces it.
        let (value, precedence) = (NewValue::Tombstone, Precedence::Newest);
        let asked = PutRequest { key, context: None, value, quorum, precedence };
        return start_put(info, PutOrigin::Client(client), asked, ring, turn);
    }
    let (mut get, progress) = Get::start(info, key.clone(), &quorum, ring, turn)?;
    let origin = GetOrigin::Delete(DeleteRequest { client, key, quorum, deadline: info.deadline });
    let step = end_get(&mut get, progress, &origin, turn);
    Ok((Machine::Get(get, origin), step))
}

pub fn start_list(
    info: RequestInfo,
    client: ClientRequestId,
    request: ListRequest,
    ring: &Ring,
    turn: &mut Turn<'_>,
) -> Result<(Machine, Step), RequestError> {
    turn.replica.check_listing(&request).map_err(|lost| RequestError::Damaged(lost.0))?;
    let (list, progress) = List::start(info, request, ring, turn)?;
    let step = end_list(&list, progress, client, turn);
    Ok((Machine::List(Box::new(list), client), step))
}

/// Sends another node a question for one page.
pub fn start_fetch(
    info: RequestInfo,
    client: ClientRequestId,
    question: (NodeId, ShardMessage),
    turn: &mut Turn<'_>,
) -> Result<(Machine, Step), RequestError> {
    Ok((Machine::Fetch(Box::new(Fetch::start((info, client), question, turn)?)), Step::Waiting))
}

/// Mints a put here if this node is one of its primaries. Forwards it to another primary if this node is
/// none, or if its disk is nearly full. If no primary can be reached, a fallback mints the put, which may be
/// this node. A put that was forwarded here is never forwarded again: this node mints it or refuses it.
pub fn start_put(
    info: RequestInfo,
    origin: PutOrigin,
    request: PutRequest,
    ring: &Ring,
    turn: &mut Turn<'_>,
) -> Result<(Machine, Step), RequestError> {
    if let NewValue::Typed(change) = &request.value {
        check_generation(change, request.key.generation())?;
    }
    if matches!(origin, PutOrigin::Client(_)) && is_better_minted_elsewhere(&request, ring, turn) {
        let forward = Forward::start(info, origin, request, ring, turn)?;
        return Ok((Machine::Forward(Box::new(forward)), Step::Waiting));
    }
    let (put, progress) = Put::start(info, origin, request, ring, turn)?;
    Ok((Machine::Put(put), progress.into()))
}

fn is_better_minted_elsewhere(request: &PutRequest, ring: &Ring, turn: &Turn<'_>) -> bool {
    let (me, partition) = (turn.view.me, ring.partition_of(request.key.token()));
    let properties = turn.view.bucket(request.key.bucket());
    let read_ring = turn.view.placement(ring, partition, None).reads;
    let primaries = read_ring.primaries(partition, properties.fixed.n);
    let healthy =
        |&node: &NodeId| node != me && turn.peers.healthy(turn.view, turn.now.instant, node);
    let any_other = primaries.iter().any(healthy);
    if primaries.contains(&me) {
        let no_room = turn.disk != DiskRoom::Enough && request.value.needs_room();
        return no_room && any_other;
    }
    let mode = request.quorum.mode.or(properties.mutable.quorum.mode).unwrap_or_default();
    let may_stand_in = mode == QuorumMode::Sloppy
        && read_ring.fallbacks(partition, properties.fixed.n).contains(&me);
    any_other || !may_stand_in
}

/// Refuses a change that rests on a dropped bucket (rule 27).
fn check_generation(change: &types::Change, current: Generation) -> Result<(), RequestError> {
    match change.seen.as_ref().and_then(|seen| seen.generation) {
        Some(read) if read != current => Err(RequestError::BucketDropped),
        // A tally carries its writer's whole total.
        Some(read) if read != Generation::FIRST && change.continues_unseen_run() => {
            let why = "this tally continues a total that the counter doesn't have, since its bucket was dropped: go on with a new writer";
            Err(types::TypeError::Invalid(why.to_owned()).into())
        }
        // A blind update can't tell whether the run began before the drop.
        None if current != Generation::FIRST && change.continues_unseen_run() => {
            Err(types::TypeError::Unsure.into())
        }
        _ => Ok(()),
    }
}
