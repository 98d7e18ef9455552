//! Reads the keys listed in log and scan pages. Each key has at most one get in flight, so that the client
//! receives its states in order. A change logged by several replicas is read only once.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::{FeedEvent, OperationTag, Source};
use crate::object::ObjectKey;
use crate::protocol::changes::{Fingerprint, Offset};
use crate::protocol::request::{GetResponse, Operation};
use crate::quorum::{Level, QuorumSettings};
use crate::types::Head;

/// The maximum number of gets in flight.
const MAX_IN_FLIGHT: usize = 128;
/// The maximum total size of the gets in flight, estimated from the last object read.
const MAX_BYTES_IN_FLIGHT: usize = 8 << 20;
/// The reader remembers the last delivered fingerprint of at least this many keys.
const DELIVERED_CACHE_SIZE: usize = 16_384;

/// A page's report that a key has changed, to be confirmed by a get.
#[derive(Clone, Debug)]
pub(super) struct Claim {
    pub(super) offset: Offset,
    /// The fingerprint of the replica's state, if the page includes it.
    pub(super) fingerprint: Option<Fingerprint>,
    /// Whether only this exact state confirms the claim. If the get returns a different state, that state may
    /// still be unsynced, and a crash could lose it without leaving a log entry.
    pub(super) is_exact: bool,
    /// Whether to read all replicas, which repairs any that differ.
    pub(super) reads_all: bool,
    /// The names of the changed members, if only members of a collection have changed.
    pub(super) members: Option<Vec<Bytes>>,
}

#[derive(Debug, Default)]
pub(super) struct Gets {
    /// Whether the client wants only the changed members instead of whole collections.
    pub(super) by_member: bool,
    keys: BTreeMap<ObjectKey, PendingKey>,
    queue: VecDeque<ObjectKey>,
    in_flight: usize,
    /// How many gets may be in flight in addition to the first. Grows while objects are small.
    window: usize,
    pages: BTreeMap<Source, PageProgress>,
    /// The last delivered fingerprint by key hash, as a two-generation cache with the newer map first.
    delivered: [BTreeMap<u128, Fingerprint>; 2],
}

#[derive(Debug, Default)]
struct PendingKey {
    /// The claims that arrived before the current get started.
    active_claims: Vec<(Source, Claim)>,
    queued_claims: Vec<(Source, Claim)>,
}

#[derive(Debug, Default)]
struct PageProgress {
    open_claims: usize,
    first_unconfirmed: Option<Offset>,
}

impl Gets {
    pub(super) fn add(&mut self, source: Source, claims: Vec<(ObjectKey, Claim)>) {
        let mut page = PageProgress::default();
        for (key, claim) in claims {
            if !self.keys.contains_key(&key) {
                if claim
                    .fingerprint
                    .is_some_and(|claimed| claimed.is_implied_by(self.last_delivered(&key)))
                {
                    continue;
                }
                self.queue.push_back(key.clone());
            }
            self.keys.entry(key).or_default().queued_claims.push((source, claim));
            page.open_claims += 1;
        }
        self.pages.insert(source, page);
    }

    pub(super) fn start_gets(&mut self, operations: &mut Vec<(OperationTag, Operation)>) {
        while self.in_flight <= self.window
            && let Some(key) = self.queue.pop_front()
            && let Some(pending) = self.keys.get_mut(&key)
        {
            pending.active_claims = take(&mut pending.queued_claims);
            let r = pending
                .active_claims
                .iter()
                .any(|(_, claim)| claim.reads_all)
                .then_some(Level::All);
            let quorum = QuorumSettings { r, ..QuorumSettings::default() };
            operations.push((
                OperationTag::Get(key.clone()),
                Operation::Get { key, quorum, with_context: true, members: None },
            ));
            self.in_flight += 1;
        }
    }

    /// Handles the response to a get, or `None` if it failed. Returns an event if the state is new to the
    /// client.
    pub(super) fn on_response(
        &mut self,
        key: &ObjectKey,
        response: Option<GetResponse>,
    ) -> Option<FeedEvent> {
        let mut pending = self.keys.remove(key)?;
        self.in_flight -= 1;
        let current = response.as_ref().map(|response| fingerprint(key, response));
        let mut members = self.by_member.then(BTreeSet::new);
        let is_member_claim =
            |(_, claim): &(Source, Claim)| claim.fingerprint == Some(Fingerprint::MEMBER);
        let has_new_member = pending.active_claims.iter().any(is_member_claim);
        let is_confirmed =
            |claim: &Claim| claim.fingerprint.is_some_and(|claimed| claimed.is_implied_by(current));
        let confirmed_early =
            pending.queued_claims.extract_if(.., |(_, claim)| is_confirmed(claim));
        for (source, claim) in pending.active_claims.drain(..).chain(confirmed_early) {
            let page = self.pages.entry(source).or_default();
            page.open_claims -= 1;
            members = members.zip(claim.members.clone()).map(|(mut names, more_names)| {
                names.extend(more_names);
                names
            });
            if current.is_none() || claim.is_exact && !is_confirmed(&claim) {
                let first = page.first_unconfirmed.unwrap_or(claim.offset);
                page.first_unconfirmed = Some(first.min(claim.offset));
            }
        }
        if !pending.queued_claims.is_empty() {
            self.queue.push_back(key.clone());
            self.keys.insert(key.clone(), pending);
        }
        let Some((response, current)) = response.zip(current) else {
            self.window /= 2;
            return None;
        };
        let bytes: usize =
            response.state.siblings().iter().map(|sibling| sibling.content.bytes()).sum();
        self.window =
            (self.window + 1).min(MAX_IN_FLIGHT - 1).min(MAX_BYTES_IN_FLIGHT / bytes.max(1));
        // Every replica reports a changed member. Ignore such reports once the set or map has been replaced.
        let is_typed = Head::from_state(&response.state).value.is_some();
        let has_new_member = has_new_member && is_typed;
        // Don't mark the head as delivered: if it has changed too, a log reports that separately.
        if let Some(members) = members.filter(|_| is_typed) {
            return has_new_member
                .then(|| FeedEvent::Members(key.clone(), response, members.into_iter().collect()));
        }
        let is_new = has_new_member || !current.is_implied_by(self.last_delivered(key));
        if self.delivered[0].len() == DELIVERED_CACHE_SIZE {
            self.delivered[1] = take(&mut self.delivered[0]);
        }
        self.delivered[0].insert(hash(key), current);
        is_new.then(|| FeedEvent::Changed(key.clone(), response))
    }

    /// Removes the pages whose keys have all been read. Returns each page's source and the offset of its
    /// first unconfirmed claim.
    pub(super) fn take_finished(&mut self) -> Vec<(Source, Option<Offset>)> {
        let finished = self.pages.extract_if(.., |_, page| page.open_claims == 0);
        finished.map(|(source, page)| (source, page.first_unconfirmed)).collect()
    }

    fn last_delivered(&self, key: &ObjectKey) -> Option<Fingerprint> {
        let hash = hash(key);
        self.delivered.iter().find_map(|keys| keys.get(&hash)).copied()
    }
}

/// Hashes a key. Its token alone is not enough, because MD5 has known collisions.
fn hash(key: &ObjectKey) -> u128 {
    key.token().get() ^ xxh3_128(key.key().as_bytes())
}

fn fingerprint(key: &ObjectKey, response: &GetResponse) -> Fingerprint {
    if !key.bucket().is_strong() {
        return Fingerprint::from_state(&response.state);
    }
    // The digest of a strong key is its version.
    Fingerprint::with_version(
        &response.state,
        u128::from_be_bytes(*response.digest.as_bytes()) as u64,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_member_claim_is_ignored_for_plain_key() {
        let (mut gets, key) = (Gets::default(), ObjectKey::from_names("b", "k").expect("a name"));
        let (offset, fingerprint) = (Offset { boot: 1, micros: 1 }, Some(Fingerprint::MEMBER));
        let claim = Claim { offset, fingerprint, is_exact: false, reads_all: false, members: None };
        let emitted = [(); 2].map(|()| {
            gets.add(Source::Scan, vec![(key.clone(), claim.clone())]);
            gets.start_gets(&mut Vec::new());
            gets.on_response(&key, Some(GetResponse::unwritten())).is_some()
        });
        assert_eq!(emitted, [true, false]);
    }
}
