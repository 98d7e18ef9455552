use std::ops::Bound;

use proptest::prelude::*;
use stator_core::object::Container;
use stator_core::protocol::members::Filter;
use stator_core::time::Stamp;

use super::*;

const WIDTH: u32 = 4;

fn rank((member, score): (&u8, &i8)) -> Rank {
    (Score::new((*score).into()), Bytes::from(vec![*member]))
}

proptest! {
    #[test]
    fn corrected_window_matches_the_merged_set(
        first in prop::collection::btree_map(0..60_u8, -6..6_i8, 0..60),
        changes in prop::collection::btree_map(0..60_u8, prop::option::of(-6..6_i8), 0..12),
        (min, max, is_descending) in (-9..3_i8, -3..9_i8, any::<bool>()),
        after in prop::option::weighted(0.3, (0..60_u8, -6..6_i8)),
        (first_position, last_position) in (-40..40_i64, -40..40_i64),
        has_positions in prop::bool::weighted(0.8),
    ) {
        let mut range = ScoreRange::new(Bound::Included(min.into()), Bound::Excluded(max.into()), is_descending);
        range.after = after.map(|(member, score)| rank((&member, &score)));
        let (mut merged, mut divergence) = (first.clone(), Divergence::new());
        for (member, score) in changes {
            let old = score.map_or(merged.get(&member).copied(), |score| merged.insert(member, score));
            merged.retain(|other, _| *other != member || score.is_some());
            let to_score = |score: i8| Score::new(score.into());
            let (first_score, merged_score) = (old.map(to_score), score.map(to_score));
            divergence.insert(member.into(), DivergentMember { name: Some(vec![member].into()), first_score, merged_score });
        }
        let positions = Positions { first: first_position, last: last_position };
        let limit = if has_positions { 100 } else { 20 };
        let query = IndexQuery {
            container: Container::Sorted,
            floor: Stamp::default(),
            width: WIDTH,
            range: Some((range.clone(), limit)),
            positions: has_positions.then_some(positions),
        };
        let in_range = range.select(first.iter().map(rank).collect(), usize::MAX);
        let page = IndexPage {
            count: first.len() as u64,
            filter: Filter::new(WIDTH),
            members: in_range[query.window(in_range.len())].to_vec(),
            range_count: has_positions.then_some(in_range.len() as u64),
        };

        let expected = range.select(merged.iter().map(rank).collect(), usize::MAX);
        match select(&query, positions, &page, &divergence, |name| name[0].into()) {
            Some(selection) => {
                prop_assert_eq!(selection.count, merged.len());
                prop_assert!(selection.range_count.map_or(!has_positions, |count| count == expected.len()));
                prop_assert_eq!(selection.members, positions.take(expected));
            }
            None => prop_assert!(!has_positions || divergence.len() >= WIDTH as usize),
        }
    }
}
