//! Lists the keys of a bucket on this replica, a page at a time.

use std::collections::BTreeMap;

use super::lost::may_be_key_of;
use super::rows::{Row, RowPage};
use super::{Replica, StoreKey, Unreadable};
use crate::object::{BucketName, Generation};
use crate::protocol::effect::Effects;
use crate::protocol::request::{
    Evidence, ListEntry, ListPage, ListPosition, ListRequest, MemberListing,
};
use crate::protocol::store::{KeyRange, ReadStore};
use crate::token::{Partition, PartitionCount, Token};

impl Replica {
    /// Lists a bucket's keys in one partition, or an object's members, starting after the requested position.
    pub fn list(
        &mut self,
        partitions: PartitionCount,
        request: &ListRequest,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> Result<ListPage, Unreadable> {
        self.check_listing(request)?;
        let after = request.after.as_ref().map(|ListPosition(after)| after);
        let mut range = StoreKey::range_after(partitions, request.partition, after);
        let generation = self.lifecycles.generation(&request.bucket);
        let limit = (request.limit.max(1)) as usize;
        let (mut page, mut max_rows) =
            (ListPage { generation, ..ListPage::default() }, self.limits.page_rows);
        let collection_key = request.members.as_ref().map(|members| &members.key);
        if let Some(key) = collection_key {
            let (first, last) =
                Token::for_key(request.bucket.as_bytes(), key.as_bytes()).member_range();
            let members = StoreKey::range(first, last);
            (range.from, range.to) = (range.from.max(members.from), members.to);
            (page.round, max_rows) = (self.rounds.get(request.partition), max_rows.min(limit + 1));
        }
        if let Some(MemberListing { key, query: Some(query), .. }) = &request.members {
            if self.quarantine.contains_any_in(&range) {
                return Err(Unreadable("a member is damaged".to_owned()));
            }
            let head = self.object_key(&request.bucket, key.clone());
            return Ok(ListPage {
                index_responses: vec![self.query_members(&head, query, store)?],
                ..page
            });
        }
        page.evidence =
            collection_key.is_none().then(|| Box::new(self.evidence(&[request.partition])));
        let sparse = match collection_key {
            Some(_) => None,
            None if self.is_bucket_empty(request.partition, &request.bucket) => return Ok(page),
            None => self.sparse_rows(
                &request.bucket,
                ((partitions, request.partition), &range),
                (limit, max_rows),
                store,
                out,
            )?,
        };
        let scan = sparse.map_or_else(|| self.read_page(&range, max_rows, store), Ok)?;
        self.check_undamaged(request, &range, &scan, out)?;
        page.next = scan.resume_after.map(|store_key| ListPosition(store_key.as_bytes().clone()));
        let (mut last, mut member_bytes) = (None, BTreeMap::<_, u64>::new());
        let is_dropped =
            |row: &Row| row.object.as_ref().is_ok_and(|(key, _)| self.lifecycles.is_dropped(key));
        for row in scan.rows.into_iter().filter(|row| !is_dropped(row)) {
            let position = ListPosition(row.store_key.as_bytes().clone());
            if let Ok((key, encoded)) = &row.object
                && key.is_member()
                && collection_key.is_none()
            {
                let bytes = key.counted_bytes() + encoded.as_bytes().len() as u64;
                *member_bytes.entry(key.token().member_range()).or_default() += bytes;
            }
            if let Ok((key, encoded)) = row.object
                && key.bucket() == &request.bucket
                && key.is_member().then(|| key.key()) == collection_key
            {
                if page.entries.len() == limit {
                    page.next = last;
                    break;
                }
                let state = encoded.decode().map_err(Unreadable::from_error)?;
                let is_emptied = page
                    .evidence
                    .as_mut()
                    .is_some_and(|evidence| self.examine_members(&key, &state, evidence, store));
                page.entries.push(ListEntry {
                    position: position.clone(),
                    key: key.in_generation(Generation::FIRST),
                    outline: if collection_key.is_some() { state } else { state.outline() },
                    bytes: encoded.as_bytes().len() as u64,
                    is_emptied,
                });
            }
            last = Some(position);
        }
        for entry in &mut page.entries {
            if let Some(bytes) = member_bytes.get(&entry.key.token().member_range())
                && !request.after.iter().chain(&page.next).any(|end| end.splits(&entry.key))
            {
                entry.bytes += bytes;
            }
        }
        Ok(page)
    }

    /// The initial evidence for a page, before any keys are added.
    pub(super) fn evidence(&self, partitions: &[Partition]) -> Evidence {
        let rounds = partitions.iter().map(|&partition| (partition, self.rounds.get(partition)));
        Evidence { rounds: rounds.collect(), ..Evidence::default() }
    }

    pub(super) fn has_damaged_key(&self, partition: Partition, bucket: &BucketName) -> bool {
        self.quarantined_in(partition).any(|store_key| may_be_key_of(store_key, bucket))
    }

    /// Fails if a listed row may be damaged. As in a get, such a replica must not count (rule 19), because
    /// the rest of the quorum may have missed that write. Damaged rows are quarantined immediately, so that
    /// they get healed.
    fn check_undamaged(
        &mut self,
        request: &ListRequest,
        range: &KeyRange,
        scan: &RowPage,
        out: &mut Effects,
    ) -> Result<(), Unreadable> {
        for row in &scan.rows {
            if let Err(damaged) = &row.object
                && !self.quarantine.contains(&row.store_key)
            {
                self.quarantine_unnamed(&row.store_key, request.partition, damaged, out);
            }
        }
        let is_damaged = self
            .quarantine
            .keys_in(range)
            .take_while(|store_key| {
                scan.resume_after.as_ref().is_none_or(|last| *store_key <= last)
            })
            .any(|store_key| {
                request.members.is_some() || may_be_key_of(store_key, &request.bucket)
            });
        if is_damaged { Err(Unreadable("a row is damaged".to_owned())) } else { Ok(()) }
    }
}
