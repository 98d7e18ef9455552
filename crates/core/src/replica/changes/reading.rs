//! Serves pages of a change log.

use std::collections::BTreeMap;
use std::time::Duration;

use super::rows::{Entries, Entry, EntryKind};
use super::{ChangeLogs, LEASE};
use crate::object::Key;
use crate::protocol::changes::{ChangeEntry, ChangesPage, ChangesRequest, Fingerprint};
use crate::protocol::effect::Effects;
use crate::protocol::store::{Batch, ReadStore};
use crate::replica::commits::CommitQueue;
use crate::time::Now;
use crate::token::Partition;

/// Maximum number of entries read per page, to keep steps short.
const MAX_PAGE_ENTRIES: usize = 256;

impl ChangeLogs {
    /// Returns a function that reads the keys in a request's page, for another thread.
    pub(in crate::replica) fn page_keys(
        &self,
        request: &ChangesRequest,
    ) -> Option<impl Fn(&dyn ReadStore) -> Vec<Key> + use<>> {
        let (id, after) = (self.logs.get(&request.bucket)?.id, request.after?);
        Some(move |store: &dyn ReadStore| {
            let (entries, _) = id.entries(after, MAX_PAGE_ENTRIES, store).unwrap_or_default();
            let keys = entries.into_iter().filter_map(|(_, entry)| match entry?.kind {
                EntryKind::Key(key, _) | EntryKind::Touched(key, _) => Some(key),
                _ => None,
            });
            keys.collect()
        })
    }

    /// Reads the next page of a bucket's log and postpones the log's expiry. Returns `None` if the log is
    /// missing or unreadable.
    pub(in crate::replica) fn read_page(
        &mut self,
        now: Now,
        request: &ChangesRequest,
        store: &dyn ReadStore,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) -> Option<ChangesPage> {
        let durable = self.durable_offset(now);
        let head = self.logs.get_mut(&request.bucket)?;
        head.read_at = now.wall;
        let max_idle = if request.may_resume { self.settings.retention } else { Duration::ZERO };
        let needed_until = now.wall.after(max_idle.max(LEASE));
        if head.expires_at < needed_until {
            head.expires_at = needed_until.after(LEASE);
            let mut batch = Batch::new();
            head.save(&mut batch);
            commits.write(batch, out);
        }
        let (shards, end_offset) = (self.settings.shards, durable.max(head.trimmed));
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
        if let Some(after) = after.filter(|after| *after <= self.last_offset && !is_rolled_back) {
            let (mut entries, has_more) = head.id.entries(after, MAX_PAGE_ENTRIES, store).ok()?;
            if entries.iter().all(|(_, entry)| entry.is_some()) {
                let has_more = truncate_to_one_kind(&mut entries) || has_more;
                let last = entries.last().map(|(offset, _)| *offset);
                let last = last.filter(|last| has_more && *last < durable);
                (page.end_offset, page.has_more) = (last.unwrap_or(end_offset), last.is_some());
                entries.retain(|(offset, _)| *offset <= durable);
                page.entries = latest_per_key(entries, &request.prefix, &mut page.partitions);
                return Some(page);
            }
        }
        // The reader has missed entries, and must catch up with a scan.
        page.partitions = head.covered.iter().copied().collect();
        page.may_miss_deletions = self.may_have_collected;
        Some(page)
    }
}

/// Truncates `entries` at the first switch between key and partition entries, and returns whether it did. The
/// kinds are kept apart because a page of keys may be reread, and a partition entry in it would restart a
/// scan each time.
fn truncate_to_one_kind(entries: &mut Entries) -> bool {
    let is_partition = |entry: &Entry| matches!(entry.kind, EntryKind::Partition(_));
    let kinds = entries.iter().map(|(_, entry)| entry.as_ref().map(is_partition));
    let first = kinds.clone().next();
    let boundary = kinds.into_iter().position(|kind| Some(kind) != first);
    boundary.inspect(|&boundary| entries.truncate(boundary)).is_some()
}

/// Returns the latest entry for each key that starts with `prefix`, in offset order. Appends partition
/// entries to `partitions`.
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
