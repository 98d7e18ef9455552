//! Inspects effects and disks from outside the nodes, to find the writes that a step minted, the resulting
//! states, and the contents of each disk.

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
use crate::history::{BitSet, KeyHistory, Mint};

/// A write that a step minted.
#[derive(Clone, Debug)]
pub(crate) struct MintedWrite {
    pub(crate) key: ObjectKey,
    pub(crate) mint: Mint,
    /// The dots of the object's siblings right after the write was minted.
    pub(crate) siblings: Vec<Dot>,
}

/// Extracts the minted writes from the effects of a step of `node`.
pub(crate) fn minted_writes(effects: &[Effect], node: NodeId, at: Instant) -> Vec<MintedWrite> {
    let minted = effects.iter().filter_map(|effect| {
        let Effect::Observe(Observation::Minted { key, dot, .. }) = effect else { return None };
        let state = minted_state(effects, key, *dot);
        let siblings = || state.iter().flat_map(ObjectState::siblings);
        let stamp = siblings().find(|sibling| sibling.dot == *dot).map(|sibling| sibling.stamp);
        Some(MintedWrite {
            key: key.clone(),
            mint: Mint { dot: *dot, node, at, stamp },
            siblings: siblings().map(|sibling| sibling.dot).collect(),
        })
    });
    minted.collect()
}

/// Extracts the collected objects, each with its siblings' dots, from a step's effects.
pub(crate) fn collected_objects(effects: &[Effect], disk: &Disk) -> Vec<(ObjectKey, Vec<Dot>)> {
    let dropped = write_ops(effects).filter_map(|op| {
        let WriteOp::Delete { keyspace: Keyspace::Objects, key } = op else { return None };
        // Damaged objects are dropped by healing, not by collection.
        let record = disk.get(Keyspace::Objects, key).ok()??;
        let (name, state) = decode_record(&StoreKey::from_bytes(key.clone()), &record).ok()?;
        let state = state.decode().ok()?;
        Some((name, state.siblings().iter().map(|sibling| sibling.dot).collect()))
    });
    dropped.collect()
}

/// Finds the full state in which `dot` was minted. It is among `effects`, because the minting step also
/// writes it to disk.
fn minted_state(effects: &[Effect], key: &ObjectKey, dot: Dot) -> Option<ObjectState> {
    let replicated =
        effects.iter().filter_map(|effect| match effect {
            Effect::Send {
                message: ShardMessage::Replicate { key: sent_key, state, .. }, ..
            } if sent_key == key => state.decode().ok(),
            _ => None,
        });
    let stored = write_ops(effects).filter_map(|op| match op {
        WriteOp::Put { keyspace: Keyspace::Objects, key: store_key, value } => {
            let (_, state) = decode_record(&StoreKey::from_bytes(store_key.clone()), value).ok()?;
            state.decode().ok()
        }
        WriteOp::Put { keyspace: Keyspace::Hints, key: store_key, value } => {
            let store_key = HintKey::from_bytes(store_key.clone());
            Hint::decode(&store_key, value).ok()?.state.decode().ok()
        }
        _ => None,
    });
    let has_dot = |state: &ObjectState| state.siblings().iter().any(|sibling| sibling.dot == dot);
    replicated.chain(stored).find(has_dot)
}

/// Whether the disk durably stores a replica state or hint that covers `dot`.
pub(crate) fn is_durable(disk: &Disk, key: &ObjectKey, dot: Dot, owners: &[NodeId]) -> bool {
    durable_states(disk, key, owners).iter().any(|state| state.vector().covers(dot))
}

/// Whether a state contains a write or one that supersedes it. Collection prunes vectors, so this also checks
/// the siblings.
pub(crate) fn covers_write(key: &KeyHistory, write: usize, state: &ObjectState) -> bool {
    let Some(mint) = key.writes[write].mints.first() else { return true };
    if state.vector().covers(mint.dot) {
        return true;
    }
    let siblings = state.siblings().iter();
    match key.rule {
        ConflictRule::Siblings => {
            let writes =
                siblings.filter_map(|sibling| key.dots.get(&sibling.dot).copied().flatten());
            key.seen_in(writes).may_supersede.contains(write)
        }
        ConflictRule::LastWriteWins => {
            let newest = siblings.map(|sibling| (Some(sibling.stamp), sibling.dot)).max();
            newest.is_some_and(|newest| newest > (mint.stamp, mint.dot))
        }
    }
}

/// Returns the indices of the minted writes that a state contains or supersedes.
pub(crate) fn covered_writes(key: &KeyHistory, state: &ObjectState) -> BitSet {
    (0..key.writes.len())
        .filter(|&index| !key.writes[index].mints.is_empty() && covers_write(key, index, state))
        .collect()
}

/// Whether a write was superseded by a delete whose tombstone was collected, leaving no trace of it on any
/// node.
pub(crate) fn is_collected(key: &KeyHistory, write: usize) -> bool {
    match key.rule {
        ConflictRule::Siblings => {
            key.seen_in(key.collected_deletes(None)).may_supersede.contains(write)
        }
        ConflictRule::LastWriteWins => {
            let Some(mint) = key.writes[write].mints.first() else { return true };
            let collected =
                key.collected_deletes(None).filter_map(|index| key.writes[index].mints.first());
            collected
                .map(|mint| (mint.stamp, mint.dot))
                .any(|version| version >= (mint.stamp, mint.dot))
        }
    }
}

/// Loads the replica's state of an object through `read`.
fn load_object(
    key: &ObjectKey,
    read: impl FnOnce(Keyspace, &[u8]) -> Option<Bytes>,
) -> Option<EncodedState> {
    let store_key = StoreKey::for_object(key);
    Some(decode_record(&store_key, &read(Keyspace::Objects, store_key.as_bytes())?).ok()?.1)
}

/// Loads the hint for `owner` through `read`.
fn load_hint(
    key: &ObjectKey,
    owner: NodeId,
    read: impl FnOnce(Keyspace, &[u8]) -> Option<Bytes>,
) -> Option<EncodedState> {
    let store_key = HintKey::new(owner, key);
    Some(Hint::decode(&store_key, &read(Keyspace::Hints, store_key.as_bytes())?).ok()?.state)
}

/// The replica's durable state of an object.
pub(crate) fn durable_object(disk: &Disk, key: &ObjectKey) -> Option<ObjectState> {
    load_object(key, |space, store_key| disk.durable(space, store_key))?.decode().ok()
}

/// The replica's durable state of a strong key.
pub(crate) fn durable_strong(disk: &Disk, key: &ObjectKey) -> Option<StrongState> {
    let state = load_object(key, |space, store_key| disk.durable(space, store_key))?;
    StrongState::decode(state.as_bytes()).ok()
}

/// The durable hint for an owner.
pub(crate) fn durable_hint(disk: &Disk, key: &ObjectKey, owner: NodeId) -> Option<ObjectState> {
    load_hint(key, owner, |space, store_key| disk.durable(space, store_key))?.decode().ok()
}

/// The replica's readable state of an object on this disk, durable or not.
pub(crate) fn committed_object(disk: &Disk, key: &ObjectKey) -> Option<ObjectState> {
    load_object(key, |space, store_key| disk.get(space, store_key).ok()?)?.decode().ok()
}

/// The hint for an owner on this disk, durable or not.
pub(crate) fn committed_hint(disk: &Disk, key: &ObjectKey, owner: NodeId) -> Option<ObjectState> {
    load_hint(key, owner, |space, store_key| disk.get(space, store_key).ok()?)?.decode().ok()
}

/// The replica's latest state of an object, including pending writes.
pub(crate) fn latest_object(disk: &Disk, key: &ObjectKey) -> Option<EncodedState> {
    load_object(key, |space, store_key| disk.latest(space, store_key).cloned())
}

/// The latest hint for an owner, including pending writes.
pub(crate) fn latest_hint(disk: &Disk, key: &ObjectKey, owner: NodeId) -> Option<EncodedState> {
    load_hint(key, owner, |space, store_key| disk.latest(space, store_key).cloned())
}

/// The tokens of the objects written by `effects`.
pub(crate) fn tokens_written(effects: &[Effect]) -> impl Iterator<Item = Token> {
    write_ops(effects).filter_map(|op| match op {
        WriteOp::Put { keyspace: Keyspace::Objects, key, .. } => {
            StoreKey::from_bytes(key.clone()).token()
        }
        _ => None,
    })
}

/// The store operations in `effects`.
pub(crate) fn write_ops(effects: &[Effect]) -> impl Iterator<Item = &WriteOp> {
    let batches = effects.iter().filter_map(|effect| match effect {
        Effect::Write { batch, .. } => Some(batch.ops()),
        _ => None,
    });
    batches.flatten()
}

/// The messages sent by `effects`.
pub(crate) fn sent_messages(effects: &[Effect]) -> impl Iterator<Item = &ShardMessage> {
    effects.iter().filter_map(|effect| match effect {
        Effect::Send { message, .. } => Some(message),
        _ => None,
    })
}

/// The hints written by `effects`.
pub(crate) fn hints_written(effects: &[Effect]) -> impl Iterator<Item = Hint> {
    write_ops(effects).filter_map(|op| match op {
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
