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
    /// The new dot must be freshly minted, under an actor id whose replica remembers the object's whole state
    /// (safety rule 1).
    pub fn write(&mut self, rule: ConflictRule, context: &Context, new: Sibling) {
        self.rule = self.rule.max(rule);
        self.entries.retain(|entry| !context.covers(entry.dot));
        self.write_keeping_entries(context, new);
    }

    pub(crate) fn write_keeping_entries(&mut self, context: &Context, new: Sibling) {
        debug_assert!(!self.vector.covers(new.dot), "the dot {:?} is not fresh", new.dot);
        let is_outranked = |sibling: &Sibling| {
            self.rule == ConflictRule::LastWriteWins
                && (sibling.stamp, sibling.dot) < (new.stamp, new.dot)
        };
        self.siblings.retain(|sibling| !is_outranked(sibling) && !context.covers(sibling.dot));
        self.vector.join(&context.vector);
        self.vector.observe(new.dot);
        let index = self.siblings.partition_point(|sibling| sibling.dot < new.dot);
        self.siblings.insert(index, new);
        self.drop_overwritten();
    }

    /// Starts a write to a typed object. The fresh dot records the write in the vector even if it only
    /// removes entries.
    pub(crate) fn begin_typed_write(&mut self, rule: ConflictRule, dot: Dot) {
        self.rule = self.rule.max(rule);
        self.vector.observe(dot);
        self.drop_overwritten();
    }

    /// Converts a state from outside the cluster to its bucket's rule.
    #[must_use]
    pub fn with_rule(mut self, rule: ConflictRule) -> Self {
        self.rule = rule;
        self.drop_overwritten();
        self
    }

    /// Adds an entry with a fresh dot.
    pub(crate) fn add_entry(&mut self, new: Entry) {
        self.vector.observe(new.dot);
        let index = self.entries.partition_point(|entry| entry.dot < new.dot);
        self.entries.insert(index, new);
    }

    /// Removes and returns the matching entries. The vector still covers them, so a merge won't restore them.
    pub(crate) fn take_entries(&mut self, predicate: impl Fn(&Entry) -> bool) -> Vec<Entry> {
        self.entries.extract_if(.., |entry| predicate(entry)).collect()
    }

    /// Removes and returns the entries that `seen` covers. A merge won't add those that are missing here either.
    pub(crate) fn take_covered(&mut self, seen: &VersionVector) -> Vec<Entry> {
        self.vector.join(seen);
        self.take_entries(|entry| seen.covers(entry.dot))
    }

    /// The entries of the write that `first` began. They may still be changed, since no replica has them yet.
    pub(crate) fn fresh_entries(&mut self, first: Dot) -> impl Iterator<Item = &mut Entry> {
        let is_fresh = move |dot: Dot| dot.actor == first.actor && dot.counter >= first.counter;
        self.entries.iter_mut().filter(move |entry| is_fresh(entry.dot))
    }

    /// Keeps only the siblings with these dots. The vector still covers the others, so a merge won't restore
    /// them.
    pub(crate) fn retain_siblings(&mut self, dots: &[Dot]) {
        assert_eq!(self.rule, ConflictRule::Siblings, "last-write-wins ignores the vector");
        self.siblings.retain(|sibling| dots.contains(&sibling.dot));
    }

    /// Removes tombstones that coexist with a typed value. Under last-write-wins, the tombstone is kept as
    /// the lower bound for the entries' stamps.
    pub(crate) fn drop_tombstones(&mut self) {
        if self.rule == ConflictRule::Siblings {
            self.siblings.retain(|sibling| sibling.content != Content::Tombstone);
        }
    }

    /// Under last-write-wins, the stamp of the plain value or tombstone. Entries at or below this stamp are
    /// overwritten.
    pub fn overwritten_up_to(&self) -> Option<Stamp> {
        self.siblings
            .first()
            .map(|sibling| sibling.stamp)
            .filter(|_| self.rule == ConflictRule::LastWriteWins)
    }

    /// Merges two replicas' states (rule 5). A sibling is kept if both have it, or if one has it and the
    /// other has not seen it. Commutative, associative and idempotent.
    pub fn merge(self, other: Self) -> Self {
        let rule = self.rule.max(other.rule);
        // Last-write-wins compares only (stamp, actor). If coverage counted as well, one
        // version could cover the other and be outranked by it, and both would vanish (rule 7).
        let keeps_all = rule == ConflictRule::LastWriteWins;
        let siblings = merge_by_dot(
            self.siblings,
            &self.vector,
            other.siblings,
            &other.vector,
            keeps_all,
            |sibling| sibling.dot,
            |ours, theirs| ours.copy_rank() < theirs.copy_rank(),
        );
        let entries = merge_by_dot(
            self.entries,
            &self.vector,
            other.entries,
            &other.vector,
            false,
            |entry| entry.dot,
            |_, _| false,
        );
        let mut vector = self.vector;
        vector.join(&other.vector);
        let mut merged = Self { rule, siblings, vector, entries };
        merged.drop_overwritten();
        merged
    }

    /// Whether a merge with `other` would leave this state unchanged. Comparing the versions and their renewals is enough,
    /// since a dot names only one value.
    pub fn supersedes(&self, other: &Self) -> bool {
        if other.rule > self.rule || !self.vector.includes(&other.vector) {
            return false;
        }
        if !self.entries.is_empty() || !other.entries.is_empty() {
            return self == other || self.clone().merge(other.clone()) == *self;
        }
        if self.rule == ConflictRule::LastWriteWins {
            let rank = |sibling: &Sibling| (sibling.stamp, sibling.dot, sibling.renewal);
            return other.siblings.iter().map(rank).max() <= self.siblings.iter().map(rank).max();
        }
        let survives = |ours: &Sibling| match other.sibling(ours.dot) {
            Some(theirs) => theirs.renewal <= ours.renewal,
            None => !other.vector.covers(ours.dot),
        };
        // Any other sibling in `other` is covered by this state's vector, and a merge drops it.
        self.siblings.iter().all(survives)
    }

    /// Under last-write-wins, keeps only the version with the highest (stamp, actor) and any entries newer
    /// than it (safety rules 7 and 24).
    fn drop_overwritten(&mut self) {
        if self.rule == ConflictRule::LastWriteWins && self.siblings.len() > 1 {
            let newest = self.siblings.drain(..).max_by_key(|sibling| (sibling.stamp, sibling.dot));
            self.siblings.extend(newest);
        }
        if let Some(up_to) = self.overwritten_up_to() {
            self.entries.retain(|entry| entry.stamp > up_to || entry.cell.is_marker());
        }
    }
}

/// Merges two lists sorted by dot. An item in only one list is kept unless the other side's vector covers it.
/// Of two copies with one dot, ours stays unless it `loses`.
fn merge_by_dot<T>(
    ours: Vec<T>,
    our_vector: &VersionVector,
    theirs: Vec<T>,
    their_vector: &VersionVector,
    keeps_all: bool,
    dot: impl Fn(&T) -> Dot,
    loses: impl Fn(&T, &T) -> bool,
) -> Vec<T> {
    let mut merged = Vec::with_capacity(ours.len().max(theirs.len()));
    let (mut ours, mut theirs) = (ours.into_iter().peekable(), theirs.into_iter().peekable());
    loop {
        let (next, is_superseded) = match (ours.peek().map(&dot), theirs.peek().map(&dot)) {
            (None, None) => return merged,
            (Some(a), Some(b)) if a == b => {
                let copies = ours.next().zip(theirs.next());
                (copies.map(|(own, other)| if loses(&own, &other) { other } else { own }), false)
            }
            (Some(a), Some(b)) if a < b => (ours.next(), their_vector.covers(a)),
            (Some(a), None) => (ours.next(), their_vector.covers(a)),
            (_, Some(b)) => (theirs.next(), our_vector.covers(b)),
        };
        merged.extend(next.filter(|_| keeps_all || !is_superseded));
    }
}
