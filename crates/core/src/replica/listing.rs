//! Lists the keys of a bucket on this replica, a page at a time.

use std::collections::BTreeMap;

use super::lost::may_be_key_of;
use super::rows::Row;
use super::{Replica, StoreKey, Unreadable};
use crate::object::Generation;
use crate::protocol::effect::Effects;
use crate::protocol::request::{ListEntry, ListPage, ListPosition, ListRequest, MembersOf};
use crate::protocol::store::ReadStore;
use crate::token::{PartitionCount, Token};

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
        // Members are a value, and a replica that lacks a part of one doesn't count in a read (rule 19).
        if of.is_some()
            && (self.quarantine.holds_any_in(&range)
                || found.rows.iter().any(|row| row.object.is_err()))
        {
            return Err(Unreadable("a member is damaged".to_owned()));
        }
        page.next = found.more_after.map(|at| ListPosition(at.as_bytes().clone()));
        let (mut last, mut member_bytes) = (None, BTreeMap::<_, u64>::new());
        let is_dropped =
            |row: &Row| row.object.as_ref().is_ok_and(|(key, _)| self.lifecycles.is_dropped(key));
        for row in found.rows.into_iter().filter(|row| !is_dropped(row)) {
            let position = ListPosition(row.at.as_bytes().clone());
            if row.object.is_err()
                && self.sole.contains(&request.partition)
                && may_be_key_of(&row.at, &request.bucket)
            {
                return Err(Unreadable("an object is damaged".to_owned()));
            }
            if let Ok((key, encoded)) = &row.object
                && key.is_member()
                && of.is_none()
            {
                let bytes = key.counted_bytes() + encoded.as_bytes().len() as u64;
                *member_bytes.entry(key.token().members()).or_default() += bytes;
            }
            // Otherwise a damaged object must not end the listing. The other replicas that are asked have it.
            if let Ok((key, encoded)) = row.object
                && key.bucket() == &request.bucket
                && key.is_member().then(|| key.key()) == of
            {
                if page.entries.len() == limit {
                    page.next = last;
                    break;
                }
                if let Ok(state) = encoded.decode() {
                    let is_emptied = of.is_none() && self.is_emptied(&key, &state, store);
                    let outline = if of.is_some() { state } else { state.outline() };
                    let bytes = encoded.as_bytes().len() as u64;
                    page.entries.push(ListEntry {
                        position: position.clone(),
                        key: key.in_generation(Generation::FIRST),
                        outline,
                        bytes,
                        is_emptied,
                    });
                }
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
}
