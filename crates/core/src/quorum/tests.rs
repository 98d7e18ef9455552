use proptest::prelude::*;

use super::*;

fn level() -> impl Strategy<Value = Option<Level>> {
    prop_oneof![
        Just(None),
        (0_u8..6).prop_map(|count| Some(Level::Count(count))),
        Just(Some(Level::One)),
        Just(Some(Level::Quorum)),
        Just(Some(Level::All)),
    ]
}

prop_compose! {
    fn options()(r in level(), pr in level(), w in level(), pw in level(), dw in level(), nc in level())
        -> QuorumSettings {
        QuorumSettings { r, pr, w, pw, dw, node_confirms: nc, mode: None, region_confirms: None }
    }
}

proptest! {
    #[test]
    fn resolved_quorums_are_within_bounds(
        configured in 1_u8..6, missing in 0_u8..6, requested in options(), bucket in options(),
    ) {
        let count = ReplicaCount { configured, existing: configured.saturating_sub(missing).max(1) };
        if let Ok(quorum) = WriteQuorum::resolve(count, &requested, &bucket) {
            prop_assert!(quorum.w() >= 1 && quorum.w() <= configured);
            prop_assert!(quorum.pw() <= quorum.w());
            prop_assert!(quorum.dw() <= quorum.w());
            prop_assert!(quorum.node_confirms() <= quorum.w());
        }
        if let Ok(quorum) = ReadQuorum::resolve(count, &requested, &bucket) {
            prop_assert!(quorum.r() >= 1 && quorum.r() <= configured);
            prop_assert!(quorum.pr() <= quorum.r());
        }
    }

    /// Defaults are lowered to the replicas that exist: a single node uses 1/1/1.
    #[test]
    fn defaults_are_majorities(configured in 1_u8..6, missing in 0_u8..6) {
        let existing = configured.saturating_sub(missing).max(1);
        let defaults = QuorumSettings::default();
        let count = ReplicaCount { configured, existing };
        let write = WriteQuorum::resolve(count, &defaults, &defaults).expect("defaults are possible");
        let read = ReadQuorum::resolve(count, &defaults, &defaults).expect("defaults are possible");
        prop_assert_eq!([write.w(), write.dw(), read.r()], [existing / 2 + 1; 3]);
    }
}

const THREE_REPLICAS: ReplicaCount = ReplicaCount { configured: 3, existing: 3 };

#[test]
fn error_names_impossible_option() {
    let defaults = QuorumSettings::default();
    let requested = QuorumSettings { w: Some(Level::Count(4)), ..defaults };
    let error =
        WriteQuorum::resolve(THREE_REPLICAS, &requested, &defaults).expect_err("w is more than n");
    assert_eq!(error.to_string(), "w=4 can't be met: the bucket keeps n=3 replicas");
    let requested = QuorumSettings { w: Some(Level::One), dw: Some(Level::Count(2)), ..defaults };
    let error =
        WriteQuorum::resolve(THREE_REPLICAS, &requested, &defaults).expect_err("dw is more than w");
    assert_eq!(error.to_string(), "dw=2 can't be met: the request waits for only w=1 answers");
    let requested = QuorumSettings { r: Some(Level::Count(0)), ..defaults };
    let error = ReadQuorum::resolve(THREE_REPLICAS, &requested, &defaults).expect_err("r is zero");
    assert_eq!(error.to_string(), "r=0 waits for no replica: use at least 1");
}

#[test]
fn explicit_sub_quorum_raises_default_total() {
    let defaults = QuorumSettings::default();
    let requested = QuorumSettings { pw: Some(Level::All), ..defaults };
    let quorum = WriteQuorum::resolve(THREE_REPLICAS, &requested, &defaults)
        .expect("pw=3 of n=3 is possible");
    assert_eq!((quorum.w(), quorum.pw(), quorum.dw()), (3, 3, 2));
}

/// Concurrent changes may leave a bucket with such a pair.
#[test]
fn sub_quorum_of_bucket_raises_its_total_but_not_that_of_a_request() {
    let defaults = QuorumSettings::default();
    let bucket = QuorumSettings { w: Some(Level::One), pw: Some(Level::All), ..defaults };
    let requested = QuorumSettings { w: Some(Level::Count(2)), ..defaults };
    for (request, expected) in [(defaults, [3, 3]), (requested, [2, 2])] {
        let quorum = WriteQuorum::resolve(THREE_REPLICAS, &request, &bucket).expect("possible");
        assert_eq!([quorum.w(), quorum.pw()], expected);
    }
}

#[test]
fn levels_parse_from_numbers_and_keywords() {
    let words = [("one", Level::One), ("quorum", Level::Quorum), ("all", Level::All)];
    for (text, level) in words.into_iter().chain([("2", Level::Count(2))]) {
        assert_eq!(text.parse(), Ok(level));
        assert_eq!(level.to_string(), text);
    }
    for text in ["", "-1", "256", "most", "1.5"] {
        assert!(text.parse::<Level>().is_err(), "{text} is not a level");
    }
}

#[test]
fn write_quorum_is_capped_for_smaller_ring() {
    let defaults = QuorumSettings::default();
    let requested =
        QuorumSettings { w: Some(Level::Count(3)), r: Some(Level::Count(3)), ..defaults };
    let count = ReplicaCount { configured: 3, existing: 1 };
    let quorum = WriteQuorum::resolve(count, &requested.capped_to(1), &defaults)
        .expect("one replica exists");
    assert_eq!((quorum.w(), quorum.dw()), (1, 1));
    assert_eq!(requested.capped_to(1).r, requested.r, "reads are not capped");
}
