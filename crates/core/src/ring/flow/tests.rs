use super::*;

const SOURCE: Vertex = Vertex(0);
const SINK: Vertex = Vertex(1);

fn spec(capacity: u32, cost: i32) -> EdgeSpec {
    EdgeSpec { capacity, cost }
}

#[test]
fn cheap_paths_are_taken_first() {
    let mut network = Network::new(4, SOURCE, SINK);
    let (cheap, expensive) = (Vertex(2), Vertex(3));
    network.add(SOURCE, cheap, spec(2, 0));
    network.add(SOURCE, expensive, spec(5, 0));
    network.add(cheap, SINK, spec(2, 1));
    network.add(expensive, SINK, spec(5, 7));
    assert_eq!(network.push_up_to(3), 3);
    let used_edges: Vec<_> = network.edges_with_flow().collect();
    let expected = vec![(SOURCE, cheap), (SOURCE, expensive), (cheap, SINK), (expensive, SINK)];
    assert_eq!(used_edges, expected);
    assert_eq!(network.push_up_to(u64::MAX), 4, "the rest of the expensive path");
}

#[test]
fn reroutes_flow_to_free_capacity() {
    // Two vertices compete for `first`, and only one of them has an alternative.
    let mut network = Network::new(6, SOURCE, SINK);
    let (flexible, constrained, first, second) = (Vertex(2), Vertex(3), Vertex(4), Vertex(5));
    network.add(SOURCE, flexible, spec(1, 0));
    network.add(flexible, first, spec(1, 0));
    network.add(first, SINK, spec(1, 0));
    network.add(second, SINK, spec(1, 0));
    assert_eq!(network.push_free(), 1);
    network.add(SOURCE, constrained, spec(1, 1));
    network.add(constrained, first, spec(1, 1));
    network.add(flexible, second, spec(1, 1));
    assert_eq!(network.push_free(), 0, "nothing more is free");
    assert_eq!(network.push_up_to(9), 1);
    let used_edges: Vec<_> = network.edges_with_flow().collect();
    assert!(used_edges.contains(&(flexible, second)) && used_edges.contains(&(constrained, first)));
    assert!(!used_edges.contains(&(flexible, first)));
}

#[test]
fn widened_edge_carries_more_flow() {
    let mut network = Network::new(2, SOURCE, SINK);
    let edge = network.add(SOURCE, SINK, spec(0, 0));
    assert_eq!(network.push_free(), 0);
    network.widen(edge);
    assert_eq!(network.push_free(), 1);
    let other = network.add(SOURCE, SINK, spec(0, 0));
    network.widen(other);
    network.widen(edge);
    assert_eq!(network.push_free(), 2);
}
