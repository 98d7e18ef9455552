//! Mints the commands on one typed object, one after another, and writes their rows in one batch (safety rule 24). Hints
//! are minted with the same logic.

use std::collections::BTreeMap;

use super::read::{OldState, decode_or_default};
use super::write::{MintError, Stamps, check_expired, merge_seen};
use super::{NewState, Replica, WriteCause};
use crate::encoded::{EncodedState, Manifest};
use crate::object::{ConflictRule, Generation, ObjectKey, ObjectState};
use crate::protocol::collect::PRUNE_THRESHOLD;
use crate::protocol::effect::{Effect, Effects};
use crate::protocol::observe::Observation;
use crate::protocol::request::Precedence;
use crate::protocol::store::ReadStore;
use crate::time::{Stamp, WallTime};
use crate::token::Partition;
use crate::types::{
    Change, Command, CommandMinter, Edit, Head, Receipt, RowReceipt, TypeError, exclusive_stamp,
    yielding_stamp,
};
use crate::version::Dot;

pub(crate) struct CommandWrite {
    pub(crate) command: Command,
    pub(crate) precedence: Precedence,
}

/// The commands that are to be minted together. They have all seen the same read.
pub(crate) struct CommandWrites<'a> {
    /// The object's head.
    pub(crate) key: &'a ObjectKey,
    pub(crate) partition: Partition,
    pub(crate) rule: ConflictRule,
    /// This replica's collection round, if it is known (rule 13).
    pub(crate) round: Option<u64>,
    pub(crate) wall: WallTime,
    /// See [`super::Write::undisputed_time`].
    pub(crate) undisputed_time: Option<WallTime>,
    /// Whether this node mints in place of a primary.
    pub(crate) is_fallback: bool,
}

pub(crate) struct MintedCommands {
    /// The outcome of each command. One that has failed has changed nothing.
    pub(crate) receipts: Vec<Result<Receipt, MintError>>,
    /// The rows of the others, for the replicas.
    pub(crate) rows: Vec<MintedRow>,
}

pub(crate) struct MintedRow {
    pub(crate) key: ObjectKey,
    pub(crate) state: EncodedState,
    /// The dot of the last command that has edited the row.
    pub(crate) dot: Option<Dot>,
}

/// The place of the minting node's rows: its replica, or its hints.
pub(crate) trait RowStore {
    /// The stored form of a row, which its write replaces.
    type Stored;

    fn load(&mut self, key: &ObjectKey) -> Result<(Self::Stored, ObjectState), MintError>;

    fn next_dot(&mut self, key: &ObjectKey, is_long: bool) -> Dot;

    /// Whether a removal that was collected would have won over this stamp.
    fn was_removed_after(&self, key: &ObjectKey, stamp: Stamp) -> bool;

    fn store(&mut self, key: &ObjectKey, row: OpenRow<Self::Stored>) -> EncodedState;
}

/// A row that is decoded once for all commands.
pub(crate) struct OpenRow<Stored> {
    pub(crate) stored: Stored,
    pub(crate) state: ObjectState,
    pub(crate) dot: Option<Dot>,
    is_changed: bool,
    /// Whether a command that has succeeded names the row.
    is_named: bool,
}

impl CommandWrites<'_> {
    /// Mints commands into a replica. The caller joins the writes into one batch.
    pub(crate) fn mint_into(
        &self,
        replica: &mut Replica,
        commands: Vec<CommandWrite>,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> MintedCommands {
        let mut stamps = replica.stamps;
        let mut rows = ReplicaRows { replica, writes: self, store, out };
        let minted = self.mint(commands, &mut rows, &mut stamps);
        replica.stamps = stamps;
        minted
    }

    pub(crate) fn mint<S: RowStore>(
        &self,
        commands: Vec<CommandWrite>,
        store: &mut S,
        stamps: &mut Stamps,
    ) -> MintedCommands {
        let mut open = BTreeMap::new();
        let receipts = commands.into_iter().map(|one| self.apply(one, &mut open, store, stamps));
        let receipts = receipts.collect();
        let named = open.into_iter().filter(|(_, row)| row.is_named && !row.state.is_unwritten());
        let rows = named.map(|(key, row)| {
            let dot = row.dot;
            MintedRow { state: store.store(&key, row), key, dot }
        });
        MintedCommands { receipts, rows: rows.collect() }
    }

    fn apply<S: RowStore>(
        &self,
        CommandWrite { mut command, precedence }: CommandWrite,
        open: &mut BTreeMap<ObjectKey, OpenRow<S::Stored>>,
        store: &mut S,
        stamps: &mut Stamps,
    ) -> Result<Receipt, MintError> {
        let keys: Vec<ObjectKey> = command.row_keys(self.key).cloned().collect();
        let mut before = Vec::with_capacity(keys.len());
        for (key, change) in keys.iter().zip(command.changes()) {
            if !open.contains_key(key) {
                let (stored, state) = store.load(key)?;
                let row = OpenRow { stored, state, dot: None, is_changed: false, is_named: false };
                open.insert(key.clone(), row);
            }
            before.push(self.merge_seen(&open[key], change)?);
        }
        if let Some(change) = &command.head {
            self.check_head(change, &before[0], precedence)?;
        }
        if let Precedence::AtMost(stamp) = precedence {
            let rows = &before[usize::from(command.head.is_some())..];
            check_late_members(&mut command, rows, stamp, store)?;
        }
        let seen = before.iter().map(ObjectState::newest_stamp).max().unwrap_or_default();
        let yields_since =
            if let Precedence::Yielding(since) = precedence { Some(since) } else { None };
        let stamp = match precedence {
            Precedence::Yielding(since) => {
                yielding_stamp(command.changes(), since, seen, self.wall)
            }
            Precedence::Exclusive(since) => {
                check_exclusive(&command, &keys, &before, since, store)?;
                exclusive_stamp(command.changes(), since, seen, self.wall)
            }
            _ => stamps.mint_typed(self.wall, seen),
        };
        let next_dot = &mut |index: usize| {
            store.next_dot(&keys[index], before[index].vector().len() > PRUNE_THRESHOLD)
        };
        let mut minter = CommandMinter {
            next_dot,
            rule: self.rule,
            stamp,
            wall: self.wall,
            fallback_time: self.is_fallback.then(|| self.undisputed_time.unwrap_or(self.wall)),
            yields_since,
        };
        let mut after = before.clone();
        let dots = command.apply(&mut after, &mut minter).map_err(MintError::Type)?;
        if let Precedence::AtMost(max) = precedence {
            command.limit_member_stamps(&mut after, &dots, max);
        }

        let states = before.into_iter().zip(after);
        let rows = keys.iter().zip(command.changes()).zip(states.zip(dots));
        let mut receipts = rows.map(|((key, change), ((before, after), dot))| {
            let row = open.get_mut(key).expect("all rows were loaded");
            row.is_named = true;
            row.is_changed |= dot.is_some() || row.state != after;
            row.dot = dot.or(row.dot);
            row.state.clone_from(&after);
            let has_reader = match change.edits[..] {
                [] => after.has_values(),
                [Edit::Remove(_)] => false,
                _ => true,
            };
            let [before, after] = if has_reader { [before, after] } else { Default::default() };
            let key = key.in_generation(Generation::FIRST);
            RowReceipt { key, is_edited: dot.is_some(), before, after }
        });
        let head = command.head.as_ref().and_then(|_| receipts.next());
        Ok(Receipt { stamp, head, members: receipts.collect() })
    }

    fn merge_seen<Stored>(
        &self,
        row: &OpenRow<Stored>,
        change: &Change,
    ) -> Result<ObjectState, MintError> {
        let current = &row.state;
        // The commands share one read, so the first to edit a row has merged it for all.
        if row.dot.is_some() {
            debug_assert!(change.seen.as_ref().is_none_or(|seen| current.supersedes(&seen.state)));
            return Ok(current.clone());
        }
        match merge_seen(current.clone(), change, change.was_read_before(self.round)) {
            // The row is only passed on, and the round has probably collected it everywhere.
            Err(MintError::Outdated) if change.edits.is_empty() => Ok(current.clone()),
            result => result,
        }
    }

    fn check_head(
        &self,
        change: &Change,
        head: &ObjectState,
        precedence: Precedence,
    ) -> Result<(), MintError> {
        check_expired(change, head, self.wall, self.undisputed_time, self.is_fallback)?;
        // If a `DEL` has arrived since a late `HSET` was checked, the writer must check again (rule 2).
        if let Precedence::AtMost(max) = precedence
            && change.inserted_container().is_some()
        {
            let deletes = head.entries().iter().filter(|entry| entry.cell.is_delete());
            let puts = head.siblings().iter().map(|sibling| sibling.stamp);
            if deletes.map(|entry| entry.stamp).chain(puts).any(|stamp| stamp > max) {
                return Err(MintError::Type(TypeError::Unsure));
            }
        }
        Ok(())
    }
}

/// Refuses a command if one of its rows was written after `since`. A removal counts even if it has been collected.
fn check_exclusive(
    command: &Command,
    keys: &[ObjectKey],
    rows: &[ObjectState],
    since: Stamp,
    store: &impl RowStore,
) -> Result<(), MintError> {
    for ((change, key), row) in command.changes().zip(keys).zip(rows) {
        let was_collected = || !row.has_values() && store.was_removed_after(key, since);
        if change.is_overtaken(row, since) || !change.edits.is_empty() && was_collected() {
            return Err(MintError::Overtaken);
        }
    }
    Ok(())
}

/// Keeps the members of a late command from undoing the writes that its check has missed (rule 2). For example, the
/// client's later `HSET` arrives between the check and the command. The writer must then check again.
fn check_late_members(
    command: &mut Command,
    rows: &[ObjectState],
    max: Stamp,
    store: &impl RowStore,
) -> Result<(), MintError> {
    let members = command.members.iter_mut().zip(rows);
    for ((key, change), row) in members.filter(|((_, change), _)| change.yields_to_removal()) {
        if row.newest_stamp() > max {
            return Err(MintError::Type(TypeError::Unsure));
        }
        if store.was_removed_after(key, max) {
            change.edits.clear();
        }
    }
    Ok(())
}

struct ReplicaRows<'a> {
    replica: &'a mut Replica,
    writes: &'a CommandWrites<'a>,
    store: &'a dyn ReadStore,
    out: &'a mut Effects,
}

impl RowStore for ReplicaRows<'_> {
    type Stored = OldState;

    fn load(&mut self, key: &ObjectKey) -> Result<(OldState, ObjectState), MintError> {
        let stored = self.replica.load_full_for_write(key.store_key(), key, self.store, self.out);
        let stored = stored.map_err(MintError::Unreadable)?;
        self.replica.check_not_lost(key).map_err(MintError::Unreadable)?;
        let state = decode_or_default(&stored).map_err(MintError::Unreadable)?;
        Ok((stored, state))
    }

    fn next_dot(&mut self, key: &ObjectKey, is_long: bool) -> Dot {
        self.replica.actors.mint_for(&self.writes.partition, is_long.then(|| key.token()))
    }

    fn was_removed_after(&self, key: &ObjectKey, stamp: Stamp) -> bool {
        self.replica.recent_deletes.outrank(key.token(), stamp, self.writes.wall)
    }

    fn store(&mut self, key: &ObjectKey, row: OpenRow<OldState>) -> EncodedState {
        let Self { replica, writes, store, out } = self;
        let OpenRow { stored, state, dot, is_changed, .. } = row;
        if let (false, OldState::State(encoded)) = (is_changed, &stored) {
            return encoded.clone();
        }
        let siblings = state.siblings().len() as u32;
        out.push(Effect::Observe(match dot {
            Some(dot) => Observation::Minted { key: key.clone(), dot, siblings },
            None => Observation::Merged { key: key.clone(), siblings },
        }));
        let encoded = EncodedState::from_state(&state);
        let manifest = Manifest::new(key, &encoded, state.count_distinct_values());
        let encoded = encoded.with_manifest(manifest);
        let new_state = Some(NewState::new(&encoded, &state));
        replica.write_state(key, &stored, new_state, WriteCause::Changed, out);
        if !key.is_member()
            && replica.quarantine.may_have_lost(writes.partition)
            && decode_or_default(&stored)
                .is_ok_and(|old| Head::from_state(&state).floor > Head::from_state(&old).floor)
        {
            replica.quarantine.drop_lost_members(key, *store, &mut replica.commits, out);
        }
        encoded
    }
}
