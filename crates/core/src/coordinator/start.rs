//! Starts requests: chooses the machine for each, and the node that mints a put.

use crate::identity::NodeId;
use crate::protocol::effect::DiskRoom;
use crate::protocol::request::{
    ClientRequest, NewValue, Operation, Precedence, PutRequest, RequestError,
};
use crate::quorum::QuorumMode;
use crate::ring::Ring;

use super::DeleteRequest;
use super::GetOrigin;
use super::Machine;
use super::PutOrigin;
use super::RequestInfo;
use super::Step;
use super::changes::FetchChanges;
use super::forward::Forward;
use super::get::Get;
use super::list::List;
use super::machine::{end_get, end_list};
use super::put::Put;
use crate::turn::Turn;

/// Starts a client's request. An error is the complete answer: nothing was sent.
pub fn start_client(
    info: RequestInfo,
    request: ClientRequest,
    ring: &Ring,
    turn: &mut Turn<'_>,
) -> Result<(Machine, Step), RequestError> {
    let client = request.id;
    match request.operation {
        Operation::Put(asked) => start_put(info, PutOrigin::Client(client), asked, ring, turn),
        Operation::Get { key, quorum } => {
            turn.replica.check_not_lost(&key).map_err(|lost| RequestError::Damaged(lost.0))?;
            let origin = GetOrigin::Client(client);
            let (get, progress) = Get::start(info, key, &quorum, ring, turn)?;
            let step = end_get(&get, progress, &origin, turn);
            Ok((Machine::Get(get, origin), step))
        }
        // A lost value can't be read first, and any tombstone replaces it.
        Operation::Delete { key, quorum } if turn.replica.is_lost(&key) => {
            let (value, precedence) = (NewValue::Tombstone, Precedence::Newest);
            let asked = PutRequest { key, context: None, value, quorum, precedence };
            start_put(info, PutOrigin::Client(client), asked, ring, turn)
        }
        Operation::Delete { key, quorum } => {
            let (get, progress) = Get::start(info, key.clone(), &quorum, ring, turn)?;
            let asked = DeleteRequest { client, key, quorum, deadline: info.deadline };
            let origin = GetOrigin::Delete(asked);
            let step = end_get(&get, progress, &origin, turn);
            Ok((Machine::Get(get, origin), step))
        }
        // Not reached: `Shard::begin_client` starts strong requests.
        Operation::Strong(_) => Err(RequestError::NotMember),
        Operation::Changes(asked) => {
            let fetch = FetchChanges::start((info, client), asked, turn)?;
            Ok((Machine::Changes(fetch), Step::Waiting))
        }
        Operation::List(asked) => {
            turn.replica.check_listing(&asked).map_err(|lost| RequestError::Damaged(lost.0))?;
            let (list, progress) = List::start(info, asked, ring, turn)?;
            let step = end_list(&list, progress, client, turn);
            Ok((Machine::List(list, client), step))
        }
    }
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
    if matches!(origin, PutOrigin::Client(_)) && is_better_minted_elsewhere(&request, ring, turn) {
        let forward = Forward::start(info, origin, request, ring, turn)?;
        return Ok((Machine::Forward(forward), Step::Waiting));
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
