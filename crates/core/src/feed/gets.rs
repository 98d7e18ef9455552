//! Reads the keys that pages name: each key by one get at a time, so that the client gets its states in order, and
//! only once for all replicas that have logged the same change.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::{Asked, FeedEvent, Source};
use crate::object::ObjectKey;
use crate::protocol::changes::{Fingerprint, Offset};
use crate::protocol::request::{GetReply, Operation};
use crate::quorum::{Level, QuorumOptions};
use crate::types::Head;

/// How many gets are under way at most, and how many bytes they return together if objects are as large as the last.
const AT_ONCE: usize = 32;
const BYTES_AT_ONCE: usize = 8 << 20;
/// The reader remembers what it last sent for at least this many keys.
const REMEMBERED: usize = 16_384;

/// What a page says about a key.
#[derive(Clone, Debug)]
pub(super) struct Claim {
    pub(super) offset: Offset,
    /// What a replica has; none if the page does not say.
    pub(super) fingerprint: Option<Fingerprint>,
    /// Whether only this very state confirms the claim. Another one may not be on any disk yet, and if a crash takes it
    /// back, no log says so.
    pub(super) is_exact: bool,
    /// Whether to ask all replicas, which repairs those that differ.
    pub(super) asks_all: bool,
    /// If nothing but some members of a collection has changed, their names.
    pub(super) members: Option<Vec<Bytes>>,
}

#[derive(Debug, Default)]
pub(super) struct Gets {
    /// Whether the client wants changed members in place of their collections.
    pub(super) by_member: bool,
    keys: BTreeMap<ObjectKey, Pending>,
    queue: VecDeque<ObjectKey>,
    under_way: usize,
    /// How many further gets may be under way beside the first. It grows as long as objects are small.
    window: usize,
    pages: BTreeMap<Source, Page>,
    /// What the client last got of keys, by their hashes: the newer ones, and the older ones.
    delivered: [BTreeMap<u128, Fingerprint>; 2],
}

#[derive(Debug, Default)]
struct Pending {
    /// The claims from before the present get began.
    read: Vec<(Source, Claim)>,
    waiting: Vec<(Source, Claim)>,
}

#[derive(Debug, Default)]
struct Page {
    open: usize,
    first_unconfirmed: Option<Offset>,
}

impl Gets {
    pub(super) fn add(&mut self, source: Source, claims: Vec<(ObjectKey, Claim)>) {
        let mut page = Page::default();
        for (key, claim) in claims {
            if !self.keys.contains_key(&key) {
                if claim.fingerprint.is_some_and(|it| it.follows_from(self.delivered(&key))) {
                    continue;
                }
                self.queue.push_back(key.clone());
            }
            self.keys.entry(key).or_default().waiting.push((source, claim));
            page.open += 1;
        }
        self.pages.insert(source, page);
    }

    pub(super) fn ask(&mut self, asks: &mut Vec<(Asked, Operation)>) {
        while self.under_way <= self.window
            && let Some(key) = self.queue.pop_front()
            && let Some(pending) = self.keys.get_mut(&key)
        {
            pending.read = take(&mut pending.waiting);
            let r = pending.read.iter().any(|(_, claim)| claim.asks_all).then_some(Level::All);
            let quorum = QuorumOptions { r, ..QuorumOptions::default() };
            asks.push((
                Asked::Get(key.clone()),
                Operation::Get { key, quorum, with_context: true },
            ));
            self.under_way += 1;
        }
    }

    /// Takes the result of a get; none if it has failed. Returns an event if the client lacks something.
    pub(super) fn answered(
        &mut self,
        key: &ObjectKey,
        reply: Option<GetReply>,
    ) -> Option<FeedEvent> {
        let mut pending = self.keys.remove(key)?;
        self.under_way -= 1;
        let found = reply.as_ref().map(|reply| fingerprint(key, reply));
        let mut members = self.by_member.then(BTreeSet::new);
        let is_of_member =
            |(_, claim): &(Source, Claim)| claim.fingerprint == Some(Fingerprint::MEMBER);
        let has_new_member = pending.read.iter().any(is_of_member);
        let is_found = |claim: &Claim| claim.fingerprint.is_some_and(|it| it.follows_from(found));
        let early = pending.waiting.extract_if(.., |(_, claim)| is_found(claim));
        for (source, claim) in pending.read.drain(..).chain(early) {
            let page = self.pages.entry(source).or_default();
            page.open -= 1;
            members = members.zip(claim.members.clone()).map(|(mut all, named)| {
                all.extend(named);
                all
            });
            if found.is_none() || claim.is_exact && !is_found(&claim) {
                let first = page.first_unconfirmed.unwrap_or(claim.offset);
                page.first_unconfirmed = Some(first.min(claim.offset));
            }
        }
        if !pending.waiting.is_empty() {
            self.queue.push_back(key.clone());
            self.keys.insert(key.clone(), pending);
        }
        let Some((reply, found)) = reply.zip(found) else {
            self.window /= 2;
            return None;
        };
        let bytes: usize = reply.state.siblings().iter().map(|it| it.content.bytes()).sum();
        self.window = (self.window + 1).min(AT_ONCE - 1).min(BYTES_AT_ONCE / bytes.max(1));
        // Each replica reports a changed member. That is no news once the set or map has been replaced.
        let is_typed = Head::of(&reply.state).value.is_some();
        let has_new_member = has_new_member && is_typed;
        // The head does not count as delivered then: if it has changed, a log says so.
        if let Some(members) = members.filter(|_| is_typed) {
            return has_new_member
                .then(|| FeedEvent::Members(key.clone(), reply, members.into_iter().collect()));
        }
        let is_new = has_new_member || !found.follows_from(self.delivered(key));
        if self.delivered[0].len() == REMEMBERED {
            self.delivered[1] = take(&mut self.delivered[0]);
        }
        self.delivered[0].insert(hash(key), found);
        is_new.then(|| FeedEvent::Changed(key.clone(), reply))
    }

    /// The pages whose keys were all read, each with the offset of its first claim that was not confirmed.
    pub(super) fn take_finished(&mut self) -> Vec<(Source, Option<Offset>)> {
        let finished = self.pages.extract_if(.., |_, page| page.open == 0);
        finished.map(|(source, page)| (source, page.first_unconfirmed)).collect()
    }

    fn delivered(&self, key: &ObjectKey) -> Option<Fingerprint> {
        let hash = hash(key);
        self.delivered.iter().find_map(|keys| keys.get(&hash)).copied()
    }
}

/// The token alone would not do: keys with the same MD5 are known.
fn hash(key: &ObjectKey) -> u128 {
    key.token().get() ^ xxh3_128(key.key().as_bytes())
}

fn fingerprint(key: &ObjectKey, reply: &GetReply) -> Fingerprint {
    if !key.bucket().is_strong() {
        return Fingerprint::of(&reply.state);
    }
    // The digest of a strong key is its version.
    Fingerprint::with_version(&reply.state, u128::from_be_bytes(*reply.digest.as_bytes()) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_claim_about_a_member_is_no_news_for_a_key_without_members() {
        let (mut gets, key) = (Gets::default(), ObjectKey::named("b", "k").expect("a name"));
        let (offset, fingerprint) = (Offset { boot: 1, micros: 1 }, Some(Fingerprint::MEMBER));
        let claim = Claim { offset, fingerprint, is_exact: false, asks_all: false, members: None };
        let news = [(); 2].map(|()| {
            gets.add(Source::Scan, vec![(key.clone(), claim.clone())]);
            gets.ask(&mut Vec::new());
            gets.answered(&key, Some(GetReply::unwritten())).is_some()
        });
        assert_eq!(news, [true, false]);
    }
}
