//! Lists the keys of a bucket on this replica, a page at a time.

use std::collections::BTreeMap;

use super::lost::may_be_key_of;
use super::rows::{Row, Rows};
use super::{Replica, StoreKey, Unreadable};
use crate::object::{BucketName, Generation};
use crate::protocol::effect::Effects;
use crate::protocol::request::{
    Evidence, ListEntry, ListPage, ListPosition, ListRequest, MembersOf,
};
use crate::protocol::store::{KeyRange, ReadStore};
use crate::token::{Partition, PartitionCount, Token};

impl Replica {
    /// The keys of a bucket in one partition on this replica, or the members of an object, after the position that the
    /// order names.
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
        let (mut page, mut rows) =
            (ListPage { generation, ..ListPage::default() }, self.limits.page_rows);
        let of = request.members.as_ref().map(|members| &members.key);
        if let Some(key) = of {
            let (first, last) = Token::of(request.bucket.as_bytes(), key.as_bytes()).members();
            let members = StoreKey::range(first, last);
            (range.from, range.to) = (range.from.max(members.from), members.to);
            (page.round, rows) = (self.rounds.of(request.partition), rows.min(limit + 1));
        }
        if let Some(MembersOf { key, query: Some(query), .. }) = &request.members {
            if self.quarantine.holds_any_in(&range) {
                return Err(Unreadable("a member is damaged".to_owned()));
            }
            let head = self.name(&request.bucket, key.clone());
            return Ok(ListPage {
                answers: vec![self.query_members(&head, query, store)?],
                ..page
            });
        }
        page.evidence = of.is_none().then(|| Box::new(self.evidence(&[request.partition])));
        let sparse = match of {
            Some(_) => None,
            None if self.lacks_bucket(request.partition, &request.bucket) => return Ok(page),
            None => self.sparse_rows(
                &request.bucket,
                ((partitions, request.partition), &range),
                (limit, rows),
                store,
                out,
            )?,
        };
        let found = sparse.map_or_else(|| self.page(&range, rows, store), Ok)?;
        self.check_undamaged(request, &range, &found, out)?;
        page.next = found.more_after.map(|at| ListPosition(at.as_bytes().clone()));
        let (mut last, mut member_bytes) = (None, BTreeMap::<_, u64>::new());
        let is_dropped =
            |row: &Row| row.object.as_ref().is_ok_and(|(key, _)| self.lifecycles.is_dropped(key));
        for row in found.rows.into_iter().filter(|row| !is_dropped(row)) {
            let position = ListPosition(row.at.as_bytes().clone());
            if let Ok((key, encoded)) = &row.object
                && key.is_member()
                && of.is_none()
            {
                let bytes = key.counted_bytes() + encoded.as_bytes().len() as u64;
                *member_bytes.entry(key.token().members()).or_default() += bytes;
            }
            if let Ok((key, encoded)) = row.object
                && key.bucket() == &request.bucket
                && key.is_member().then(|| key.key()) == of
            {
                if page.entries.len() == limit {
                    page.next = last;
                    break;
                }
                let state = encoded.decode().map_err(Unreadable::because)?;
                let is_emptied = page
                    .evidence
                    .as_mut()
                    .is_some_and(|evidence| self.examine_members(&key, &state, evidence, store));
                page.entries.push(ListEntry {
                    position: position.clone(),
                    key: key.in_generation(Generation::FIRST),
                    outline: if of.is_some() { state } else { state.outline() },
                    bytes: encoded.as_bytes().len() as u64,
                    is_emptied,
                });
            }
            last = Some(position);
        }
        for entry in &mut page.entries {
            if let Some(bytes) = member_bytes.get(&entry.key.token().members())
                && !request.after.iter().chain(&page.next).any(|end| end.splits(&entry.key))
            {
                entry.bytes += bytes;
            }
        }
        Ok(page)
    }

    /// The evidence of a page that has no keys yet.
    pub(super) fn evidence(&self, partitions: &[Partition]) -> Evidence {
        let rounds = partitions.iter().map(|&partition| (partition, self.rounds.of(partition)));
        Evidence { rounds: rounds.collect(), ..Evidence::default() }
    }

    pub(super) fn has_damaged_key(&self, partition: Partition, bucket: &BucketName) -> bool {
        self.set_aside_in(partition).any(|at| may_be_key_of(at, bucket))
    }

    /// A replica that may lack a listed row doesn't count, as in a get (rule 19): the others of the quorum may have
    /// missed that write. Damage is set aside at once, so that it is healed.
    fn check_undamaged(
        &mut self,
        request: &ListRequest,
        range: &KeyRange,
        found: &Rows,
        out: &mut Effects,
    ) -> Result<(), Unreadable> {
        for row in &found.rows {
            if let Err(damaged) = &row.object
                && !self.quarantine.holds(&row.at)
            {
                self.set_aside_unnamed(&row.at, request.partition, damaged, out);
            }
        }
        let is_damaged = self
            .quarantine
            .within(range)
            .take_while(|at| found.more_after.as_ref().is_none_or(|last| *at <= last))
            .any(|at| request.members.is_some() || may_be_key_of(at, &request.bucket));
        if is_damaged { Err(Unreadable("a row is damaged".to_owned())) } else { Ok(()) }
    }
}
