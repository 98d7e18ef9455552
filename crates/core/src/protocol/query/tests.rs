use super::*;

#[test]
fn answers_are_complete_only_if_every_shard_has_answered() {
    let answers =
        |expected, received| Answers { expected, received: vec![Answer::RaiseRounds; received] };
    assert!(answers(2, 2).is_complete());
    assert!(!answers(2, 1).is_complete());
    assert!(!Answers::one(None).is_complete());
    assert!(!Answers::default().is_complete(), "a refused query was not executed");
}

#[test]
fn shards_without_an_answer_count_as_silent() {
    let shard = Answer::Status(Box::new(ShardStatus { budget: 5, ..ShardStatus::default() }));
    let status = Answers { expected: 3, received: vec![shard; 2] }.into_status();
    assert_eq!((status.shards, status.silent_shards, status.whole.budget), (3, 1, 10));
}
