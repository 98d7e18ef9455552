//! Real backups and prunes, interleaved at each operation on the store. The check after each step covers a kill there.

use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use stator_core::merkle::TreeSum;

use super::*;
use crate::format::{Leaf, Pack, PackEntry, Stored};
use crate::paced::Pace;
use crate::prune::prune;
use crate::store::memory::{Conditions, Memory, Process};

const SEEDS: u64 = 600;

/// A cluster whose two leaves have these versions. Equal versions give equal packs.
type Versions = [u8; 2];

/// Backs up as `save` does, with a pack for each leaf. Returns the conflicts on the way.
async fn back_up(store: Memory, seconds: u64, versions: Versions) -> Vec<Conflict> {
    let target = Target::in_memory(store);
    let (mut attempt, mut conflicts) = (None, Vec::new());
    loop {
        let partitions = PartitionCount::new(8).expect("valid");
        let source = Source { now: Time::new(seconds), partitions, members: vec![1] };
        let (draft, _) = begin(&target, source, attempt).await.expect("the store works");
        let Draft { mut backup, mut contents, salt } = draft;
        let leaves = &mut contents.partitions.entry(0).or_default().leaves;
        for (leaf, version) in (0..).zip(versions) {
            let sum = TreeSum::from_bits(version.into());
            if leaves.get(&leaf).is_some_and(|kept| kept.sum == sum) {
                continue;
            }
            let stored = Stored { state: vec![leaf as u8, version].into(), ..Stored::default() };
            let pack = Pack { objects: vec![stored], salt: salt.clone() };
            let (name, _) =
                target.write_pack(pack, Pace::default()).await.expect("the store works");
            leaves
                .insert(leaf, Leaf { sum, pack: backup.packs.len() as u32, objects: 1, bytes: 2 });
            backup.packs.push(PackEntry { name, bytes: 2 });
        }
        backup.without_unused_packs(&mut contents);
        backup.set_contents(&contents);
        match publish(&target, &backup).await.expect("the store works") {
            Ok(()) => return conflicts,
            Err(conflict) => conflicts.push(conflict),
        }
        assert!(conflicts.len() < 20, "the backup never ends: {conflicts:?}");
        attempt = Some(backup);
    }
}

async fn keep_one(store: Memory) -> Vec<Conflict> {
    prune(&Target::in_memory(store), 1, None).await.expect("the store works");
    Vec::new()
}

/// Checks that each listed backup has its packs, and returns their versions.
async fn listed(store: &Memory, context: &str) -> Vec<Versions> {
    let (target, mut all) = (Target::in_memory(store.clone()), Vec::new());
    for time in target.backups().await.expect("the store works") {
        let backup = target.find(time).await.expect("it is intact").expect("it is listed");
        let has = |pack: &PackEntry| store.files().contains_key(&format!("packs/{}", pack.name));
        assert!(backup.packs.iter().all(has), "{context}: {time} is listed without its packs");
        let leaves = &backup.contents().expect("it is intact").partitions[&0].leaves;
        all.push([0, 1].map(|leaf| leaves[&leaf].sum.to_bits() as u8));
    }
    all
}

fn count(store: &Memory, folder: &str) -> usize {
    store.files().keys().filter(|name| name.starts_with(folder)).count()
}

/// Runs backups and prunes in bursts, and stalls or kills some. Returns the conflicts that backups have met.
async fn explore(seed: u64) -> Vec<Conflict> {
    let (mut random, context) = (SmallRng::seed_from_u64(seed), format!("seed {seed}"));
    let kinds = [Conditions::Honoured, Conditions::Ignored, Conditions::Unsupported];
    let store = Memory::new(kinds[seed as usize % kinds.len()]);
    back_up(store.clone(), 10, [1, 1]).await;
    back_up(store.clone(), 20, [1, 2]).await;
    let mut processes = Vec::new();
    for _ in 0..random.random_range(2..=3) {
        let (seconds, versions) =
            (random.random_range(21..24), [(); 2].map(|()| random.random_range(1..=2)));
        processes.push(Process::new(&store, |store| back_up(store, seconds, versions)));
    }
    processes.extend((0..random.random_range(1..=3)).map(|_| Process::new(&store, keep_one)));
    let (mut conflicts, mut checked) = (Vec::new(), BTreeMap::new());
    while !processes.is_empty() {
        let at = random.random_range(0..processes.len());
        let longest = [2, 25, 25, 60][random.random_range(0..4)];
        let mut has_ended = random.random_ratio(1, 30);
        for _ in 0..random.random_range(1..=longest) {
            let result = processes[at].step().await;
            if *store.files() != checked {
                assert!(!listed(&store, &context).await.is_empty(), "{context}: no backup is left");
                checked = store.files().clone();
            }
            if let Some(met) = result {
                conflicts.extend(met);
                has_ended = true;
                break;
            }
        }
        if has_ended {
            processes.swap_remove(at);
        }
    }
    // Whatever the killed ones have left, the next backup succeeds at once, and the next prune frees all other packs.
    assert_eq!(back_up(store.clone(), 100, [1, 1]).await, [], "{context}");
    keep_one(store.clone()).await;
    assert_eq!(listed(&store, &context).await, [[1, 1]], "{context}");
    assert_eq!(
        ["packs/", "backups/", "claims/"].map(|folder| count(&store, folder)),
        [2, 1, 0],
        "{context}"
    );
    conflicts
}

#[tokio::test]
async fn no_interleaving_of_backups_and_prunes_lists_a_backup_without_its_packs() {
    let mut met = BTreeSet::new();
    for seed in 0..SEEDS {
        met.extend(explore(seed).await);
    }
    assert_eq!(met, [Conflict::NameTaken, Conflict::PacksLost, Conflict::Revoked].into());
}

/// A backup needs a pack that a prune finds unused. They take turns, which end at every step.
#[tokio::test]
async fn a_backup_and_a_prune_that_want_the_same_pack_see_each_other() {
    const STEPS: usize = 28;
    /// The steps in which a backup chooses its base. After them, only its last check can find the prune.
    const BEGIN_STEPS: usize = 10;
    let start = Memory::default();
    back_up(start.clone(), 10, [1, 1]).await;
    back_up(start.clone(), 20, [1, 2]).await;
    let schedules = (0..STEPS * STEPS).map(|at| (at / STEPS, at % STEPS));
    for turns in schedules.flat_map(|(a, b)| [[a, b, usize::MAX], [0, a, b], [BEGIN_STEPS, a, b]]) {
        let (store, context) = (Memory::default(), format!("turns {turns:?}"));
        store.files().clone_from(&start.files());
        let backup = Process::new(&store, |store| back_up(store, 30, [1, 1]));
        let mut processes = [Some(backup), Some(Process::new(&store, keep_one))];
        for (turn, steps) in turns.into_iter().chain([usize::MAX; 2]).enumerate() {
            let slot = &mut processes[turn % 2];
            for _ in 0..steps {
                let Some(process) = slot else { break };
                if process.step().await.is_some() {
                    *slot = None;
                }
            }
        }
        assert_eq!(listed(&store, &context).await.last(), Some(&[1, 1]), "{context}");
        assert_eq!(
            ["claims/", "deleting/", "revoked/"].map(|folder| count(&store, folder)),
            [0; 3]
        );
    }
}

#[tokio::test]
async fn two_backups_of_the_same_second_are_both_listed() {
    for steps in 1..=18 {
        let store = Memory::default();
        let mut first = Process::new(&store, |store| back_up(store, 10, [1, 1]));
        for _ in 0..steps {
            assert!(first.step().await.is_none());
        }
        back_up(store.clone(), 10, [2, 2]).await;
        first.finish().await;
        let mut both = listed(&store, "").await;
        both.sort_unstable();
        assert_eq!(both, [[1, 1], [2, 2]], "after {steps} steps");
    }
}
