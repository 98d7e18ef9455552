//! Collections for the path of a request, where a `BTreeMap` or an allocation costs too much. None has a random seed, so the
//! same inputs still give the same effects.

mod node_map;
mod node_set;
mod table;

use smallvec::{Array, SmallVec};

use crate::identity::NodeId;

pub use node_map::NodeMap;
pub use node_set::NodeSet;
pub(crate) use table::{Spread, Table, spread_bytes};

/// A list of nodes. The three primaries and six fallbacks of a partition need no allocation.
pub type Nodes = SmallVec<[NodeId; 9]>;

/// [`SmallVec::insert`] without the call of `memmove`, which costs more than moving one or two items.
#[inline]
pub(crate) fn insert_at<A: Array>(list: &mut SmallVec<A>, at: usize, item: A::Item) {
    list.push(item);
    let list = list.as_mut_slice();
    for later in (at + 1..list.len()).rev() {
        list.swap(later - 1, later);
    }
}
