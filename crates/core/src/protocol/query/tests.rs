use super::*;

#[test]
fn is_complete_requires_all_shards() {
    let responses = |expected, received| QueryResponses {
        expected,
        received: vec![QueryResponse::RaiseRounds; received],
    };
    assert!(responses(2, 2).is_complete());
    assert!(!responses(2, 1).is_complete());
    assert!(!QueryResponses::single(None).is_complete());
    assert!(!QueryResponses::default().is_complete(), "a refused query was not executed");
}

#[test]
fn missing_shards_count_as_silent() {
    let shard =
        QueryResponse::Status(Box::new(ShardStatus { budget: 5, ..ShardStatus::default() }));
    let status = QueryResponses { expected: 3, received: vec![shard; 2] }.into_status();
    assert_eq!((status.shards, status.silent_shards, status.total.budget), (3, 1, 10));
}
