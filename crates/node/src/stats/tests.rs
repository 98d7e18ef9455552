use stator_core::identity::ActorId;
use stator_core::version::Dot;

use super::*;
use crate::me::tests::key;

fn put(micros: u64, result: Result<ReplicaCounts, RequestError>) -> Observation {
    Observation::PutFinished { key: key("k"), elapsed: Duration::from_micros(micros), result }
}

fn get(micros: u64, result: Result<u32, RequestError>) -> Observation {
    Observation::GetFinished { key: key("k"), elapsed: Duration::from_micros(micros), result }
}

fn stats_from(shards: &[&[Observation]]) -> NodeStats {
    let mut stats = NodeStats::default();
    for observations in shards {
        let counters = Counters::default();
        observations
            .iter()
            .for_each(|observation| counters.observe(observation, |node| node.to_string()));
        counters.add_to(&mut stats);
    }
    stats
}

#[test]
fn stats_are_summed_across_shards() {
    let replicas =
        ReplicaCounts { primaries: 3, configured: 3, existing: 3, ..ReplicaCounts::default() };
    let first = [put(200, Ok(replicas)), get(90, Ok(1)), get(30_000, Ok(4))];
    let second = [put(400, Ok(replicas)), get(3_000_000, Err(RequestError::Overloaded))];
    let stats = stats_from(&[&first, &second]);
    assert_eq!((stats.puts, stats.gets, stats.gets_failed), (2, 2, 1));
    assert_eq!((stats.put_micros.count(), stats.put_micros.sum), (2, 600));
    assert_eq!((stats.get_micros.count(), stats.get_micros.sum), (3, 3_030_090));
    assert_eq!((stats.get_siblings.count(), stats.get_siblings.sum), (2, 5));
}

#[test]
fn shortfalls_are_counted_by_reason() {
    let with_fallback = ReplicaCounts {
        primaries: 1,
        fallbacks: 1,
        durable: 2,
        configured: 3,
        existing: 3,
        regions: 0,
    };
    let small_ring = ReplicaCounts {
        primaries: 1,
        fallbacks: 0,
        durable: 1,
        configured: 3,
        existing: 1,
        regions: 0,
    };
    let stats = stats_from(&[&[
        put(1, Ok(with_fallback)),
        put(1, Ok(small_ring)),
        put(1, Err(RequestError::NotEnoughReplicas { needed: 2, reachable: 1 })),
        put(1, Err(RequestError::Indeterminate { needed: 2, acked: 1 })),
        put(1, Err(RequestError::Indeterminate { needed: 3, acked: 2 })),
        put(1, Err(RequestError::Overloaded)),
        get(1, Err(RequestError::NotEnoughReplicas { needed: 2, reachable: 1 })),
        get(1, Err(RequestError::ReadTimeout { needed: 2, received: 1 })),
        get(1, Err(RequestError::ReadTimeout { needed: 2, received: 0 })),
        get(1, Err(RequestError::Expired)),
    ]]);
    let expected = ShortfallStats {
        gets_unreachable: 1,
        gets_timed_out: 2,
        puts_unreachable: 1,
        puts_timed_out: 2,
        puts_on_fallbacks: 1,
        puts_on_fewer_nodes: 1,
    };
    assert_eq!(stats.shortfalls, expected);
    assert_eq!((stats.puts, stats.puts_refused, stats.puts_indeterminate), (2, 2, 2));
}

#[test]
fn mint_records_sibling_count() {
    let dot = Dot { actor: ActorId::new(1), counter: 1 };
    let minted = |siblings| Observation::Minted { key: key("k"), dot, siblings };
    let stats = stats_from(&[&[minted(1), minted(1), minted(12)]]);
    assert_eq!(stats.minted, 3);
    assert_eq!((stats.put_siblings.counts[1], stats.put_siblings.sum), (2, 14));
}
