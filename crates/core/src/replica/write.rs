//! Validates, applies and mints a client's write on a replica (rules 2, 4 and 7). Hints are minted with the
//! same logic.

use super::lost::member_range;
use super::{NewState, Replica, Unreadable, Waiter, WriteCause};
use crate::encoded::{EncodedState, Manifest};
use crate::feature::DataFormat;
use crate::object::context::Context;
use crate::object::{
    Amount, ConflictRule, Content, ObjectKey, ObjectState, Sibling, VersionCounts,
};
use crate::protocol::collect::PRUNE_THRESHOLD;
use crate::protocol::effect::{Effect, Effects};
use crate::protocol::observe::Observation;
use crate::protocol::request::{NewValue, Precedence};
use crate::protocol::store::ReadStore;
use crate::time::{MAX_CLOCK_SKEW, Stamp, WallTime};
use crate::token::Partition;
use crate::types::{
    Change, CounterExpiry, Document, ExpiryMarks, Head, Minter, TypeError, check_overwrite,
    counter_created_at, exclusive_stamp, yielding_stamp,
};
use crate::version::Dot;

/// The default object size above which new siblings are refused. Nodes exchange whole objects, which grow further
/// when separated replicas merge.
pub const MAX_SIBLING_BYTES: usize = 32 << 20;

/// A write that is to be minted.
#[derive(Debug)]
pub struct Write<'a> {
    pub key: &'a ObjectKey,
    pub partition: Partition,
    /// The versions that the writer has seen.
    pub context: Context,
    pub value: NewValue,
    /// Whether a typed change is based on a read from before this replica's collection round (rule 13).
    pub is_read_stale: bool,
    /// The latest time that no clock disputes. Only set while clocks disagree (safety rule 25).
    pub undisputed_time: Option<WallTime>,
    /// The write's rank under last-write-wins.
    pub precedence: Precedence,
    /// How the bucket resolves conflicts.
    pub rule: ConflictRule,
    /// The bucket's limit on the number of siblings.
    pub max_siblings: u32,
    pub max_sibling_bytes: usize,
    /// The newest data format that all members read.
    pub format: DataFormat,
    /// Whether this node mints in place of a primary.
    pub is_fallback: bool,
}

#[derive(Clone, Debug)]
pub struct MintedWrite {
    /// `None` for a confirmation, which mints nothing.
    pub dot: Option<Dot>,
    /// The whole new state, encoded.
    pub encoded: EncodedState,
    /// The context for the writer's next put.
    pub context: Context,
    /// How many versions the object has now, if more than one.
    pub versions: Option<VersionCounts>,
}

/// Why a write was not minted. Nothing was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MintError {
    /// The current state can't be read.
    Unreadable(Unreadable),
    /// The object would exceed its bucket's sibling limit, or become too large to replicate.
    TooManySiblings {
        /// The sibling count after the write.
        siblings: u32,
        /// The sibling limit.
        max: u32,
    },
    /// See [`Precedence::Exclusive`].
    Overtaken,
    /// The write would have to be kept as a hint, and the space for hints is used up.
    HintsFull,
    Type(TypeError),
    /// A typed change is based on data that this replica doesn't have, and that a collection round may have
    /// removed.
    Outdated,
    /// The write would remove a value that has expired locally but not according to a peer's clock.
    ClocksDisagree,
    /// A fallback would remove an expired collection, of which it may have only a part.
    NeedsPrimary,
}

/// Tracks the newest stamp that this shard has minted, or has seen with a forwarded put, so that the next one is higher.
/// Stamps from the future are ignored, so that one bad timestamp doesn't spread to other keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamps {
    newest: Stamp,
}

impl Stamps {
    pub(crate) fn newest(&mut self, wall: WallTime) -> Stamp {
        if self.newest.wall() > wall.after(MAX_CLOCK_SKEW) {
            self.newest = Stamp::default();
        }
        self.newest
    }

    /// Mints the stamp of a typed write, which leaves room for a tombstone above the stamps that it has seen.
    pub(super) fn mint_typed(&mut self, wall: WallTime, seen: Stamp) -> Stamp {
        let stamp = Stamp::mint(wall, [self.newest(wall), seen]).next();
        self.record(stamp, wall);
        stamp
    }

    pub(crate) fn record(&mut self, stamp: Stamp, wall: WallTime) {
        if stamp.wall() <= wall.after(MAX_CLOCK_SKEW) {
            self.newest = self.newest(wall).max(stamp);
        }
    }
}

impl Write<'_> {
    /// Refuses a put that would raise the number of siblings above `max_siblings`, or their size above
    /// `max_sibling_bytes`, but never one that resolves siblings (rule 2, minted once).
    pub(crate) fn check_siblings(&self, current: &ObjectState) -> Result<(), MintError> {
        if self.rule == ConflictRule::LastWriteWins || matches!(self.value, NewValue::Typed(_)) {
            return Ok(());
        }
        let before = current.siblings().len();
        let survivors = current.siblings().iter().filter(|s| !self.context.covers(s.dot));
        let after = survivors.clone().count() + 1;
        let bytes = survivors.map(|s| s.content.bytes()).sum::<usize>() + self.value.bytes();
        let max = match self.max_siblings as usize {
            max if after > max => max,
            _ if after > 1 && bytes > self.max_sibling_bytes => after - 1,
            _ => return Ok(()),
        };
        if after <= before {
            return Ok(());
        }
        Err(MintError::TooManySiblings { siblings: after as u32, max: max as u32 })
    }

    /// Whether the write replaces all siblings, either because its context covers them or because it wins
    /// under last-write-wins.
    pub(crate) fn replaces_all(&self, current: &ObjectState) -> bool {
        let is_newest =
            self.rule == ConflictRule::LastWriteWins && self.precedence == Precedence::Newest;
        let covers_all =
            || current.siblings().iter().all(|sibling| self.context.covers(sibling.dot));
        !matches!(self.value, NewValue::Typed(_)) && (is_newest || covers_all())
    }

    /// Applies the write, calling `mint` for each dot it needs. Returns the new state, the write's own dot,
    /// and the context for the writer's next put.
    pub(crate) fn apply(
        self,
        mut state: ObjectState,
        mint: &mut dyn FnMut() -> Dot,
        wall: WallTime,
        stamps: &mut Stamps,
    ) -> Result<(ObjectState, Dot, Context), MintError> {
        let content = match self.value {
            NewValue::Value(value) => Content::Value(value),
            NewValue::Tombstone | NewValue::Replacement => Content::Tombstone,
            NewValue::Command(_) => unreachable!("commands are minted in batches"),
            NewValue::Typed(mut change) => {
                let state = merge_seen(state, &change, self.is_read_stale)?;
                check_expired(&change, &state, wall, self.undisputed_time, self.is_fallback)?;
                let seen = state.newest_stamp();
                let stamp = match self.precedence {
                    Precedence::Yielding(since) => {
                        change.yield_to(&state, since, wall);
                        yielding_stamp([&*change], since, seen, wall)
                    }
                    Precedence::Exclusive(since) if change.is_overtaken(&state, since) => {
                        return Err(MintError::Overtaken);
                    }
                    Precedence::Exclusive(since) => exclusive_stamp([&*change], since, seen, wall),
                    _ => stamps.mint_typed(wall, seen),
                };
                let minter = Minter { next_dot: mint, stamp, wall, is_fallback: self.is_fallback };
                let fallback_time = self.is_fallback.then(|| self.undisputed_time.unwrap_or(wall));
                let has_marks = self.format >= DataFormat::THIRD && change.head_stamps.is_none();
                let is_restore = matches!(self.precedence, Precedence::Yielding(_));
                let marks = has_marks.then(|| {
                    ExpiryMarks::before_write(&state, fallback_time).for_restore(is_restore)
                });
                return apply_typed(&change, self.rule, marks, state, minter);
            }
        };
        if let Precedence::Exclusive(since) = self.precedence {
            check_unchanged(&state, &self.context, since)?;
        }
        if self.rule == ConflictRule::Siblings && self.context == Context::default() {
            check_not_counter_base(&state, &content, wall)?;
        }
        check_overwrite(&state, &self.context, wall).map_err(MintError::Type)?;
        let stamp = match self.precedence {
            Precedence::Newest => {
                let seen = [stamps.newest(wall), state.newest_stamp(), self.context.stamp];
                Stamp::mint(wall, seen)
            }
            Precedence::AboveSeen => self.context.stamp.next(),
            Precedence::AtMost(stamp)
            | Precedence::Yielding(stamp)
            | Precedence::Exclusive(stamp) => stamp.max(self.context.stamp.next()),
        };
        stamps.record(stamp, wall);
        let (dot, entries) = (mint(), state.entries().to_vec());
        let created_at = counter_created_at(&state);
        let deletes_entries = !entries.is_empty() && content == Content::Tombstone;
        let expiry = deletes_entries.then(|| CounterExpiry::of(&state)).flatten();
        state.write(self.rule, &self.context, Sibling::new(dot, stamp, content));
        if let Some(expiry) = expiry {
            expiry.restore(&mut state, mint);
        }
        if self.context.is_typed || !entries.is_empty() {
            let minter = Minter { next_dot: mint, stamp, wall, is_fallback: self.is_fallback };
            Change::mark_overwritten(&mut state, entries, created_at, &self.context, minter);
        }
        let context = self.context.after_put(dot, &state);
        Ok((state, dot, context))
    }
}

/// Whether the state has a single plain version, stamped above all earlier ones. It then supersedes the
/// previous state under either conflict rule.
fn is_single_newer_version(state: &ObjectState, previous: Stamp) -> bool {
    state.entries().is_empty() && matches!(state.siblings(), [only] if only.stamp > previous)
}

/// Refuses a put that would not be the object's only version, or would undo a renewal. That has no dot of its own.
fn check_unchanged(state: &ObjectState, context: &Context, since: Stamp) -> Result<(), MintError> {
    let siblings = state.siblings().iter().map(|sibling| sibling.dot);
    let mut dots = siblings.chain(state.entries().iter().map(|entry| entry.dot));
    if dots.any(|dot| !context.covers(dot)) || state.newest_renewal() > Some(since) {
        return Err(MintError::Overtaken);
    }
    Ok(())
}

/// Refuses to put a number that would silently become a counter's base. For example, a counter at 1 would
/// read 6 after a put of 5.
fn check_not_counter_base(
    state: &ObjectState,
    content: &Content,
    wall: WallTime,
) -> Result<(), MintError> {
    let Content::Value(value) = content else { return Ok(()) };
    if state.entries().is_empty() || Amount::parse(&value.bytes).is_none() {
        return Ok(());
    }
    if !matches!(Head::from_state(state).live(wall), Some(Document::Counter(_))) {
        return Ok(());
    }
    Err(MintError::Type(TypeError::blind_put_to_counter()))
}

/// Merges in the state that a typed change was based on, because the change can only replace entries that are
/// present locally (safety rule 24).
pub(crate) fn merge_seen(
    state: ObjectState,
    change: &Change,
    is_outdated: bool,
) -> Result<ObjectState, MintError> {
    // A wrong clock may have stripped the value that is to be renewed.
    let needs_bytes = change.is_renewal() && state.siblings().iter().any(Sibling::is_stripped);
    match change.seen.as_ref().filter(|seen| needs_bytes || !state.supersedes(&seen.state)) {
        None => Ok(state),
        Some(_) if is_outdated => Err(MintError::Outdated),
        Some(seen) => Ok(state.merge(seen.state.clone())),
    }
}

/// Refuses a change that would remove an expired value which may be alive elsewhere.
pub(super) fn check_expired(
    change: &Change,
    state: &ObjectState,
    wall: WallTime,
    undisputed_time: Option<WallTime>,
    is_fallback: bool,
) -> Result<(), MintError> {
    if undisputed_time.is_some_and(|time| change.removes_disputed(state, wall, time)) {
        return Err(MintError::ClocksDisagree);
    }
    // The floor would also delete the members that only the primaries have.
    if is_fallback && change.removes_expired_collection(state, wall) {
        return Err(MintError::NeedsPrimary);
    }
    Ok(())
}

fn apply_typed(
    change: &Change,
    rule: ConflictRule,
    marks: Option<ExpiryMarks>,
    mut state: ObjectState,
    minter: Minter<'_>,
) -> Result<(ObjectState, Dot, Context), MintError> {
    let dot = (minter.next_dot)();
    state.begin_typed_write(rule, dot);
    let for_edits = Minter { next_dot: &mut *minter.next_dot, ..minter };
    change.apply(&mut state, for_edits).map_err(MintError::Type)?;
    if let Some(marks) = marks {
        marks.set(&mut state, change, dot, minter);
    }
    // The writer hasn't read the whole object, so it gets an empty context.
    Ok((state, dot, Context::default()))
}

impl Replica {
    /// Mints a client's write after reading the current state (rules 2 and 4), and writes the result.
    /// `waiter` is notified when it is on disk.
    pub fn mint(
        &mut self,
        wall: WallTime,
        mut write: Write<'_>,
        waiter: Waiter,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<MintedWrite, MintError> {
        let store_key = write.key.store_key();
        let (before, current) =
            self.load_for_mint(store_key, &write, store, out).map_err(MintError::Unreadable)?;
        write.check_siblings(&current)?;
        if let Precedence::AtMost(stamp) = write.precedence
            && self.recent_deletes.outrank(write.key.token(), stamp, wall)
        {
            match &mut write.value {
                NewValue::Typed(change) => change.edits.clear(),
                value => *value = NewValue::Tombstone,
            }
        }
        let (key, partition) = (write.key, write.partition);
        let is_plain = !matches!(write.value, NewValue::Typed(_));
        // The version that the writer has read may be gone, together with its tombstone.
        if let Precedence::Exclusive(since) = write.precedence
            && (!is_plain || write.context != Context::default())
            && current.is_unwritten()
            && self.recent_deletes.outrank(key.token(), since, wall)
        {
            return Err(MintError::Overtaken);
        }
        if !is_plain {
            self.check_not_lost(key).map_err(MintError::Unreadable)?;
        }
        let may_replace_lost = self.quarantine.may_have_lost(partition);
        let floor =
            (may_replace_lost && !key.is_member()).then(|| Head::from_state(&current).floor);
        if floor.is_some()
            && current == ObjectState::default()
            && self.is_lost_head(key, store).map_err(MintError::Unreadable)?
        {
            // Without a new floor, the next insertion would bring the members back.
            write.context.is_typed = true;
            write.context.stamp =
                Stamp::mint(wall, [self.stamps.newest(wall), write.context.stamp]);
        }
        let previous_stamp = current.entries().is_empty().then(|| current.newest_stamp());
        let long_row = (current.vector().len() > PRUNE_THRESHOLD).then(|| key.token());
        let mint = &mut || self.actors.mint_for(&partition, long_row);
        let (state, dot, context) = write.apply(current, mint, wall, &mut self.stamps)?;
        let siblings = state.siblings().len() as u32;
        out.push(Effect::Observe(Observation::Minted { key: key.clone(), dot, siblings }));
        let encoded = EncodedState::from_state(&state);
        let mut manifest = Manifest::new(key, &encoded, state.count_distinct_values());
        if previous_stamp.is_some_and(|stamp| is_single_newer_version(&state, stamp)) {
            manifest.supersedes = before.known_digest();
        }
        let encoded = encoded.with_manifest(manifest);
        let ticket = self.write_state(
            key,
            &before,
            Some(NewState::new(&encoded, &state)),
            WriteCause::Changed,
            out,
        );
        self.commits.wait(ticket, waiter);
        if self.is_lost(key) {
            self.quarantine.release(store_key, &mut self.commits, out);
        }
        if floor.is_some_and(|floor| Head::from_state(&state).floor > floor) {
            self.quarantine.drop_lost_members(key, store, &mut self.commits, out);
        }
        let mut versions = state.count_visible(wall);
        versions.values +=
            u32::from(is_plain && self.members(store).has_typed_sibling(key, &state, wall));
        Ok(MintedWrite { dot: Some(dot), encoded, context, versions: versions.if_multiple() })
    }

    /// Whether a lost object has member rows.
    fn is_lost_head(&self, key: &ObjectKey, store: &dyn ReadStore) -> Result<bool, Unreadable> {
        if !self.is_lost(key) {
            return Ok(false);
        }
        let page = self.rows(store).read_page(&member_range(key.token()), 2)?;
        Ok(page.rows.iter().any(|row| row.store_key != *key.store_key()))
    }
}

#[cfg(test)]
mod tests;
