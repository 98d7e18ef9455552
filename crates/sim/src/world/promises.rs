//! Checks the Paxos responses of strong key owners directly (safety rule 21), because clients would notice a
//! broken promise only if two proposers raced at that moment. Violations are reported under `bounds`.

use std::collections::BTreeMap;

use stator_core::object::{Ballot, ObjectKey};
use stator_core::protocol::effect::{Effect, Input};
use stator_core::protocol::message::{RequestId, ShardMessage};
use stator_core::ring::RingVersion;
use stator_core::strong::{PaxosRequest, PaxosResponse};
use stator_core::time::Instant;

use super::World;
use crate::event::Process;
use crate::inspect::{durable_strong, sent_messages};

/// A key's owner in one ring version. Promises are tracked per ring, because a node that regains a key may
/// have lost its store in between.
type Owner = (usize, RingVersion, ObjectKey);

#[derive(Debug, Default)]
pub(super) struct Promises {
    /// The highest ballot that each owner has promised, across restarts and store losses.
    highest: BTreeMap<Owner, Ballot>,
    /// Pending proposals, by owner, proposer and number.
    in_flight: BTreeMap<(Process, RequestId, u64), Proposal>,
}

#[derive(Debug)]
struct Proposal {
    owner: Owner,
    ballot: Ballot,
    /// The ballot that the owner promises if it agrees.
    next: Ballot,
    /// Whether the owner had promised a higher ballot when the request arrived.
    is_outbid: bool,
}

impl World {
    pub(super) fn check_promises(&mut self, process: Process, input: &Input, effects: &[Effect]) {
        if let Input::Peer { message, .. } = input {
            self.promises.record(process, message);
        }
        for message in sent_messages(effects) {
            let ShardMessage::PaxosResponse { request, number, response, .. } = message else {
                continue;
            };
            let proposal = self.promises.in_flight.remove(&(process, *request, *number));
            let (Some(proposal), Ok(PaxosResponse::State { .. } | PaxosResponse::Accepted)) =
                (proposal, &**response)
            else {
                continue;
            };
            if proposal.is_outbid {
                self.report_violation(
                    process.node,
                    "agreed to a ballot below one that it had promised",
                );
            }
            let (_, _, key) = &proposal.owner;
            if **response == Ok(PaxosResponse::Accepted)
                && durable_strong(&self.nodes[process.node].disk, key)
                    .is_none_or(|state| state.ballot < proposal.ballot)
            {
                self.report_violation(
                    process.node,
                    "accepted a state of a strong key that is not on its disk",
                );
            }
            let highest = self.promises.highest.entry(proposal.owner).or_default();
            *highest = proposal.next.max(*highest);
        }
    }

    /// Checks that a version returned to a client is durable on a majority. Valid only for keys that are
    /// never deleted.
    pub(super) fn check_returned_version(
        &mut self,
        key: &ObjectKey,
        version: u64,
        started_at: Instant,
    ) {
        // If rings change, a late response may come from former owners.
        if self.is_elastic() || version == 0 {
            return;
        }
        let owners = self.owners_of(key);
        let has_version = |&index: &usize| {
            let state = durable_strong(&self.nodes[index].disk, key);
            // The disk may have been wiped while the response was on its way.
            self.data_loss_node == Some(index)
                || self.lost_site == Some(self.layout.sites[index])
                    && self.data_loss_at >= started_at
                || state.is_some_and(|state| state.version >= version)
        };
        let indices = owners.iter().map(|&owner| self.layout.index_of(owner));
        if 2 * indices.filter(has_version).count() <= owners.len() {
            let violation =
                format!("version {version} of {key} was returned before a majority had it on disk");
            self.history.violations.push(violation);
        }
    }
}

impl Promises {
    fn record(&mut self, process: Process, message: &ShardMessage) {
        let ShardMessage::Paxos { request, number, epoch, key, body, .. } = message else {
            return;
        };
        let (ballot, next) = match &**body {
            PaxosRequest::Prepare(ballot) => (*ballot, *ballot),
            PaxosRequest::Accept { state, next } => (state.ballot(), *next),
            PaxosRequest::Read | PaxosRequest::ReadBallot | PaxosRequest::Copy(_) => return,
        };
        let owner = (process.node, epoch.ring, key.clone());
        let is_outbid = self.highest.get(&owner).is_some_and(|highest| ballot < *highest);
        // Keep the first of two duplicate requests, since it may still get a response.
        let proposal = Proposal { owner, ballot, next, is_outbid };
        self.in_flight.entry((process, *request, *number)).or_insert(proposal);
    }
}
