//! Salvages the readable part of a damaged store before a node starts on it (rule 19, lost data; the
//! trap "damaged blocks").
//!
//! If anything of a partition is unreadable, its other owners refill all of it, as they do after the loss of a whole
//! store: a readable state may be older than an unreadable one, with versions minted or tombstones collected since.
//! A sole owner keeps what is readable ([`stator_core::replica::salvage`]). Hints are kept as far as they are readable,
//! since each stands alone. After a gap in the log, or without the node's own records, any partition may lack anything.
//!
//! ```text
//! DATA/store            the damaged store, until the copy is complete and on disk
//! DATA/store.salvage    the incomplete copy: the next start deletes it
//! DATA/store.salvaged   the complete copy: takes the place of a missing store/
//! DATA/store.aside-N-M  the damaged store afterwards; nothing of it is deleted
//! ```

mod accept;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use stator_core::protocol::store::{Batch, KeyRange, Keyspace, Store, StoreError};
use stator_core::replica::salvage::{Damage, Ownership, SalvageAction};
use stator_core::replica::{
    Rounds, StoreKey, change_log_rows, key_index_rows, mark_quarantined, snapshot_rows,
};
use stator_core::token::{Partition, Token};
use stator_store::{
    DiskSettings, OpenedStore, clear_suspect, copy_range, copy_readable, find_damage, is_readable,
    open_on_disk,
};

pub use self::accept::{AcceptedLoss, accept_loss};
use crate::error::StartError;
use crate::identity::{DataDir, Identity};
use crate::owner;

/// How often progress is logged.
const TELL_EVERY: Duration = Duration::from_secs(10);
/// How often a range with unreadable keys is halved, to keep its readable part.
const HALVINGS: u32 = 12;

/// Whether an operator has accepted the loss of unknown keys that no other replica has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    NotAccepted,
    Accepted,
}

/// What was found in a store.
#[derive(Debug, Default)]
struct Findings {
    /// The key ranges of fully readable partitions.
    whole: Vec<KeyRange>,
    /// All other partitions.
    damaged: Vec<(Partition, SalvageAction)>,
    /// What is kept of damaged partitions. Some of its values may be unreadable.
    partial: Vec<KeyRange>,
    hints: Vec<KeyRange>,
    has_lost_hints: bool,
    records: Records,
}

/// How much of the node's own records is readable.
#[derive(Debug, Default)]
struct Records {
    readable: Vec<KeyRange>,
    is_whole: bool,
    /// Whether some are missing that can't be rebuilt.
    is_lost: bool,
}

impl Findings {
    fn is_whole(&self) -> bool {
        self.damaged.is_empty() && !self.has_lost_hints && self.records.is_whole
    }

    fn count(&self, treatment: SalvageAction) -> usize {
        self.damaged.iter().filter(|(_, its)| *its == treatment).count()
    }
}

/// Returns a store that the node can start on: the opened one if nothing is damaged, otherwise a copy of the readable
/// part or an empty store. Returns also where a damaged store was set aside.
pub(crate) fn salvage(
    opened: OpenedStore,
    loss: Loss,
    settings: &DiskSettings,
    data: &DataDir,
    identity: &Identity,
) -> Result<(Arc<dyn Store>, Option<PathBuf>), StartError> {
    let OpenedStore { store, gap, suspect_reason: suspicion, .. } = opened;
    let Some(why) = gap.map(|gap| gap.to_string()).or(suspicion) else { return Ok((store, None)) };
    let failed = |source| StartError::Salvage { store: data.store(), source };
    let refused = || StartError::DataLost { path: data.root().to_owned(), why: why.clone() };
    let records = readable_records(&*store).map_err(failed)?;
    let least = if gap.is_some() || records.is_lost { Damage::Keys } else { Damage::None };
    let ownership = ownership(identity);
    if least == Damage::Keys && !ownership.is_some_and(|it| it.has_sole_partition()) {
        drop(store);
        let aside = data.set_store_aside(identity.store_boot)?;
        tracing::error!(
            %why, aside = %aside.display(),
            "the store is damaged, and nobody can tell what it has lost: it was set aside, not deleted; \
             the node starts with an empty one, which the other replicas refill"
        );
        return Ok((open_on_disk(&data.store(), settings)?.store, Some(aside)));
    }
    if least == Damage::Keys && loss == Loss::NotAccepted {
        return Err(refused());
    }
    tracing::warn!(%why, "the store may be damaged: the node reads all of it before it starts");
    let mut found = Findings { records, ..Findings::default() };
    if let Some(ownership) = ownership {
        look_through(&*store, ownership, least, &mut found).map_err(failed)?;
    }
    if found.is_whole() {
        clear_suspect(&data.store())
            .map_err(|error| failed(StoreError::Engine(error.to_string())))?;
        tracing::info!("the whole store can be read: it is used as it is");
        return Ok((store, None));
    }
    if found.count(SalvageAction::AcceptLoss) > 0 && loss == Loss::NotAccepted {
        return Err(refused());
    }
    copy_beside(&*store, &found, settings, data, identity)?;
    drop(store);
    let aside = data.finish_salvage(identity.store_boot)?;
    if found.partial.is_empty() {
        tracing::error!(
            aside = %aside.display(), lost = found.damaged.len(), kept = found.whole.len(),
            hints_lost = found.has_lost_hints,
            "the store is damaged: its readable part was copied to a new one, and the other replicas \
             refill the partitions that could not be read. The damaged store was set aside: delete it \
             once the node counts in reads again, and check the disk"
        );
    } else {
        tracing::error!(
            aside = %aside.display(), refilled = found.count(SalvageAction::Refill),
            hints_lost = found.has_lost_hints,
            "the store is damaged: its readable part was copied to a new one. No other replica has the \
             objects named above, so requests for them fail until they are replaced or deleted, or \
             dropped by `stator accept-loss`. The damaged store was set aside; check the disk"
        );
    }
    Ok((open_on_disk(&data.store(), settings)?.store, Some(aside)))
}

/// Copies the readable part of a store to a new one, which is on disk afterwards. If that fails, the copy is
/// deleted: on a disk that it has filled, no later start would get far enough to do so.
fn copy_beside(
    store: &dyn Store,
    found: &Findings,
    settings: &DiskSettings,
    data: &DataDir,
    identity: &Identity,
) -> Result<(), StartError> {
    let failed = |source| StartError::Salvage { store: data.store(), source };
    let place = data.begin_salvage()?;
    let copied = open_on_disk(&place, settings).map_err(StartError::from).and_then(|copy| {
        copy_over(store, &*copy.store, found)
            .and_then(|()| record_losses(&*copy.store, found, identity))
            .map_err(failed)
    });
    if copied.is_err()
        && let Err(error) = data.give_up_salvage()
    {
        tracing::warn!(%error, "the incomplete copy of the store is left behind");
    }
    copied
}

/// None for a node that knows no ring, and so has stored no objects.
pub(crate) fn ownership(identity: &Identity) -> Option<Ownership<'_>> {
    let (_, facts) = identity.cluster.as_ref()?;
    let left = facts.active_change().map(|(_, left)| left.as_ref());
    Some(Ownership { me: identity.node, ring: identity.ring()?, previous: left })
}

/// Reads all partitions. Each counts as having the `least` damage, even if it can be read.
fn look_through(
    store: &dyn Store,
    ownership: Ownership<'_>,
    least: Damage,
    found: &mut Findings,
) -> Result<(), StoreError> {
    let (partitions, mut told) = (ownership.ring.partitions, Instant::now());
    for partition in partitions.all() {
        if told.elapsed() >= TELL_EVERY {
            told = Instant::now();
            tracing::info!(?partition, of = partitions.get(), "checking the store");
        }
        let tokens = partitions.range_of(partition);
        let objects = StoreKey::range(tokens.0, tokens.1);
        let damage = find_damage(store, Keyspace::Objects, &objects)?;
        let treatment = ownership.action(partition, damage.max(least));
        match treatment {
            SalvageAction::Keep => found.whole.push(objects),
            SalvageAction::Drop | SalvageAction::Refill => {}
            SalvageAction::Quarantine => found.partial.push(objects),
            SalvageAction::AcceptLoss => {
                let has_keys = |range: &KeyRange| {
                    Ok(find_damage(store, Keyspace::Objects, range)? < Damage::Keys)
                };
                find_usable(tokens, HALVINGS, &has_keys, &mut found.partial)?;
            }
        }
        if treatment != SalvageAction::Keep {
            found.damaged.push((partition, treatment));
        }
        let has_hints = |range: &KeyRange| is_readable(store, Keyspace::Hints, range);
        found.has_lost_hints |= !find_usable(tokens, HALVINGS, &has_hints, &mut found.hints)?;
    }
    Ok(())
}

/// Collects the usable parts of a range of tokens by halving it. Returns whether all of it is usable.
fn find_usable(
    (first, last): (Token, Token),
    halvings: u32,
    is_usable: &dyn Fn(&KeyRange) -> Result<bool, StoreError>,
    usable: &mut Vec<KeyRange>,
) -> Result<bool, StoreError> {
    let range = StoreKey::range(first, last);
    if is_usable(&range)? {
        usable.push(range);
        return Ok(true);
    }
    if halvings == 0 {
        return Ok(false);
    }
    let middle = Token::new(first.get() + (last.get() - first.get()) / 2);
    let above = Token::new(middle.get() + 1);
    let lower = find_usable((first, middle), halvings - 1, is_usable, usable)?;
    Ok(find_usable((above, last), halvings - 1, is_usable, usable)? && lower)
}

/// The node's own records by their first byte. Saved Merkle trees and change logs can be rebuilt.
fn readable_records(store: &dyn Store) -> Result<Records, StoreError> {
    if is_readable(store, Keyspace::Meta, &everything())? {
        return Ok(Records { readable: vec![everything()], is_whole: true, is_lost: false });
    }
    let mut records = Records::default();
    let dispensable = [snapshot_rows(), change_log_rows(), key_index_rows()];
    for first in 0..=u8::MAX {
        let range = KeyRange { from: vec![first].into(), to: vec![first].into() };
        if is_readable(store, Keyspace::Meta, &range)? {
            records.readable.push(range);
        } else if !dispensable.iter().any(|rows| rows.from.starts_with(&range.from)) {
            records.is_lost = true;
        }
    }
    Ok(records)
}

fn everything() -> KeyRange {
    KeyRange { from: Bytes::new(), to: Bytes::new() }
}

fn copy_over(store: &dyn Store, copy: &dyn Store, found: &Findings) -> Result<(), StoreError> {
    for range in &found.records.readable {
        copy_range(store, copy, Keyspace::Meta, range)?;
    }
    // A reader notices a missing change log, but not a missing entry.
    copy.drop_range(Keyspace::Meta, &change_log_rows())?;
    copy.drop_range(Keyspace::Meta, &key_index_rows())?;
    for range in &found.hints {
        copy_range(store, copy, Keyspace::Hints, range)?;
    }
    let (mut told, of) = (Instant::now(), found.whole.len() + found.partial.len());
    let mut done = 0;
    let mut tell_progress = || {
        if told.elapsed() >= TELL_EVERY {
            told = Instant::now();
            tracing::info!(done, of, "copying the store");
        }
        done += 1;
    };
    for range in &found.whole {
        tell_progress();
        copy_range(store, copy, Keyspace::Objects, range)?;
    }
    for range in &found.partial {
        tell_progress();
        let mut batch = Batch::new();
        for key in copy_readable(store, copy, Keyspace::Objects, range)? {
            let object = mark_quarantined(&mut batch, &StoreKey::from_bytes(key));
            tracing::warn!(%object, "the object's value is lost");
        }
        copy.write(&[batch])?;
    }
    Ok(())
}

/// Records in the copy what became of the damaged partitions, and makes the whole copy durable.
fn record_losses(
    copy: &dyn Store,
    found: &Findings,
    identity: &Identity,
) -> Result<(), StoreError> {
    let (mut rounds, mut batch) = (Rounds::default(), Batch::new());
    rounds.load(|_| true, copy)?;
    for (partition, treatment) in &found.damaged {
        treatment.record(*partition, &rounds, identity.store_boot, &mut batch);
    }
    if found.count(SalvageAction::AcceptLoss) > 0 {
        batch.append(owner::renew(copy, identity)?);
    }
    copy.write(&[batch])?;
    copy.sync()
}

#[cfg(test)]
mod tests;
