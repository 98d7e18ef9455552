//! The Paxos acceptor, which tracks an owner's promises and decides which states to accept.
//!
//! Promises are kept in memory. Before responding, the node persists a *ceiling* above every round that it
//! has promised or accepted. After a restart, all rounds up to the ceiling count as promised for every key. A
//! promise therefore needs no sync, yet survives a crash.

use bytes::Bytes;

use super::{EncodedStrong, PaxosRequest, PaxosResponse};
use crate::collections::{KeyHasher, Table};
use crate::object::Ballot;

/// The increment by which the ceiling is raised, and so the jump in versions on each restart.
///
/// After a restore, versions continue from the current time in microseconds, so they must not overtake the
/// clock. One step corresponds to 4 ms, which is less than any restart takes.
const CEILING_STEP: u64 = 1 << 12;
/// Maximum number of promises kept. Beyond it, they are replaced by the highest one, which then applies to
/// all keys.
const MAX_PROMISES: usize = 1 << 16;

/// The promises of a shard, and its ceiling.
#[derive(Clone, Debug, Default)]
pub struct Acceptor {
    /// Promised ballots, by store key.
    promises: Table<Bytes, Ballot>,
    /// The minimum promise, which applies to all keys.
    floor: Ballot,
    /// The ceiling that is on disk.
    ceiling: u64,
}

/// An owner's newest and durable states of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalState {
    pub newest: EncodedStrong,
    /// The state on disk, which excludes unsynced writes.
    pub durable: EncodedStrong,
}

/// The action that an owner takes for a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AcceptorAction {
    Respond(PaxosResponse),
    /// Write this state, and respond with [`PaxosResponse::Accepted`] once it is on disk.
    Write(EncodedStrong),
    /// The state was already written. Respond with [`PaxosResponse::Accepted`] once it is on disk.
    AwaitSync,
    /// Persist this ceiling, call [`Acceptor::raise_ceiling`], and retry the request.
    RaiseCeiling(u64),
    /// Drop the request without a response.
    Ignore,
}

impl Acceptor {
    pub(crate) fn new(hasher: KeyHasher) -> Self {
        Self { promises: Table::with_hasher(hasher), ..Self::default() }
    }

    /// Restores an acceptor from its saved ceiling after a restart.
    pub fn from_ceiling(ceiling: u64) -> Self {
        Self { floor: Ballot::last_of(ceiling), ceiling, ..Self::default() }
    }

    pub const fn ceiling(&self) -> u64 {
        self.ceiling
    }

    /// Raises the ceiling to a value that is now on disk.
    pub fn raise_ceiling(&mut self, ceiling: u64) {
        self.ceiling = self.ceiling.max(ceiling);
    }

    /// Handles a request for a store key. Ballot rounds up to `collected` count as promised, because
    /// collection may have dropped the states accepted in them (rule 13).
    pub fn on_request(
        &mut self,
        key: &Bytes,
        request: &PaxosRequest,
        local: &LocalState,
        collected: u64,
    ) -> AcceptorAction {
        let (ballot, next) = match request {
            PaxosRequest::ReadBallot if !local.durable.is_legacy() => {
                return AcceptorAction::Respond(PaxosResponse::Ballot(local.durable.ballot()));
            }
            // A ballot doesn't identify a legacy object, so return the full state.
            PaxosRequest::Read | PaxosRequest::ReadBallot => {
                return respond_with_state(&local.durable, true);
            }
            PaxosRequest::Copy(state) if state.ballot() <= local.newest.ballot() => {
                return AcceptorAction::Ignore;
            }
            PaxosRequest::Copy(state) if state.ballot().round > self.ceiling => {
                return AcceptorAction::RaiseCeiling(state.ballot().round + CEILING_STEP);
            }
            PaxosRequest::Copy(state) => return AcceptorAction::Write(state.clone()),
            PaxosRequest::Prepare(ballot) => (*ballot, *ballot),
            PaxosRequest::Accept { state, next } => (state.ballot(), *next),
        };
        // The stored state's ballot counts as promised.
        let promised = self.promises.get(key).copied().unwrap_or_default();
        let floor = self.floor.max(Ballot::last_of(collected));
        let highest = promised.max(floor).max(local.newest.ballot());
        if ballot < highest {
            return AcceptorAction::Respond(PaxosResponse::Outbid(highest));
        }
        if next.round > self.ceiling {
            return AcceptorAction::RaiseCeiling(next.round + CEILING_STEP);
        }
        self.promise(key, promised.max(next));
        match request {
            PaxosRequest::Accept { state, .. } if ballot > local.newest.ballot() => {
                AcceptorAction::Write(state.clone())
            }
            PaxosRequest::Accept { .. } => AcceptorAction::AwaitSync,
            _ => respond_with_state(&local.newest, local.newest == local.durable),
        }
    }

    fn promise(&mut self, key: &Bytes, ballot: Ballot) {
        if let Some(promised) = self.promises.get_mut(key) {
            *promised = ballot;
            return;
        }
        if self.promises.len() >= MAX_PROMISES {
            let evicted = self.promises.take();
            self.floor = self.floor.max(*evicted.max_value().expect("the table was full"));
        }
        // Copy the key, since it may be a slice that keeps a whole message alive.
        self.promises.insert(Bytes::copy_from_slice(key), ballot);
    }
}

/// Responds with a state. If it can't be decoded, the owner stays silent, as if it were unreachable.
fn respond_with_state(state: &EncodedStrong, is_durable: bool) -> AcceptorAction {
    state.decode().map_or(AcceptorAction::Ignore, |state| {
        AcceptorAction::Respond(PaxosResponse::State { state, is_durable })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::StrongState;

    const fn ballot(round: u64) -> Ballot {
        Ballot { round, draw: 1 }
    }

    fn accept(round: u64) -> PaxosRequest {
        let state = StrongState { ballot: ballot(round), ..StrongState::default() };
        PaxosRequest::Accept { state: EncodedStrong::from_state(&state), next: ballot(round + 1) }
    }

    /// After a crash or a repair, the stored state may be the only record of an accept.
    #[test]
    fn stored_ballot_counts_as_promised() {
        let mut acceptor = Acceptor::default();
        acceptor.raise_ceiling(100);
        let newest = StrongState { ballot: ballot(5), ..StrongState::default() };
        let local =
            LocalState { newest: EncodedStrong::from_state(&newest), ..LocalState::default() };
        let key = Bytes::from_static(b"k");
        for stale_request in [PaxosRequest::Prepare(ballot(4)), accept(4)] {
            let action = acceptor.on_request(&key, &stale_request, &local, 0);
            assert_eq!(action, AcceptorAction::Respond(PaxosResponse::Outbid(ballot(5))));
        }
        assert!(matches!(
            acceptor.on_request(&key, &accept(6), &local, 0),
            AcceptorAction::Write(_)
        ));
    }

    /// Otherwise a long-delayed accept could resurrect a key whose tombstone was collected.
    #[test]
    fn rejects_ballots_of_collected_rounds() {
        let mut acceptor = Acceptor::default();
        acceptor.raise_ceiling(100);
        let (key, local) = (Bytes::from_static(b"k"), LocalState::default());
        let action = acceptor.on_request(&key, &accept(7), &local, 7);
        assert_eq!(action, AcceptorAction::Respond(PaxosResponse::Outbid(Ballot::last_of(7))));
        assert!(matches!(
            acceptor.on_request(&key, &accept(8), &local, 7),
            AcceptorAction::Write(_)
        ));
    }
}
