//! Interleaves real backups and prunes at every store operation. Checking after each step also covers a crash
//! at that point.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use stator_core::merkle::TreeSum;
use stator_core::token::PartitionCount;
use stator_tool::backup::format::{Leaf, Pack, PackEntry, PackedObject, Time};
use stator_tool::backup::{Draft, Source, WriteRate, start_draft};

use super::*;
use crate::prune::prune;
use crate::store::memory::{ConditionalWrites, MemoryStore, Process};

const SEEDS: u64 = 600;

/// The versions of a model cluster's two leaves. Equal versions produce equal packs.
type Versions = [u8; 2];

/// Backs up like `save`, with one pack per leaf. Returns the conflicts encountered.
async fn back_up(store: MemoryStore, seconds: u64, versions: Versions) -> Vec<Conflict> {
    let target = Target::in_memory(store);
    let (mut attempt, mut conflicts) = (None, Vec::new());
    loop {
        let partitions = PartitionCount::new(8).expect("valid");
        let source = Source {
            now: Time::new(seconds),
            partitions,
            members: vec![1],
            salt: rand::random(),
            cluster: String::new(),
        };
        let (draft, _) = start_draft(&target, source, attempt).await.expect("the store works");
        let Draft { mut backup, mut contents, salt } = draft;
        let leaves = &mut contents.partitions.entry(0).or_default().leaves;
        for (leaf, version) in (0..).zip(versions) {
            let sum = TreeSum::from_bits(version.into());
            if leaves.get(&leaf).is_some_and(|entry| entry.sum == sum) {
                continue;
            }
            let object =
                PackedObject { state: vec![leaf as u8, version].into(), ..PackedObject::default() };
            let pack = Pack { objects: vec![object], salt: salt.clone() };
            let (name, _) =
                target.write_pack(pack, WriteRate::default()).await.expect("the store works");
            leaves
                .insert(leaf, Leaf { sum, pack: backup.packs.len() as u32, objects: 1, bytes: 2 });
            backup.packs.push(PackEntry { name, bytes: 2 });
        }
        backup.remove_unused_packs(&mut contents);
        backup.set_contents(&contents);
        match publish(&target, &backup).await.expect("the store works") {
            Ok(()) => return conflicts,
            Err(conflict) => conflicts.push(conflict),
        }
        assert!(conflicts.len() < 20, "the backup never ends: {conflicts:?}");
        attempt = Some(backup);
    }
}

async fn prune_to_one(store: MemoryStore) -> Vec<Conflict> {
    prune(&Target::in_memory(store), 1, None).await.expect("the store works");
    Vec::new()
}

/// Checks that each listed backup has its packs, and returns their versions.
async fn check_backups(store: &MemoryStore, context: &str) -> Vec<Versions> {
    let (target, mut versions) = (Target::in_memory(store.clone()), Vec::new());
    for time in target.backups().await.expect("the store works") {
        let backup = target.find(time).await.expect("it is intact").expect("it is listed");
        let exists = |pack: &PackEntry| store.files().contains_key(&format!("packs/{}", pack.name));
        assert!(backup.packs.iter().all(exists), "{context}: {time} is listed without its packs");
        let leaves = &backup.contents().expect("it is intact").partitions[&0].leaves;
        versions.push([0, 1].map(|leaf| leaves[&leaf].sum.to_bits() as u8));
    }
    versions
}

fn count_files(store: &MemoryStore, dir: &str) -> usize {
    store.files().keys().filter(|name| name.starts_with(dir)).count()
}

/// Runs backups and prunes in bursts, stalling or killing some. Returns the conflicts encountered.
async fn explore(seed: u64) -> Vec<Conflict> {
    let (mut random, context) = (SmallRng::seed_from_u64(seed), format!("seed {seed}"));
    let kinds =
        [ConditionalWrites::Honoured, ConditionalWrites::Ignored, ConditionalWrites::Unsupported];
    let store = MemoryStore::new(kinds[seed as usize % kinds.len()]);
    back_up(store.clone(), 10, [1, 1]).await;
    back_up(store.clone(), 20, [1, 2]).await;
    let mut processes = Vec::new();
    for _ in 0..random.random_range(2..=3) {
        let (seconds, versions) =
            (random.random_range(21..24), [(); 2].map(|()| random.random_range(1..=2)));
        processes.push(Process::new(&store, |store| back_up(store, seconds, versions)));
    }
    processes.extend((0..random.random_range(1..=3)).map(|_| Process::new(&store, prune_to_one)));
    let (mut conflicts, mut last_checked) = (Vec::new(), BTreeMap::new());
    while !processes.is_empty() {
        let index = random.random_range(0..processes.len());
        let max_steps = [2, 25, 25, 60][random.random_range(0..4)];
        let mut has_ended = random.random_ratio(1, 30);
        for _ in 0..random.random_range(1..=max_steps) {
            let result = processes[index].step().await;
            if *store.files() != last_checked {
                assert!(
                    !check_backups(&store, &context).await.is_empty(),
                    "{context}: no backup is left"
                );
                last_checked = store.files().clone();
            }
            if let Some(new_conflicts) = result {
                conflicts.extend(new_conflicts);
                has_ended = true;
                break;
            }
        }
        if has_ended {
            processes.swap_remove(index);
        }
    }
    // Regardless of what killed processes left behind, the next backup must not conflict, and the next prune
    // must free all other packs.
    assert_eq!(back_up(store.clone(), 100, [1, 1]).await, [], "{context}");
    prune_to_one(store.clone()).await;
    assert_eq!(check_backups(&store, &context).await, [[1, 1]], "{context}");
    assert_eq!(
        ["packs/", "backups/", "claims/"].map(|dir| count_files(&store, dir)),
        [2, 1, 0],
        "{context}"
    );
    conflicts
}

#[tokio::test]
async fn listed_backups_keep_packs_under_any_interleaving() {
    let mut conflicts = BTreeSet::new();
    for seed in 0..SEEDS {
        conflicts.extend(explore(seed).await);
    }
    assert_eq!(conflicts, [Conflict::NameTaken, Conflict::PacksLost, Conflict::Revoked].into());
}

/// A backup needs a pack that a prune considers unused. The test switches between the two processes at every
/// possible step.
#[tokio::test]
async fn backup_and_prune_racing_for_pack_detect_each_other() {
    const STEPS: usize = 28;
    /// The number of steps that a backup takes to choose its base. After that, only its final check can
    /// detect the prune.
    const DRAFT_STEPS: usize = 10;
    let initial = MemoryStore::default();
    back_up(initial.clone(), 10, [1, 1]).await;
    back_up(initial.clone(), 20, [1, 2]).await;
    let schedules = (0..STEPS * STEPS).map(|i| (i / STEPS, i % STEPS));
    for schedule in
        schedules.flat_map(|(a, b)| [[a, b, usize::MAX], [0, a, b], [DRAFT_STEPS, a, b]])
    {
        let (store, context) = (MemoryStore::default(), format!("schedule {schedule:?}"));
        store.files().clone_from(&initial.files());
        let backup = Process::new(&store, |store| back_up(store, 30, [1, 1]));
        let mut processes = [Some(backup), Some(Process::new(&store, prune_to_one))];
        for (round, steps) in schedule.into_iter().chain([usize::MAX; 2]).enumerate() {
            let slot = &mut processes[round % 2];
            for _ in 0..steps {
                let Some(process) = slot else { break };
                if process.step().await.is_some() {
                    *slot = None;
                }
            }
        }
        assert_eq!(check_backups(&store, &context).await.last(), Some(&[1, 1]), "{context}");
        assert_eq!(
            ["claims/", "deleting/", "revoked/"].map(|dir| count_files(&store, dir)),
            [0; 3]
        );
    }
}

#[tokio::test]
async fn backups_in_same_second_are_both_listed() {
    for steps in 1..=18 {
        let store = MemoryStore::default();
        let mut first = Process::new(&store, |store| back_up(store, 10, [1, 1]));
        for _ in 0..steps {
            assert!(first.step().await.is_none());
        }
        back_up(store.clone(), 10, [2, 2]).await;
        first.finish().await;
        let mut backups = check_backups(&store, "").await;
        backups.sort_unstable();
        assert_eq!(backups, [[1, 1], [2, 2]], "after {steps} steps");
    }
}

#[tokio::test]
async fn prune_keeps_last_backup_without_gaps() {
    let store = MemoryStore::new(ConditionalWrites::Honoured);
    let target = Target::in_memory(store.clone());
    back_up(store.clone(), 10, [1, 1]).await;
    back_up(store.clone(), 20, [1, 2]).await;
    let whole = target.find(Time::new(20)).await.expect("it is intact").expect("it is listed");
    for seconds in [30, 40] {
        let mut backup = whole.clone().with_time(Time::new(seconds));
        backup.gaps.push("n3 could not be read".to_owned());
        assert_eq!(publish(&target, &backup).await.expect("the store works"), Ok(()));
    }
    prune_to_one(store).await;
    assert_eq!(target.backups().await.expect("the store works"), [20, 40].map(Time::new));
}
