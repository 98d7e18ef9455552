use rand::SeedableRng;

use super::*;

const SAMPLES: usize = 200_000;

fn histogram(count: u32, distribution: Distribution) -> Vec<usize> {
    let keys = KeyGenerator::new(NonZeroU32::new(count).expect("not zero"), distribution, 0.99);
    let mut rng = SmallRng::seed_from_u64(7);
    let mut hits = vec![0; count as usize];
    for _ in 0..SAMPLES {
        hits[keys.next(&mut rng) as usize] += 1;
    }
    hits
}

fn is_near(hits: usize, share: f64) -> bool {
    (hits as f64 / SAMPLES as f64 / share - 1.0).abs() < 0.1
}

#[test]
fn zipfian_keys_follow_zipf_law() {
    let count = 1000;
    let mut hits = histogram(count, Distribution::Zipfian);
    hits.sort_unstable_by(|a, b| b.cmp(a));
    let sum: f64 = (1..=count).map(|rank| f64::from(rank).powf(-0.99)).sum();
    for rank in [1, 2, 3, 10, 30] {
        let share = f64::from(rank).powf(-0.99) / sum;
        assert!(
            is_near(hits[rank as usize - 1], share),
            "{rank}: {} times",
            hits[rank as usize - 1]
        );
    }
}

#[test]
fn ranks_map_to_distinct_scattered_keys() {
    for count in [1, 2, 7, 1000, 65_536, 99_991] {
        let count = NonZeroU32::new(count).expect("not zero");
        let keys = KeyGenerator::new(count, Distribution::Zipfian, 0.99);
        let mut positions: Vec<u32> =
            (0..count.get()).map(|rank| keys.key_for_rank(rank)).collect();
        if count.get() >= 1000 {
            let distant_pairs =
                positions.windows(2).filter(|pair| pair[0].abs_diff(pair[1]) > 10).count();
            assert!(
                distant_pairs * 10 > positions.len() * 9,
                "{count}: {distant_pairs} are far from the next"
            );
        }
        positions.sort_unstable();
        assert!(positions.iter().copied().eq(0..count.get()), "{count}");
    }
}

#[test]
fn uniform_keys_are_equally_popular() {
    assert!(histogram(50, Distribution::Uniform).into_iter().all(|hits| is_near(hits, 0.02)));
}

#[test]
fn sequence_is_shared_and_wraps() {
    let keys =
        KeyGenerator::new(NonZeroU32::new(3).expect("not zero"), Distribution::Sequential, 0.0);
    let (other, mut rng) = (keys.clone(), SmallRng::seed_from_u64(7));
    let sequence = [&keys, &other, &keys, &other].map(|keys| keys.next(&mut rng));
    assert_eq!(sequence, [0, 1, 2, 0]);
}

#[test]
fn name_is_prefix_and_padded_number() {
    let mut text = "before".to_owned();
    write_name("100-", 7, &mut text);
    assert_eq!(text, "100-00000007");
    write_name("", 4_000_000_000, &mut text);
    assert_eq!(text, "4000000000");
}
