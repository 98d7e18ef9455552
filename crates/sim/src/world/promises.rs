//! Checks what the owners of strong keys tell other nodes (rule 21), for the checker `bounds`. Clients notice a broken
//! promise only if two proposers meet at that moment.

use std::collections::BTreeMap;

use stator_core::object::{Ballot, ObjectKey};
use stator_core::protocol::effect::{Effect, Input};
use stator_core::protocol::message::{RequestId, ShardMessage};
use stator_core::ring::RingVersion;
use stator_core::strong::{PaxosRequest, PaxosResponse};

use super::World;
use crate::event::Process;
use crate::witness::{durable_strong, sent};

/// An owner of a key in one ring. A node that owns the key again later may have lost its store in between.
type Owner = (usize, RingVersion, ObjectKey);

#[derive(Debug, Default)]
pub(super) struct Promises {
    /// The highest ballot that each owner has promised, in any of its starts and with any store.
    highest: BTreeMap<Owner, Ballot>,
    /// Unanswered questions, by owner, proposer and number.
    in_flight: BTreeMap<(Process, RequestId, u64), Proposal>,
}

#[derive(Debug)]
struct Proposal {
    owner: Owner,
    ballot: Ballot,
    /// What the owner promises if it agrees.
    next: Ballot,
    /// Whether the owner had promised more when the question arrived.
    is_outbid: bool,
}

impl World {
    pub(super) fn judge_promises(&mut self, at: Process, input: &Input, effects: &[Effect]) {
        if let Input::Peer { message, .. } = input {
            self.promises.note(at, message);
        }
        for message in sent(effects) {
            let ShardMessage::PaxosResponse { request, number, response: answer, .. } = message
            else {
                continue;
            };
            let proposal = self.promises.in_flight.remove(&(at, *request, *number));
            let (Some(proposal), Ok(PaxosResponse::State { .. } | PaxosResponse::Accepted)) =
                (proposal, &**answer)
            else {
                continue;
            };
            if proposal.is_outbid {
                self.amiss(at.node, "agreed to a ballot below one that it had promised");
            }
            let (_, _, key) = &proposal.owner;
            if **answer == Ok(PaxosResponse::Accepted)
                && durable_strong(&self.nodes[at.node].disk, key)
                    .is_none_or(|state| state.ballot < proposal.ballot)
            {
                self.amiss(at.node, "accepted a state of a strong key that is not on its disk");
            }
            let highest = self.promises.highest.entry(proposal.owner).or_default();
            *highest = proposal.next.max(*highest);
        }
    }

    /// Checks that a majority has on disk what a client is shown of a key that is never deleted.
    pub(super) fn judge_shown(&mut self, key: &ObjectKey, version: u64) {
        // A late answer may be that of former owners.
        if self.is_elastic() || version == 0 {
            return;
        }
        let owners = self.owners_of(key);
        let has_it = |&place: &usize| {
            let state = durable_strong(&self.nodes[place].disk, key);
            self.struck == Some(place) || state.is_some_and(|state| state.version >= version)
        };
        let places = owners.iter().map(|&owner| self.layout.place_of(owner));
        if 2 * places.filter(has_it).count() <= owners.len() {
            let what =
                format!("version {version} of {key} was shown before a majority had it on disk");
            self.history.amiss.push(what);
        }
    }
}

impl Promises {
    fn note(&mut self, at: Process, message: &ShardMessage) {
        let ShardMessage::Paxos { request, number, epoch, key, body: question, .. } = message
        else {
            return;
        };
        let (ballot, next) = match &**question {
            PaxosRequest::Prepare(ballot) => (*ballot, *ballot),
            PaxosRequest::Accept { state, next } => (state.ballot(), *next),
            PaxosRequest::Read | PaxosRequest::ReadBallot | PaxosRequest::Copy(_) => return,
        };
        let owner = (at.node, epoch.ring, key.clone());
        let is_outbid = self.highest.get(&owner).is_some_and(|highest| ballot < *highest);
        // Of a question that arrives twice, the first may still be answered.
        let proposal = Proposal { owner, ballot, next, is_outbid };
        self.in_flight.entry((at, *request, *number)).or_insert(proposal);
    }
}
