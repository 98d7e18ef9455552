//! Collections for the request path, where a `BTreeMap` or an allocation is too expensive. None uses a random
//! seed, so the core stays deterministic.

mod node_map;
mod node_set;
mod table;

use smallvec::{Array, SmallVec};

use crate::identity::NodeId;

pub use node_map::NodeMap;
pub use node_set::NodeSet;
pub(crate) use table::{KeyHasher, Table, TableKey, hash_number};

/// A list of nodes, with inline capacity for a partition's three primaries and six fallbacks.
pub type Nodes = SmallVec<[NodeId; 9]>;

/// Like [`SmallVec::insert`], but avoids calling `memmove`, which costs more than moving one or two items.
#[inline]
pub(crate) fn insert_at<A: Array>(list: &mut SmallVec<A>, index: usize, item: A::Item) {
    list.push(item);
    let list = list.as_mut_slice();
    for i in (index + 1..list.len()).rev() {
        list.swap(i - 1, i);
    }
}
