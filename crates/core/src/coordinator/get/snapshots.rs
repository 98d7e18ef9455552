//! Merges the snapshots of a get that reads a head together with its members (safety rule 24).
//!
//! Each snapshot has a command whole or not at all, and so does their merge.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::Get;
use super::responses::ReadPayload;
use crate::encoded::EncodedState;
use crate::object::context::MemberSources;
use crate::object::{DecodeError, Generation, ObjectKey, ObjectState};
use crate::protocol::request::{GetResponse, ListEntry, ListPosition, RequestError};
use crate::protocol::snapshot::{MemberQuery, Snapshot};
use crate::types::Head;

impl Get {
    pub(super) fn merge_snapshots(
        &self,
        query: &MemberQuery,
    ) -> Result<Box<GetResponse>, RequestError> {
        let mut snapshots: Vec<_> = (self.responses.iter())
            .filter_map(|(_, _, payload)| match payload {
                ReadPayload::Snapshot(digest, snapshot) => Some((*digest, &**snapshot)),
                _ => None,
            })
            .collect();
        snapshots.dedup_by_key(|(digest, _)| *digest);
        let snapshots = || snapshots.iter().map(|(_, snapshot)| *snapshot);
        let damaged = |error: DecodeError| RequestError::Damaged(error.to_string());
        let head = merge_heads(snapshots()).map_err(damaged)?;
        let mut response = self.response(head.decode().map_err(damaged)?, head.digest());
        let primaries = self.replica_counts().primaries;
        // A single primary may have missed the delete that a fallback shows in the head.
        let has_primaries = primaries >= self.tally.thresholds().total
            || primaries > 0 && !Head::from_state(&response.state).is_deleted;
        if (!query.is_all() || has_primaries)
            && snapshots().all(|snapshot| snapshot.members.is_some())
        {
            response.members = Some(merge_members(snapshots(), query).map_err(damaged)?);
            if query.is_all() {
                response.member_sources = self.member_sources();
            }
        }
        Ok(response)
    }

    fn member_sources(&self) -> MemberSources {
        let digests =
            self.responses.resolved().filter_map(|(node, rows)| Some((node, rows.digest()?)));
        let (nodes, digests): (Vec<_>, Vec<_>) = digests.unzip();
        MemberSources { nodes, is_unanimous: digests.iter().all(|digest| *digest == digests[0]) }
    }
}

fn merge_heads<'a>(
    snapshots: impl Iterator<Item = &'a Snapshot>,
) -> Result<EncodedState, DecodeError> {
    let mut heads = snapshots.filter_map(|snapshot| snapshot.head.as_ref());
    let Some(first) = heads.next() else {
        return Ok(EncodedState::from_state(&ObjectState::default()));
    };
    heads.try_fold(first.clone(), merge)
}

fn merge_members<'a>(
    snapshots: impl Iterator<Item = &'a Snapshot>,
    query: &MemberQuery,
) -> Result<Vec<ListEntry>, DecodeError> {
    let mut rows: BTreeMap<&ObjectKey, EncodedState> = BTreeMap::new();
    for (key, state) in snapshots.flat_map(|snapshot| snapshot.members.iter().flatten()) {
        match rows.entry(key) {
            Entry::Occupied(mut row) => *row.get_mut() = merge(row.get().clone(), state)?,
            Entry::Vacant(row) => drop(row.insert(state.clone())),
        }
    }
    match query {
        MemberQuery::Named(keys) => keys.iter().map(|key| to_entry(key, rows.get(key))).collect(),
        MemberQuery::All | MemberQuery::AllIn(_) => {
            rows.iter().map(|(key, state)| to_entry(key, Some(state))).collect()
        }
    }
}

/// Replicas mostly agree, and then nothing is decoded.
fn merge(ours: EncodedState, theirs: &EncodedState) -> Result<EncodedState, DecodeError> {
    if ours == *theirs { Ok(ours) } else { ours.merge(theirs) }
}

fn to_entry(key: &ObjectKey, state: Option<&EncodedState>) -> Result<ListEntry, DecodeError> {
    Ok(ListEntry {
        position: ListPosition(key.store_key().as_bytes().clone()),
        key: key.in_generation(Generation::FIRST),
        outline: state.map(EncodedState::decode).transpose()?.unwrap_or_default(),
        bytes: state.map_or(0, |state| state.as_bytes().len() as u64),
        is_emptied: false,
    })
}
