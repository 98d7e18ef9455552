//! The acceptor role: serves proposers' requests for the strong keys that this node owns.
//!
//! An owner that has lost a partition's data can't vote on its keys until it has recovered (safety rule 19).
//! Meanwhile it stays silent, as if it were unreachable.

use bytes::{Buf, Bytes};

use super::{Host, StrongKeys};
use crate::identity::NodeId;
use crate::object::ObjectKey;
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::{DiskLevel, Ticket};
use crate::protocol::message::{RequestId, ShardMessage};
use crate::protocol::store::{Batch, KeyRange, Keyspace, ReadStore, StoreError};
use crate::replica::{MAX_BALLOT_LEAD, Waiter};
use crate::ring::transfer::Epoch;
use crate::ring::view::View;
use crate::shard::partition_of;
use crate::step::StepContext;
use crate::strong::{self, Acceptor, AcceptorAction, EncodedStrong, PaxosResponse};
use crate::token::Partition;

const CEILING_PREFIX: &[u8] = b"ceiling/";
/// The largest state that a node with a critically full disk writes again under a new ballot.
const MAX_REWRITE_BYTES: usize = 4096;

/// The return address of a Paxos request.
#[derive(Clone, Copy, Debug)]
pub(in crate::shard) struct Requester {
    pub(in crate::shard) node: NodeId,
    /// The proposer at that node.
    pub(in crate::shard) request: RequestId,
    /// The proposer's sequence number for the request.
    pub(in crate::shard) number: u64,
}

/// A Paxos request received from a proposer.
#[derive(Clone, Debug)]
pub(in crate::shard) struct IncomingPaxos {
    pub(in crate::shard) requester: Requester,
    pub(in crate::shard) epoch: Epoch,
    pub(in crate::shard) round: CollectRound,
    pub(in crate::shard) key: ObjectKey,
    pub(in crate::shard) body: strong::PaxosRequest,
}

/// An unsynced ceiling, and the requests waiting for it.
#[derive(Clone, Debug)]
pub(super) struct PendingCeiling {
    ticket: Ticket,
    ceiling: u64,
    requests: Vec<IncomingPaxos>,
}

impl StrongKeys {
    /// Responds to a proposer, either immediately or after a sync.
    pub(in crate::shard) fn on_paxos_request(
        &mut self,
        incoming: IncomingPaxos,
        host: &mut Host<'_, '_>,
    ) {
        let partition = partition_of(host.view(), &incoming.key);
        if let Some(epoch) = required_epoch(host.view(), partition, incoming.epoch) {
            return self.respond(incoming.requester, Err(epoch), host);
        }
        if !host.can_vote(partition)
            || host.view().ring_version() < incoming.epoch.ring
            || host.view().lifecycles.check(&incoming.key).is_err()
        {
            return;
        }
        let cx = host.cx();
        if let strong::PaxosRequest::Prepare(_) | strong::PaxosRequest::Accept { .. } =
            incoming.body
        {
            self.laggards.on_proposal(&incoming.key, incoming.requester.node, &cx);
        }
        let StepContext { replica, store, out, disk, .. } = cx;
        let round = required_round(&incoming.body, replica.rounds.get(partition));
        replica.advance_round(partition, incoming.round.max(round), out);
        let collected = replica.rounds.get(partition);
        let is_copy = matches!(incoming.body, strong::PaxosRequest::Copy(_));
        if is_copy && incoming.round < collected {
            // The copied state may have been collected since it was read (rule 13).
            return;
        }
        let Ok(current) = replica.read_strong(&incoming.key, store, out) else { return };
        if disk == DiskLevel::Critical && needs_space(&incoming.body, &current.newest) {
            return;
        }
        let store_key = incoming.key.store_key();
        let ticket = match self.acceptor.on_request(
            store_key.as_bytes(),
            &incoming.body,
            &current,
            collected.0,
        ) {
            AcceptorAction::Respond(response) => {
                return self.respond(incoming.requester, Ok(response), host);
            }
            AcceptorAction::Write(state) => {
                let result = replica.write_strong(&incoming.key, &state, current, store, out);
                let Ok(ticket) = result else { return };
                ticket
            }
            AcceptorAction::AwaitSync => match replica.strong_ticket(&incoming.key) {
                Some(ticket) => ticket,
                None => return self.respond(incoming.requester, Ok(PaxosResponse::Accepted), host),
            },
            AcceptorAction::RaiseCeiling(ceiling) => {
                return self.raise_ceiling(ceiling, incoming, host);
            }
            AcceptorAction::Ignore => return,
        };
        if !is_copy {
            let IncomingPaxos { requester: Requester { node, request, number }, epoch, .. } =
                incoming;
            let waiter = Waiter::Proposer { node, request, number, partition, epoch };
            replica.commits.wait(ticket, waiter);
        }
    }

    /// Acknowledges a proposer's state once it is on disk. Rechecks `epoch` first, because the voters may
    /// have changed during the sync and the proposer must not reach a majority without the new ones.
    pub(in crate::shard) fn on_state_synced(
        &mut self,
        requester: Requester,
        partition: Partition,
        epoch: Epoch,
        host: &mut Host<'_, '_>,
    ) {
        let required = required_epoch(host.view(), partition, epoch);
        self.respond(requester, required.map_or(Ok(PaxosResponse::Accepted), Err), host);
    }

    fn respond(
        &mut self,
        requester: Requester,
        result: Result<PaxosResponse, Epoch>,
        host: &mut Host<'_, '_>,
    ) {
        let Requester { node, request, number } = requester;
        if node == host.view().me {
            return self.on_paxos_response(request, node, number, result, host);
        }
        let mark = host.mark_for(node);
        host.cx().send(
            node,
            ShardMessage::PaxosResponse { request, number, response: Box::new(result), mark },
        );
    }

    /// Persists a higher ceiling. No ballot above the current ceiling is promised until the new one is on
    /// disk.
    fn raise_ceiling(&mut self, ceiling: u64, incoming: IncomingPaxos, host: &mut Host<'_, '_>) {
        if let Some(pending) = &mut self.pending_ceiling {
            return pending.requests.push(incoming);
        }
        let mut batch = Batch::new();
        let value = Bytes::copy_from_slice(&ceiling.to_be_bytes());
        batch.put(Keyspace::Meta, ceiling_key(host.shard_index()), value);
        let cx = host.cx();
        let ticket = cx.replica.commits.write(batch, cx.out);
        self.pending_ceiling = Some(PendingCeiling { ticket, ceiling, requests: vec![incoming] });
    }

    /// Applies the pending ceiling if it is now on disk, and serves the requests that waited for it.
    pub(in crate::shard) fn on_synced(&mut self, synced: Ticket, host: &mut Host<'_, '_>) {
        let Some(raised) = self.pending_ceiling.take_if(|pending| pending.ticket <= synced) else {
            return;
        };
        self.acceptor.raise_ceiling(raised.ceiling);
        for incoming in raised.requests {
            self.on_paxos_request(incoming, host);
        }
    }

    /// Loads the previous run's ceiling; all rounds up to it count as promised. The shard count may have
    /// changed, so the highest ceiling of any shard is used.
    pub(in crate::shard) fn load(&mut self, store: &dyn ReadStore) -> Result<(), StoreError> {
        let mut highest = 0;
        for row in store.scan(Keyspace::Meta, &KeyRange::for_prefix(CEILING_PREFIX), usize::MAX)? {
            highest = highest.max(row.value?.try_get_u64().unwrap_or_default());
        }
        self.acceptor = Acceptor::from_ceiling(highest);
        Ok(())
    }
}

/// Returns the required epoch if the proposer's is stale. With an older ring, the proposer might contact
/// nodes that no longer vote.
fn required_epoch(view: &View, partition: Partition, proposer_epoch: Epoch) -> Option<Epoch> {
    let ring = view.ring.as_ref()?.version;
    let transition = view.transition.as_ref().filter(|change| change.to().version == ring);
    let oldest = match transition {
        // The partition had the same owners in the previous ring.
        Some(change) if change.level(partition).is_none() => change.from().version,
        Some(_) | None => ring,
    };
    if proposer_epoch.ring < oldest {
        return Some(view.epoch(partition));
    }
    view.refuses_write(partition, proposer_epoch)
}

/// The collection round to advance to before serving a request. Ballots must stay close to the round, because
/// a node that has lost its store uses the round to bound its forgotten promises.
fn required_round(body: &strong::PaxosRequest, current: CollectRound) -> CollectRound {
    let ballot = match body {
        strong::PaxosRequest::Prepare(ballot) => *ballot,
        strong::PaxosRequest::Accept { state, .. } => state.ballot(),
        _ => return CollectRound::default(),
    };
    let is_far_ahead = ballot.round > current.0.saturating_add(MAX_BALLOT_LEAD / 2);
    if is_far_ahead { CollectRound(ballot.round - 1) } else { CollectRound::default() }
}

/// Whether a request would store a value. A new ballot for a small, unchanged one doesn't count: reads and moves
/// need that during a ring change, which may be the node's only way to gain space.
fn needs_space(body: &strong::PaxosRequest, current: &EncodedStrong) -> bool {
    let strong::PaxosRequest::Accept { state, .. } = body else { return false };
    let is_small_rewrite =
        state.encoded().as_bytes().len() <= MAX_REWRITE_BYTES && state.is_visibly_equal(current);
    !is_small_rewrite && state.decode().is_ok_and(|state| state.value().is_some())
}

fn ceiling_key(shard: u8) -> Bytes {
    [CEILING_PREFIX, &[shard]].concat().into()
}
