//! A fake node with a single in-memory replica, so that commands see each other's writes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use stator_core::identity::ActorId;
use stator_core::object::context::Context;
use stator_core::object::context::MemberSources;
use stator_core::object::{ConflictRule, Content, ObjectDigest, ObjectKey, ObjectState, Sibling};
use stator_core::protocol::request::NewValue;
use stator_core::protocol::request::{
    ClientResult, GetResponse, ListEntry, ListPage, ListPosition, ListRequest, Operation,
    PutResponse, ReplicaCounts, Response,
};
use stator_core::time::Stamp;
use stator_core::token::PartitionCount;
use stator_core::version::Dot;

use crate::fake::{Fake, WRITTEN_AT, sealed};

/// Returns an empty in-memory node.
pub(crate) fn memory_node() -> Arc<Fake> {
    let mut store = FakeStore::default();
    Fake::with_handler(move |operation| Ok(store.execute(operation)))
}

/// Returns a node that holds `objects` and responds to every write by calling `write`.
pub(super) fn read_only(
    objects: impl IntoIterator<Item = (ObjectKey, ObjectState)>,
    write: impl Fn() -> ClientResult + Send + 'static,
) -> Arc<Fake> {
    let mut store = FakeStore { objects: objects.into_iter().collect(), writes: 0 };
    Fake::with_handler(move |operation| match operation {
        Operation::Get { .. } | Operation::List(_) => Ok(store.execute(operation)),
        _ => write(),
    })
}

#[derive(Default)]
struct FakeStore {
    objects: BTreeMap<ObjectKey, ObjectState>,
    writes: u64,
}

impl FakeStore {
    fn execute(&mut self, operation: &Operation) -> Response {
        match operation {
            Operation::Get { key, .. } => {
                let state = self.objects.get(key).cloned().unwrap_or_default();
                Response::Get(Box::new(GetResponse {
                    context: (!state.is_unwritten()).then(sealed),
                    state,
                    digest: ObjectDigest::new([0; 16]),
                    replicas: ReplicaCounts::default(),
                    round: stator_core::protocol::collect::CollectRound(0),
                    generation: None,
                    members: None,
                    member_sources: MemberSources::default(),
                }))
            }
            Operation::Put(request) => match &request.value {
                NewValue::Value(value) => self.write(&request.key, Content::Value(value.clone())),
                _ => self.write(&request.key, Content::Tombstone),
            },
            Operation::Delete { key, .. } => self.write(key, Content::Tombstone),
            Operation::List(request) => Response::List(self.list(request)),
            Operation::Strong(_) | Operation::Keys(_) | Operation::Changes(_) => {
                panic!("these are tested with real nodes")
            }
        }
    }

    fn write(&mut self, key: &ObjectKey, content: Content) -> Response {
        self.writes += 1;
        let dot = Dot { actor: ActorId::new(1), counter: self.writes };
        let stamp = Stamp::from_bits(Stamp::at(WRITTEN_AT).to_bits() + self.writes);
        let rule = if key.bucket().is_redis_database() {
            ConflictRule::LastWriteWins
        } else {
            ConflictRule::Siblings
        };
        let state = self.objects.entry(key.clone()).or_default();
        state.write(rule, &Context::default(), Sibling::new(dot, stamp, content));
        let versions = state.count_visible(WRITTEN_AT).if_multiple();
        Response::Put(PutResponse {
            context: sealed(),
            replicas: ReplicaCounts::default(),
            versions,
            row: None,
            receipt: None,
        })
    }

    fn list(&self, request: &ListRequest) -> ListPage {
        let partitions = PartitionCount::new(4).expect("a power of two");
        let mut entries: Vec<ListEntry> = self
            .objects
            .iter()
            .filter(|(key, _)| *key.bucket() == request.bucket)
            .filter(|(key, _)| partitions.partition_of(key.token()) == request.partition)
            .map(|(key, state)| ListEntry {
                position: position(key),
                key: key.clone(),
                outline: state.clone().outline(),
                bytes: state.encode().len() as u64,
                is_emptied: false,
            })
            .filter(|entry| request.after.as_ref().is_none_or(|after| entry.position > *after))
            .collect();
        entries.sort_by(|a, b| a.position.cmp(&b.position));
        let limit = request.limit as usize;
        let next = (entries.len() > limit).then(|| entries[limit - 1].position.clone());
        entries.truncate(limit);
        ListPage { entries, next, ..ListPage::default() }
    }
}

fn position(key: &ObjectKey) -> ListPosition {
    ListPosition(Bytes::from([&key.token().to_be_bytes()[..], &key.key().as_bytes()[..]].concat()))
}
