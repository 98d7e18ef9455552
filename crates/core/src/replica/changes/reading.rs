//! Shows a reader a page of a change log.

use std::collections::BTreeMap;
use std::time::Duration;

use super::rows::{Entries, Entry, Subject};
use super::{LEASE, fingerprint};
use crate::object::ObjectKey;
use crate::protocol::changes::{ChangeEntry, ChangesPage, ChangesRequest, Fingerprint};
use crate::protocol::effect::Effects;
use crate::protocol::store::{Batch, ReadStore};
use crate::replica::{Replica, StoreKey};
use crate::token::Partition;
use crate::types::Head;

/// The most entries that one page reads, so that a step stays short.
const PAGE_ENTRIES: usize = 256;
/// A page also ends when it has read objects of this size.
const PAGE_BYTES: usize = 4 << 20;

impl Replica {
    /// The next page of a bucket's log; none if there is no log or it can't be read. `is_primary` says for which
    /// partitions gets ask this node.
    pub fn changes_page(
        &mut self,
        request: &ChangesRequest,
        is_primary: impl Fn(Partition) -> bool,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Option<ChangesPage> {
        let logs = &mut self.changes;
        let durable = logs.durable();
        let head = logs.logs.get_mut(&request.bucket)?;
        head.read_at = logs.now.wall;
        let pause = if request.may_resume { logs.settings.retention } else { Duration::ZERO };
        let needed_until = logs.now.wall.after(pause.max(LEASE));
        if head.until < needed_until {
            head.until = needed_until.after(LEASE);
            let mut batch = Batch::new();
            head.save(&mut batch);
            self.commits.write(batch, out);
        }
        let (shards, reached) = (logs.settings.shards, durable.max(head.trimmed));
        let checkpoint = head.advance_checkpoint(reached);
        let after = request.after.filter(|after| *after >= head.trimmed);
        let is_rolled_back = after.and(request.checkpoint).is_some_and(|it| !head.has(it, store));
        let mut page =
            ChangesPage { shards, reached, checkpoint, is_rolled_back, ..ChangesPage::default() };
        if let Some(after) = after.filter(|after| *after <= logs.last && !is_rolled_back) {
            let (mut entries, has_more) = head.id.entries(after, PAGE_ENTRIES, store).ok()?;
            if entries.iter().all(|(_, entry)| entry.is_some()) {
                let has_more = keep_one_kind(&mut entries) || has_more;
                let last = entries.last().map(|(offset, _)| *offset);
                let last = last.filter(|last| has_more && *last < durable);
                (page.reached, page.has_more) = (last.unwrap_or(reached), last.is_some());
                entries.retain(|(offset, _)| *offset <= durable);
                let entries = latest(entries, &request.prefix, &mut page.partitions);
                self.fill(&mut page, (request, entries), is_primary, store, out);
                return Some(page);
            }
        }
        // The reader has missed something, and makes up for it with a scan.
        page.partitions = head.covered.iter().copied().collect();
        page.may_lack_deletions = logs.may_have_collected;
        Some(page)
    }

    /// Adds entries to a page, except those for which the log has a later one on disk.
    fn fill(
        &mut self,
        page: &mut ChangesPage,
        (request, entries): (&ChangesRequest, Vec<ChangeEntry>),
        is_primary: impl Fn(Partition) -> bool,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) {
        let mut bytes = 0;
        for mut entry in entries {
            if bytes >= PAGE_BYTES {
                (page.reached, page.has_more) = (entry.offset.previous(), true);
                return;
            }
            let key = self.name(&request.bucket, entry.key.clone());
            let covered = &self.changes.logs[&request.bucket].covered;
            let place = self.trees.place_of(&key).filter(|(it, _)| covered.contains(it));
            if let Some((partition, _)) = place
                && entry.fingerprint != Fingerprint::MEMBER
                && let Some((newest, size, is_collection)) = self.fingerprint_of(&key, store, out)
            {
                bytes += size;
                let is_on_disk = || self.buffer.get(StoreKey::of(&key).as_bytes()).is_none();
                if newest != entry.fingerprint && is_on_disk() {
                    // The later entry may name only members.
                    if is_collection && entry.members.is_none() {
                        page.entries
                            .push(ChangeEntry { fingerprint: Fingerprint::MEMBER, ..entry });
                    }
                    continue;
                }
                // What one owner has of a strong key may never be chosen.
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
                let is_collection =
                    Head::of(&state).value.is_some_and(|value| value.kind().container().is_some());
                (fingerprint(&encoded, &state), encoded.as_bytes().len(), is_collection)
            }
            None => (Fingerprint::ABSENT, 0, false),
        })
    }
}

/// Cuts entries off where keys follow partitions or the other way round, and returns whether it did. A page of keys may
/// be read several times, which must not restart a scan each time.
fn keep_one_kind(entries: &mut Entries) -> bool {
    let is_partition = |entry: &Entry| matches!(entry.subject, Subject::Partition(_));
    let kinds = entries.iter().map(|(_, entry)| entry.as_ref().map(is_partition));
    let first = kinds.clone().next();
    let other = kinds.into_iter().position(|kind| Some(kind) != first);
    other.inspect(|&other| entries.truncate(other)).is_some()
}

/// The last entry of each key with this prefix, in order. Entries about partitions go to `partitions`.
fn latest(entries: Entries, prefix: &[u8], partitions: &mut Vec<Partition>) -> Vec<ChangeEntry> {
    let mut latest = BTreeMap::new();
    for (offset, entry) in entries {
        let (key, mut fingerprint, mut members) = match entry.map(|entry| entry.subject) {
            Some(Subject::Key(key, fingerprint)) => (key, fingerprint, None),
            Some(Subject::Touched(key, fingerprint)) => (key, fingerprint, Some(Vec::new())),
            Some(Subject::Member(key, name)) => (key, Fingerprint::MEMBER, Some(vec![name])),
            Some(Subject::Partition(partition)) => {
                partitions.push(partition);
                continue;
            }
            Some(Subject::Boot) | None => continue,
        };
        if !key.as_bytes().starts_with(prefix) {
            continue;
        }
        if let Some(ChangeEntry { fingerprint: earlier, members: named, .. }) = latest.remove(&key)
        {
            // A later state of the head says nothing about its members.
            if earlier == Fingerprint::MEMBER {
                fingerprint = earlier;
            }
            members = named.zip(members).map(|(named, members)| [named, members].concat());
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
