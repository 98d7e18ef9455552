//! Groups the nodes of a large cluster by zone for display.

use std::collections::BTreeMap;

use crate::human::natural_order;

/// The largest cluster whose nodes are listed individually.
const MAX_LISTED_NODES: usize = 12;

/// Whether a cluster of this many nodes is shown by zone.
pub const fn is_large(nodes: usize) -> bool {
    nodes > MAX_LISTED_NODES
}

/// Groups `(zone, node)` pairs by zone, with the zones in natural order.
pub fn by_zone<'a, T>(nodes: impl IntoIterator<Item = (&'a str, T)>) -> Vec<(&'a str, Vec<T>)> {
    let mut zones: BTreeMap<&str, Vec<T>> = BTreeMap::new();
    for (zone, node) in nodes {
        zones.entry(zone).or_default().push(node);
    }
    let mut zones: Vec<_> = zones.into_iter().collect();
    zones.sort_by(|(a, _), (b, _)| natural_order(a, b));
    zones
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zones_sort_naturally_and_keep_node_order() {
        let nodes = [("rack10", "n5"), ("rack9", "n3"), ("rack10", "n1")];
        assert_eq!(by_zone(nodes), [("rack9", vec!["n3"]), ("rack10", vec!["n5", "n1"])]);
    }
}
