//! Ranks, counts and pages from the replicas' indexes equal those of the merged rows (safety rule 26), and a trim
//! loses no concurrent write (rule 24).

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, join_all, join3};
use stator_core::object::Container;
use stator_core::quorum::{Level, QuorumSettings};
use stator_core::types::{Document, Positions, Rank, Score, ScoreRange, Update};
use stator_db::{Expiry, Mutation};

use super::collections::write_alone;
use super::{add, key, run_drill};

fn name(member: usize) -> Bytes {
    format!("m{member}").into()
}

fn score(number: usize) -> Update {
    Update::Set(Document::Register(number.to_string().into()))
}

#[test]
fn ranks_are_exact_while_replicas_differ() {
    let divergent_runs = Cell::new(0);
    run_drill(3, 1, |drill| {
        let board = key("default", "board");
        let members = (0..200).map(|member| (name(member), Some(score(member / 4))));
        drill.update(0, &board, Update::Scores(members.collect()), Expiry::Never);
        drill.wait(1);
        drill.split(&[2], 3);
        let changes = [
            (0, [(3, Some(score(45))), (100, None), (150, Some(add(1))), (200, Some(score(0)))]),
            (2, [(199, Some(score(1))), (20, None), (150, Some(add(2))), (201, Some(score(25)))]),
        ];
        for (node, changes) in changes {
            let update =
                Update::Scores(changes.map(|(member, update)| (name(member), update)).into());
            write_alone(drill, node, &board, Mutation::Update(update, Expiry::Never));
        }
        let mut scores: Vec<_> =
            (0..200).map(|member| Some(member / 4)).chain([Some(0), Some(25)]).collect();
        (scores[3], scores[199], scores[150], scores[20], scores[100]) =
            (Some(45), Some(1), Some(40), None, None);
        let rank =
            |(member, score): (usize, Option<u32>)| Some((Score::new(score?.into()), name(member)));
        let all = ScoreRange::all(true);
        let expected: Vec<Rank> =
            all.select(scores.into_iter().enumerate().filter_map(rank).collect(), usize::MAX);
        let upper = ScoreRange { min: Score::new(25.0), ..all.clone() };
        let upper_count = expected.iter().filter(|rank| upper.contains(rank)).count();
        let (page, middle) = (Positions { first: 90, last: -100 }, expected[120].clone());

        let actual = loop {
            let (board, all, upper, middle) =
                (board.clone(), all.clone(), upper.clone(), middle.1.clone());
            let result = drill.call(0, async move |db| {
                let db = db.with_quorum(QuorumSettings {
                    r: Some(Level::All),
                    ..QuorumSettings::default()
                });
                let (page, rank, count) = join3(
                    db.range_by_score(&board, &all, page),
                    db.rank(&board, &middle, true),
                    db.count_by_score(&board, &upper),
                )
                .await;
                Some((page.ok()?, rank.ok()?, count.ok()?))
            });
            match result {
                Some(actual) => break actual,
                None => drill.advance(Duration::from_millis(20)),
            }
        };
        assert_eq!(actual, (page.take(expected), Some((120, middle.0)), upper_count));
        let is_repaired = drill.stores(0, &board.member_key(Container::Sorted, &name(201)));
        divergent_runs.update(|runs| runs + u32::from(!is_repaired));
    });
    assert!(divergent_runs.get() > 0, "an exchange always came first");
}

#[test]
fn forwarded_trim_keeps_concurrent_scores() {
    run_drill(4, 1, |drill| {
        let board = key("default", "board");
        let (via, count) = (drill.nodes_for(&board)[3], 40);
        let members = (0..=count).map(|member| (name(member), Some(score(1))));
        drill.update(via, &board, Update::Scores(members.collect()), Expiry::Never);
        let remaining = drill.call(via, async move |db| {
            let all = ScoreRange::all(false);
            let low = ScoreRange { max: Score::new(1.0), ..all.clone() };
            // Four writers lift all members but one, so that their writes fall between all steps of the trim.
            let lift = async |first: usize| {
                for member in (first..count).step_by(4) {
                    let update = Update::Scores([(name(member), Some(score(9)))].into());
                    db.update(&board, &update, Expiry::Never).await.expect("no faults");
                }
            };
            let (trimmed, _) =
                join(db.trim(&board, &low, Positions::ALL), join_all((0..4).map(lift))).await;
            trimmed.and(db.range_by_score(&board, &all, Positions::ALL).await).expect("no faults")
        });
        let scores: Vec<Score> = remaining.into_iter().map(|(score, _)| score).collect();
        assert_eq!(scores, vec![Score::new(9.0); count]);
    });
}
