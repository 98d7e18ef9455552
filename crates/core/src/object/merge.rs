//! The two ways in which states change: a put at the minting replica (rule 4, contexts) and the merge of
//! two states (rule 5, merging). In last-write-wins buckets, both keep only one version (rule 7).

use super::entry::Entry;
use super::state::{ConflictRule, Content, ObjectState, Sibling};
use crate::object::context::Context;
use crate::time::Stamp;
use crate::version::{Dot, VersionVector};

impl ObjectState {
    /// Applies a write (rule 4): removes the siblings that the writer's context covers, and adds the new
    /// one. The new vector covers everything that the state and the writer had seen, and the new dot.
    ///
    /// The new dot must be fresh: just minted, under an actor id whose holder remembers this whole state (rule 1).
    pub fn write(&mut self, rule: ConflictRule, context: &Context, new: Sibling) {
        self.rule = self.rule.max(rule);
        self.entries.retain(|entry| !context.covers(entry.dot));
        self.write_beside_entries(context, new);
    }

    pub(crate) fn write_beside_entries(&mut self, context: &Context, new: Sibling) {
        debug_assert!(!self.vector.covers(new.dot), "the dot {:?} is not fresh", new.dot);
        let is_outranked = |sibling: &Sibling| {
            self.rule == ConflictRule::LastWriteWins
                && (sibling.stamp, sibling.dot) < (new.stamp, new.dot)
        };
        self.siblings.retain(|sibling| !is_outranked(sibling) && !context.covers(sibling.dot));
        self.vector.join(&context.vector);
        self.vector.see(new.dot);
        let at = self.siblings.partition_point(|sibling| sibling.dot < new.dot);
        self.siblings.insert(at, new);
        self.drop_overwritten();
    }

    /// Begins the write of a typed object with a fresh dot, which shows that the write was seen even if it only removes.
    pub(crate) fn begin_typed_write(&mut self, rule: ConflictRule, dot: Dot) {
        self.rule = self.rule.max(rule);
        self.vector.see(dot);
        self.drop_overwritten();
    }

    /// Adds an entry with a fresh dot.
    pub(crate) fn add_entry(&mut self, new: Entry) {
        self.vector.see(new.dot);
        let at = self.entries.partition_point(|entry| entry.dot < new.dot);
        self.entries.insert(at, new);
    }

    /// Removes some entries and returns them. The vector still covers them, so they don't come back.
    pub(crate) fn take_entries(&mut self, goes: impl Fn(&Entry) -> bool) -> Vec<Entry> {
        self.entries.extract_if(.., |entry| goes(entry)).collect()
    }

    /// Removes all other siblings. The vector still covers them, so they don't come back.
    pub(crate) fn keep_siblings(&mut self, dots: &[Dot]) {
        assert_eq!(self.rule, ConflictRule::Siblings, "last-write-wins ignores the vector");
        self.siblings.retain(|sibling| dots.contains(&sibling.dot));
    }

    /// Removes tombstones that stand beside a typed value. Where the last write wins, the tombstone stays as its floor.
    pub(crate) fn drop_tombstones(&mut self) {
        if self.rule == ConflictRule::Siblings {
            self.siblings.retain(|sibling| sibling.content != Content::Tombstone);
        }
    }

    /// Where the last write wins, the stamp of the plain value or tombstone. It has replaced all entries up to there.
    pub fn overwritten_upto(&self) -> Option<Stamp> {
        self.siblings
            .first()
            .map(|it| it.stamp)
            .filter(|_| self.rule == ConflictRule::LastWriteWins)
    }

    /// Merges what two replicas know (rule 5). A sibling stays if both have it, or if one has it and the
    /// other has not seen it. Commutative, associative and idempotent.
    pub fn merge(self, other: Self) -> Self {
        let rule = self.rule.max(other.rule);
        let vectors = (&self.vector, &other.vector);
        // Last-write-wins compares only (stamp, actor). If coverage counted as well, one
        // version could cover the other and be outranked by it, and both would vanish (rule 7).
        let keeps_all = rule == ConflictRule::LastWriteWins;
        let siblings = joined(
            (self.siblings, other.siblings),
            vectors,
            keeps_all,
            |it| it.dot,
            Sibling::is_stripped,
        );
        let entries = joined((self.entries, other.entries), vectors, false, |it| it.dot, |_| false);
        let mut vector = self.vector;
        vector.join(&other.vector);
        let mut merged = Self { rule, siblings, vector, entries };
        merged.drop_overwritten();
        merged
    }

    /// Whether a merge with `other` would leave this state unchanged. Comparing the versions is enough,
    /// since a dot names only one value.
    pub fn supersedes(&self, other: &Self) -> bool {
        if other.rule > self.rule || !self.vector.includes(&other.vector) {
            return false;
        }
        if !self.entries.is_empty() || !other.entries.is_empty() {
            return self.clone().merge(other.clone()) == *self;
        }
        if self.rule == ConflictRule::LastWriteWins {
            let rank = |sibling: &Sibling| (sibling.stamp, sibling.dot);
            return other.siblings.iter().map(rank).max() <= self.siblings.iter().map(rank).max();
        }
        let stays = |ours: &Sibling| {
            let same = other.siblings.binary_search_by_key(&ours.dot, |theirs| theirs.dot);
            same.is_ok() || !other.vector.covers(ours.dot)
        };
        // Any other sibling in `other` is covered by this state's vector, and a merge drops it.
        self.siblings.iter().all(stays)
    }

    /// In a last-write-wins object, keeps only the version with the highest (stamp, actor) (rule 7), and the entries
    /// that are newer (rule 24).
    fn drop_overwritten(&mut self) {
        if self.rule == ConflictRule::LastWriteWins && self.siblings.len() > 1 {
            let newest = self.siblings.drain(..).max_by_key(|sibling| (sibling.stamp, sibling.dot));
            self.siblings.extend(newest);
        }
        if let Some(upto) = self.overwritten_upto() {
            self.entries.retain(|entry| entry.stamp > upto || entry.cell.is_marker());
        }
    }
}

/// Joins two lists that are sorted by dot. An item that only one has stays if the other's vector has not seen it. A
/// value wins over its stripped copy, so that one wrong clock destroys nothing (rule 25).
fn joined<T>(
    (ours, theirs): (Vec<T>, Vec<T>),
    (our_vector, their_vector): (&VersionVector, &VersionVector),
    keeps_all: bool,
    dot: impl Fn(&T) -> Dot,
    is_stripped: impl Fn(&T) -> bool,
) -> Vec<T> {
    let mut all = Vec::with_capacity(ours.len().max(theirs.len()));
    let (mut ours, mut theirs) = (ours.into_iter().peekable(), theirs.into_iter().peekable());
    loop {
        let (next, is_gone) = match (ours.peek().map(&dot), theirs.peek().map(&dot)) {
            (None, None) => return all,
            (Some(a), Some(b)) if a == b => {
                let (own, other) = (ours.next(), theirs.next());
                (own.filter(|own| !is_stripped(own)).or(other), false)
            }
            (Some(a), Some(b)) if a < b => (ours.next(), their_vector.covers(a)),
            (Some(a), None) => (ours.next(), their_vector.covers(a)),
            (_, Some(b)) => (theirs.next(), our_vector.covers(b)),
        };
        all.extend(next.filter(|_| keeps_all || !is_gone));
    }
}
