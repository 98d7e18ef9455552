//! What the world learns by observing its nodes, as no node could: which writes a turn minted, in which
//! state, and what is on a disk.

use bytes::Bytes;
use stator_core::encoded::EncodedState;
use stator_core::hints::{Hint, HintKey};
use stator_core::identity::NodeId;
use stator_core::object::{ConflictRule, ObjectKey, ObjectState, StrongState};
use stator_core::protocol::effect::Effect;
use stator_core::protocol::message::ShardMessage;
use stator_core::protocol::observe::Observation;
use stator_core::protocol::store::{Keyspace, ReadStore, WriteOp};
use stator_core::replica::{StoreKey, decode_record};
use stator_core::time::Instant;
use stator_core::token::Token;
use stator_core::version::Dot;

use crate::disk::Disk;
use crate::history::{Bits, KeyHistory, Mint};

/// A write that a turn minted.
#[derive(Clone, Debug)]
pub(crate) struct Minting {
    pub(crate) key: ObjectKey,
    pub(crate) mint: Mint,
    /// The dots of all siblings in the state in which the write was minted.
    pub(crate) beside: Vec<Dot>,
}

/// The writes that a turn of `node` minted, from its effects.
pub(crate) fn mintings(effects: &[Effect], node: NodeId, at: Instant) -> Vec<Minting> {
    let minted = effects.iter().filter_map(|effect| {
        let Effect::Observe(Observation::Minted { key, dot, .. }) = effect else { return None };
        let state = minted_state(effects, key, *dot);
        let siblings = || state.iter().flat_map(ObjectState::siblings);
        let stamp = siblings().find(|sibling| sibling.dot == *dot).map(|sibling| sibling.stamp);
        Some(Minting {
            key: key.clone(),
            mint: Mint { dot: *dot, node, at, stamp },
            beside: siblings().map(|sibling| sibling.dot).collect(),
        })
    });
    minted.collect()
}

/// The objects that a turn collects, from its effects, with the dots of their versions.
pub(crate) fn collected(effects: &[Effect], disk: &Disk) -> Vec<(ObjectKey, Vec<Dot>)> {
    let dropped = written(effects).filter_map(|op| {
        let WriteOp::Delete { keyspace: Keyspace::Objects, key } = op else { return None };
        // Damaged objects are dropped by healing, not by collection.
        let record = disk.get(Keyspace::Objects, key).ok()??;
        let (name, state) = decode_record(&StoreKey::from_bytes(key.clone()), &record).ok()?;
        let state = state.decode().ok()?;
        Some((name, state.siblings().iter().map(|sibling| sibling.dot).collect()))
    });
    dropped.collect()
}

/// The whole state in which `dot` was minted. The same turn writes it to disk.
fn minted_state(effects: &[Effect], key: &ObjectKey, dot: Dot) -> Option<ObjectState> {
    let replicated = effects.iter().filter_map(|effect| match effect {
        Effect::Send { message: ShardMessage::Replicate { key: of, state, .. }, .. }
            if of == key =>
        {
            state.decode().ok()
        }
        _ => None,
    });
    let written = written(effects).filter_map(|op| match op {
        WriteOp::Put { keyspace: Keyspace::Objects, key: at, value } => {
            let (_, state) = decode_record(&StoreKey::from_bytes(at.clone()), value).ok()?;
            state.decode().ok()
        }
        WriteOp::Put { keyspace: Keyspace::Hints, key: at, value } => {
            let at = HintKey::from_bytes(at.clone());
            Hint::decode(&at, value).ok()?.state.decode().ok()
        }
        _ => None,
    });
    let has = |state: &ObjectState| state.siblings().iter().any(|sibling| sibling.dot == dot);
    replicated.chain(written).find(has)
}

/// Whether a state that has seen `dot` would survive a crash of this disk's node, as a replica's state
/// or as a hint.
pub(crate) fn is_durable(disk: &Disk, key: &ObjectKey, dot: Dot, owners: &[NodeId]) -> bool {
    durable_states(disk, key, owners).iter().any(|state| state.vector().covers(dot))
}

/// Whether a state has a write of its key, or a later one that superseded it. Vectors can't answer this
/// alone, since collection prunes them; the versions count too.
pub(crate) fn knows(key: &KeyHistory, write: usize, state: &ObjectState) -> bool {
    let Some(mint) = key.writes[write].mints.first() else { return true };
    if state.vector().covers(mint.dot) {
        return true;
    }
    let siblings = state.siblings().iter();
    match key.rule {
        ConflictRule::Siblings => {
            let shown = siblings.filter_map(|it| key.dots.get(&it.dot).copied().flatten());
            key.seen_in(shown).may.contains(write)
        }
        ConflictRule::LastWriteWins => {
            let newest = siblings.map(|sibling| (Some(sibling.stamp), sibling.dot)).max();
            newest.is_some_and(|newest| newest > (mint.stamp, mint.dot))
        }
    }
}

/// The indices of a key's minted writes that a state has, or has later ones for that superseded them.
pub(crate) fn known_in(key: &KeyHistory, state: &ObjectState) -> Bits {
    (0..key.writes.len())
        .filter(|&place| !key.writes[place].mints.is_empty() && knows(key, place, state))
        .collect()
}

/// Whether a write was superseded by a delete whose tombstone was collected, so that no node has
/// anything of it any more.
pub(crate) fn is_collected(key: &KeyHistory, write: usize) -> bool {
    match key.rule {
        ConflictRule::Siblings => key.seen_in(key.collected(None)).may.contains(write),
        ConflictRule::LastWriteWins => {
            let Some(mint) = key.writes[write].mints.first() else { return true };
            let collected = key.collected(None).filter_map(|place| key.writes[place].mints.first());
            collected.map(|mint| (mint.stamp, mint.dot)).any(|it| it >= (mint.stamp, mint.dot))
        }
    }
}

/// The replica's state of an object, in the record that `read` finds.
fn object_in(
    key: &ObjectKey,
    read: impl FnOnce(Keyspace, &[u8]) -> Option<Bytes>,
) -> Option<EncodedState> {
    let at = StoreKey::for_object(key);
    Some(decode_record(&at, &read(Keyspace::Objects, at.as_bytes())?).ok()?.1)
}

/// The hint for an owner, in the record that `read` finds.
fn hint_in(
    key: &ObjectKey,
    owner: NodeId,
    read: impl FnOnce(Keyspace, &[u8]) -> Option<Bytes>,
) -> Option<EncodedState> {
    let at = HintKey::new(owner, key);
    Some(Hint::decode(&at, &read(Keyspace::Hints, at.as_bytes())?).ok()?.state)
}

/// The replica's durable state of an object.
pub(crate) fn durable_object(disk: &Disk, key: &ObjectKey) -> Option<ObjectState> {
    object_in(key, |space, at| disk.durable(space, at))?.decode().ok()
}

/// The replica's durable state of a strong key.
pub(crate) fn durable_strong(disk: &Disk, key: &ObjectKey) -> Option<StrongState> {
    let state = object_in(key, |space, at| disk.durable(space, at))?;
    StrongState::decode(state.as_bytes()).ok()
}

/// The durable hint for an owner.
pub(crate) fn durable_hint(disk: &Disk, key: &ObjectKey, owner: NodeId) -> Option<ObjectState> {
    hint_in(key, owner, |space, at| disk.durable(space, at))?.decode().ok()
}

/// The replica's readable state of an object on this disk, durable or not.
pub(crate) fn object_on(disk: &Disk, key: &ObjectKey) -> Option<ObjectState> {
    object_in(key, |space, at| disk.get(space, at).ok()?)?.decode().ok()
}

/// The hint for an owner on this disk, durable or not.
pub(crate) fn hint_on(disk: &Disk, key: &ObjectKey, owner: NodeId) -> Option<ObjectState> {
    hint_in(key, owner, |space, at| disk.get(space, at).ok()?)?.decode().ok()
}

/// The replica's state of an object according to the newest batch on its way to this disk.
pub(crate) fn object_coming(disk: &Disk, key: &ObjectKey) -> Option<EncodedState> {
    object_in(key, |space, at| disk.latest(space, at).cloned())
}

/// The hint for an owner according to the newest batch on its way to this disk.
pub(crate) fn hint_coming(disk: &Disk, key: &ObjectKey, owner: NodeId) -> Option<EncodedState> {
    hint_in(key, owner, |space, at| disk.latest(space, at).cloned())
}

/// The tokens of the objects that a turn writes, from its effects.
pub(crate) fn tokens_written(effects: &[Effect]) -> impl Iterator<Item = Token> {
    written(effects).filter_map(|op| match op {
        WriteOp::Put { keyspace: Keyspace::Objects, key, .. } => {
            StoreKey::from_bytes(key.clone()).token()
        }
        _ => None,
    })
}

/// The changes that a turn writes, from its effects.
pub(crate) fn written(effects: &[Effect]) -> impl Iterator<Item = &WriteOp> {
    let batches = effects.iter().filter_map(|effect| match effect {
        Effect::Write { batch, .. } => Some(batch.ops()),
        _ => None,
    });
    batches.flatten()
}

/// The messages that a turn sends, from its effects.
pub(crate) fn sent(effects: &[Effect]) -> impl Iterator<Item = &ShardMessage> {
    effects.iter().filter_map(|effect| match effect {
        Effect::Send { message, .. } => Some(message),
        _ => None,
    })
}

/// The hints that a turn writes, from its effects.
pub(crate) fn hints_written(effects: &[Effect]) -> impl Iterator<Item = Hint> {
    written(effects).filter_map(|op| match op {
        WriteOp::Put { keyspace: Keyspace::Hints, key, value } => {
            Hint::decode(&HintKey::from_bytes(key.clone()), value).ok()
        }
        _ => None,
    })
}

/// Whether `newer` has seen all versions in `older`.
pub(crate) fn has_seen(newer: &ObjectState, older: &ObjectState) -> bool {
    older.siblings().iter().all(|sibling| newer.vector().covers(sibling.dot))
}

/// The durable states of an object on this disk: the replica's state, and hints for its owners.
pub(crate) fn durable_states(disk: &Disk, key: &ObjectKey, owners: &[NodeId]) -> Vec<ObjectState> {
    let hints = owners.iter().filter_map(|&owner| durable_hint(disk, key, owner));
    durable_object(disk, key).into_iter().chain(hints).collect()
}
