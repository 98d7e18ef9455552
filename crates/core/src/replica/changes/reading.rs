//! Serves pages of a change log.

use std::collections::BTreeMap;
use std::time::Duration;

use super::rows::{Entries, Entry, EntryKind};
use super::{LEASE, fingerprint};
use crate::object::ObjectKey;
use crate::protocol::changes::{ChangeEntry, ChangesPage, ChangesRequest, Fingerprint};
use crate::protocol::effect::Effects;
use crate::protocol::store::{Batch, ReadStore};
use crate::replica::{Replica, StoreKey};
use crate::token::Partition;
use crate::types::Head;

/// Maximum number of entries read per page, to keep steps short.
const MAX_PAGE_ENTRIES: usize = 256;
/// Maximum total size of the objects read per page.
const MAX_PAGE_BYTES: usize = 4 << 20;

impl Replica {
    /// Returns the next page of a bucket's log, or `None` if the log is missing or unreadable. `is_primary`
    /// identifies the partitions for which this node serves gets.
    pub fn changes_page(
        &mut self,
        request: &ChangesRequest,
        is_primary: impl Fn(Partition) -> bool,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Option<ChangesPage> {
        let logs = &mut self.changes;
        let durable = logs.durable_offset();
        let head = logs.logs.get_mut(&request.bucket)?;
        head.read_at = logs.now.wall;
        let max_idle = if request.may_resume { logs.settings.retention } else { Duration::ZERO };
        let needed_until = logs.now.wall.after(max_idle.max(LEASE));
        if head.expires_at < needed_until {
            head.expires_at = needed_until.after(LEASE);
            let mut batch = Batch::new();
            head.save(&mut batch);
            self.commits.write(batch, out);
        }
        let (shards, end_offset) = (logs.settings.shards, durable.max(head.trimmed));
        let checkpoint = head.advance_checkpoint(end_offset);
        let after = request.after.filter(|after| *after >= head.trimmed);
        let is_rolled_back = after
            .and(request.checkpoint)
            .is_some_and(|checkpoint| !head.has_checkpoint(checkpoint, store));
        let mut page = ChangesPage {
            shards,
            end_offset,
            checkpoint,
            is_rolled_back,
            ..ChangesPage::default()
        };
        if let Some(after) = after.filter(|after| *after <= logs.last_offset && !is_rolled_back) {
            let (mut entries, has_more) = head.id.entries(after, MAX_PAGE_ENTRIES, store).ok()?;
            if entries.iter().all(|(_, entry)| entry.is_some()) {
                let has_more = truncate_to_one_kind(&mut entries) || has_more;
                let last = entries.last().map(|(offset, _)| *offset);
                let last = last.filter(|last| has_more && *last < durable);
                (page.end_offset, page.has_more) = (last.unwrap_or(end_offset), last.is_some());
                entries.retain(|(offset, _)| *offset <= durable);
                let entries = latest_per_key(entries, &request.prefix, &mut page.partitions);
                self.fill_page(&mut page, request, entries, is_primary, store, out);
                return Some(page);
            }
        }
        // The reader has missed entries, and must catch up with a scan.
        page.partitions = head.covered.iter().copied().collect();
        page.may_miss_deletions = logs.may_have_collected;
        Some(page)
    }

    /// Adds entries to a page, skipping those superseded by a later durable entry.
    fn fill_page(
        &mut self,
        page: &mut ChangesPage,
        request: &ChangesRequest,
        entries: Vec<ChangeEntry>,
        is_primary: impl Fn(Partition) -> bool,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) {
        let mut bytes = 0;
        for mut entry in entries {
            if bytes >= MAX_PAGE_BYTES {
                (page.end_offset, page.has_more) = (entry.offset.previous(), true);
                return;
            }
            let key = self.object_key(&request.bucket, entry.key.clone());
            let covered = &self.changes.logs[&request.bucket].covered;
            let location =
                self.trees.locate(&key).filter(|(partition, _)| covered.contains(partition));
            if let Some((partition, _)) = location
                && entry.fingerprint != Fingerprint::MEMBER
                && let Some((newest, size, is_collection)) = self.fingerprint_of(&key, store, out)
            {
                bytes += size;
                let is_on_disk =
                    || self.buffer.get(StoreKey::for_object(&key).as_bytes()).is_none();
                if newest != entry.fingerprint && is_on_disk() {
                    // The later entry may only list members, so still report the whole collection.
                    if is_collection && entry.members.is_none() {
                        page.entries
                            .push(ChangeEntry { fingerprint: Fingerprint::MEMBER, ..entry });
                    }
                    continue;
                }
                // One owner's state of a strong key may never be chosen by Paxos.
                entry.is_current = is_primary(partition) && !request.bucket.is_strong();
            }
            page.entries.push(entry);
        }
    }

    /// The fingerprint and the size of an object, and whether it is a collection; none if it can't be read.
    fn fingerprint_of(
        &mut self,
        key: &ObjectKey,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Option<(Fingerprint, usize, bool)> {
        Some(match self.read(key, store, out).ok()? {
            Some(encoded) => {
                let state = encoded.decode().ok()?;
                let is_collection = Head::from_state(&state)
                    .value
                    .is_some_and(|value| value.kind().container().is_some());
                (fingerprint(&encoded, &state), encoded.as_bytes().len(), is_collection)
            }
            None => (Fingerprint::ABSENT, 0, false),
        })
    }
}

/// Truncates `entries` at the first switch between key and partition entries, and returns whether it did. A
/// page of keys may be read several times, which must not restart a scan each time.
fn truncate_to_one_kind(entries: &mut Entries) -> bool {
    let is_partition = |entry: &Entry| matches!(entry.kind, EntryKind::Partition(_));
    let kinds = entries.iter().map(|(_, entry)| entry.as_ref().map(is_partition));
    let first = kinds.clone().next();
    let boundary = kinds.into_iter().position(|kind| Some(kind) != first);
    boundary.inspect(|&boundary| entries.truncate(boundary)).is_some()
}

/// The last entry of each key with this prefix, in order. Entries about partitions go to `partitions`.
fn latest_per_key(
    entries: Entries,
    prefix: &[u8],
    partitions: &mut Vec<Partition>,
) -> Vec<ChangeEntry> {
    let mut latest = BTreeMap::new();
    for (offset, entry) in entries {
        let (key, mut fingerprint, mut members) = match entry.map(|entry| entry.kind) {
            Some(EntryKind::Key(key, fingerprint)) => (key, fingerprint, None),
            Some(EntryKind::Touched(key, fingerprint)) => (key, fingerprint, Some(Vec::new())),
            Some(EntryKind::Member(key, name)) => (key, Fingerprint::MEMBER, Some(vec![name])),
            Some(EntryKind::Partition(partition)) => {
                partitions.push(partition);
                continue;
            }
            Some(EntryKind::Boot) | None => continue,
        };
        if !key.as_bytes().starts_with(prefix) {
            continue;
        }
        if let Some(ChangeEntry { fingerprint: earlier, members: earlier_members, .. }) =
            latest.remove(&key)
        {
            // A later change to the head doesn't supersede a member change.
            if earlier == Fingerprint::MEMBER {
                fingerprint = earlier;
            }
            members = earlier_members
                .zip(members)
                .map(|(earlier_members, members)| [earlier_members, members].concat());
        }
        latest.insert(
            key.clone(),
            ChangeEntry { offset, key, fingerprint, is_current: false, members },
        );
    }
    let mut entries: Vec<ChangeEntry> = latest.into_values().collect();
    entries.sort_unstable_by_key(|entry| entry.offset);
    entries
}
