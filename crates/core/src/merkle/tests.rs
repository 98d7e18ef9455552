use super::*;
use proptest::prelude::*;

fn object(name: u16) -> ObjectKey {
    ObjectKey::from_names("carts", name.to_string()).expect("short names")
}

fn sum(name: u16, version: u8) -> TreeSum {
    TreeSum::for_object(&object(name), ObjectDigest::new([version; 16]))
}

fn partitions() -> impl Strategy<Value = PartitionCount> {
    (0_u32..=20).prop_map(|bits| PartitionCount::new(1 << bits).expect("a power of two"))
}

proptest! {
    #[test]
    fn tree_is_independent_of_insertion_order(
        mut objects in proptest::collection::vec((0_u16..500, 0_u8..4), 0..40),
        swaps in proptest::collection::vec((0_usize..40, 0_usize..40), 0..40),
        removed in 500_u16..600,
    ) {
        let q = PartitionCount::new(1).expect("a power of two");
        let add = |tree: &mut Tree, name: u16, version: u8| {
            let leaf = LeafIndex::for_token(q, object(name).token());
            tree.replace(leaf, TreeSum::default(), sum(name, version));
        };
        let mut tree = Tree::empty();
        for &(name, version) in &objects {
            add(&mut tree, name, version);
        }
        for (a, b) in swaps {
            if a < objects.len() && b < objects.len() {
                objects.swap(a, b);
            }
        }
        let mut other = Tree::empty();
        add(&mut other, removed, 9);
        for &(name, version) in &objects {
            add(&mut other, name, version);
        }
        prop_assert_ne!(tree.root(), other.root());
        other.replace(LeafIndex::for_token(q, object(removed).token()), sum(removed, 9), TreeSum::default());
        prop_assert_eq!(tree.root(), other.root());
        prop_assert_eq!(tree.branches(), other.branches());
        let branch_total = other.branches().into_iter().fold(TreeSum::default(), TreeSum::plus);
        prop_assert_eq!(branch_total, other.root());
    }

    #[test]
    fn leaf_covers_exactly_its_token_range(q in partitions(), token: u128) {
        let token = Token::new(token);
        let leaf = LeafIndex::for_token(q, token);
        let (first, last) = q.range_of(q.partition_of(token));
        let (from, to) = leaf.range(q, first);
        prop_assert!(from <= token && token <= to);
        prop_assert_eq!(LeafIndex::for_token(q, from), leaf);
        prop_assert_eq!(LeafIndex::for_token(q, to), leaf);
        if to < last {
            let next = LeafIndex::for_token(q, Token::new(to.get() + 1));
            prop_assert_eq!(next.get(), leaf.get() + 1);
        } else {
            prop_assert_eq!(usize::from(leaf.get()), LEAVES - 1);
        }
    }
}

#[test]
fn branch_set_iterates_inserted_branches() {
    let mut set = BranchSet::default();
    assert!(set.is_empty());
    set.insert(63);
    set.insert(0);
    set.insert(17);
    assert_eq!(set.iter().collect::<Vec<_>>(), [0, 17, 63]);
    assert!(!set.is_empty());
}

#[test]
fn sum_depends_on_key_and_state() {
    assert_ne!(sum(1, 0), sum(2, 0));
    assert_ne!(sum(1, 0), sum(1, 1));
    assert_eq!(sum(1, 0), sum(1, 0));
}
