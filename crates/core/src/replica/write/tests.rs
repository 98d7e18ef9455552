use bytes::Bytes;

use super::super::tests::object;
use super::*;
use crate::feature::DataFormat;
use crate::identity::ActorId;
use crate::object::{Content, Metadata, Value};

/// One replica of a last-write-wins object.
#[derive(Clone, Default)]
struct LwwReplica {
    actor: u64,
    state: ObjectState,
    stamps: Stamps,
    counter: u64,
}

impl LwwReplica {
    fn write(&mut self, text: &'static str, millis: u64, context: Context, precedence: Precedence) {
        let key = object("redis.0", b"k");
        let bytes = Bytes::from_static(text.as_bytes());
        let write = Write {
            key: &key,
            partition: Partition::new(0),
            context,
            value: Content::Value(Value { bytes, metadata: Metadata::default() }).into(),
            precedence,
            rule: ConflictRule::LastWriteWins,
            max_siblings: 100,
            is_read_stale: false,
            max_sibling_bytes: MAX_SIBLING_BYTES,
            format: DataFormat::CURRENT,
            is_fallback: false,
            undisputed_time: None,
        };
        self.counter += 1;
        let dot = Dot { actor: ActorId::new(self.actor), counter: self.counter };
        let (state, ..) = write
            .apply(
                std::mem::take(&mut self.state),
                &mut || dot,
                WallTime::from_millis(millis),
                &mut self.stamps,
            )
            .expect("a plain write");
        self.state = state;
    }

    fn value(&self) -> Bytes {
        let [Sibling { content: Content::Value(value), .. }] = self.state.siblings() else {
            panic!("{:?}", self.state)
        };
        value.bytes.clone()
    }
}

/// Client A reads a value, client B sets a new one, and A writes the old value back with a new expiry. If A's
/// write won, B's acknowledged value would be lost. B's write must win regardless of the order in which
/// replicas see them.
#[test]
fn metadata_update_does_not_overwrite_concurrent_set() {
    let mut local = LwwReplica { actor: 1, ..LwwReplica::default() };
    local.write("old", 10, Context::default(), Precedence::Newest);
    let (seen, mut remote) =
        (Context::from_state(&local.state), LwwReplica { actor: 2, ..local.clone() });
    local.write("set", 20, Context::default(), Precedence::Newest);
    remote.write("old, expiring", 30, seen.clone(), Precedence::AboveSeen);
    assert_eq!(remote.value(), "old, expiring", "without a conflict, it replaces the seen value");
    for merged in
        [local.state.clone().merge(remote.state.clone()), remote.state.merge(local.state.clone())]
    {
        assert_eq!(LwwReplica { state: merged, ..LwwReplica::default() }.value(), "set");
    }
    local.write("old, expiring", 30, seen, Precedence::AboveSeen);
    assert_eq!(local.value(), "set", "at the replica that has the new value already");
    local.write("newest", 0, Context::default(), Precedence::Newest);
    assert_eq!(local.value(), "newest", "stamps continue from the newest one");
}
