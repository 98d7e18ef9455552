use proptest::prelude::*;

use super::*;
use crate::identity::{ActorId, ClusterId};
use crate::object::ObjectKey;

const CLUSTER: ClusterId = ClusterId::new(7);

fn sealer(secret: &str) -> Sealer {
    Sealer::new(ContextKey::derive(secret.as_bytes(), CLUSTER), Vec::new())
}

fn object(bucket: &'static str, key: &'static str) -> ObjectKey {
    ObjectKey::from_names(bucket, key).expect("short names")
}

fn context() -> impl Strategy<Value = Context> {
    let entries = prop::collection::vec((any::<u64>(), 1..u64::MAX), 0..10);
    let dots = prop::collection::btree_set((any::<u64>(), 1..u64::MAX), 0..=Context::MAX_DOTS);
    (entries, dots, any::<u64>()).prop_map(|(entries, dots, stamp)| Context {
        vector: VersionVector::from_entries(
            entries.into_iter().map(|(actor, counter)| (ActorId::new(actor), counter)),
        ),
        dots: dots
            .into_iter()
            .map(|(actor, counter)| Dot { actor: ActorId::new(actor), counter })
            .collect(),
        stamp: Stamp::from_bits(stamp),
        is_typed: false,
        members: None,
    })
}

proptest! {
    #[test]
    fn sealed_context_keeps_its_member_list(
        context in context(), region: u32, newest: u64, nodes: Vec<u64>, is_unanimous: bool,
        members: Vec<([u8; 3], [u8; 5])>,
    ) {
        let fingerprint = |(name_hash, row_hash)| MemberFingerprint { name_hash, row_hash };
        let members = Some(MemberList {
            region: RegionId(region),
            newest: Stamp::from_bits(newest),
            sources: MemberSources { nodes: nodes.into_iter().map(NodeId::new).collect(), is_unanimous },
            members: members.into_iter().map(fingerprint).collect(),
        });
        let context = Context { is_typed: true, members, ..context };
        let key = object("carts", "alice");
        let sealed = SealedContext::new(sealer("s").seal(&key, context.clone()).to_bytes());
        prop_assert_eq!(sealer("s").open(&key, &sealed), Ok(context));
    }

    #[test]
    fn sealed_context_opens_only_for_its_object(context in context()) {
        let sealer = sealer("s");
        let deferred = sealer.seal(&object("carts", "alice"), context.clone());
        prop_assert_eq!(sealer.open(&object("carts", "alice"), &deferred), Ok(context.clone()));
        prop_assert_eq!(sealer.open(&object("carts", "bob"), &deferred), Err(ContextError::Forged));
        let sealed = SealedContext::new(deferred.to_bytes());
        prop_assert_eq!(sealer.open(&object("carts", "alice"), &sealed), Ok(context));
        for other in [object("carts", "bob"), object("cart", "salice"), object("carts", "alic")] {
            prop_assert_eq!(sealer.open(&other, &sealed), Err(ContextError::Forged));
        }
    }

    /// Guards against forgery: changing any bit invalidates a context.
    /// Covers the trap "a context is forged".
    #[test]
    fn tampered_context_is_refused(
        context in context(), index in any::<prop::sample::Index>(), bits in 1_u8..,
    ) {
        let sealer = sealer("s");
        let key = object("carts", "alice");
        let sealed = sealer.seal(&key, context.clone()).to_bytes();
        let mut forged = sealed.to_vec();
        let index = index.index(forged.len());
        forged[index] ^= bits;
        prop_assert!(sealer.open(&key, &SealedContext::new(forged.into())).is_err());
        let truncated = SealedContext::new(sealed.slice(..index));
        prop_assert!(sealer.open(&key, &truncated).is_err());
    }

    #[test]
    fn arbitrary_bytes_are_refused(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
        let sealed = SealedContext::new(bytes.into());
        prop_assert!(sealer("s").open(&object("b", "k"), &sealed).is_err());
    }
}

#[test]
fn other_cluster_or_secret_reports_unknown_key() {
    let key = object("carts", "alice");
    let sealed = sealer("s").seal(&key, Context::default());
    let other_cluster = ContextKey::derive(b"s", ClusterId::new(8));
    let result = Sealer::new(other_cluster, Vec::new()).open(&key, &sealed);
    assert_eq!(result, Err(ContextError::UnknownKey));
    assert_eq!(sealer("other").open(&key, &sealed), Err(ContextError::UnknownKey));
}

/// Secrets can be rotated without downtime: the new key seals, and the old one still opens.
#[test]
fn old_contexts_open_after_secret_rotation() {
    let key = object("carts", "alice");
    let before = sealer("old").seal(&key, Context::default());
    let rotated =
        Sealer::new(ContextKey::derive(b"new", CLUSTER), vec![ContextKey::derive(b"old", CLUSTER)]);
    assert_eq!(rotated.open(&key, &before), Ok(Context::default()));
    let after = rotated.seal(&key, Context::default());
    assert_eq!(sealer("new").open(&key, &after), Ok(Context::default()));
    assert!(sealer("old").open(&key, &after).is_err());
}

#[test]
fn newer_format_reports_unknown_format() {
    let key = object("carts", "alice");
    let sealed = sealer("s").seal(&key, Context::default()).to_bytes();
    let mut newer = sealed.to_vec();
    newer[0] = 9;
    let result = sealer("s").open(&key, &SealedContext::new(newer.into()));
    assert_eq!(result, Err(ContextError::UnknownFormat));
}

#[test]
fn includes_compares_vectors_and_dots() {
    let dot = |counter| Dot { actor: ActorId::new(1), counter };
    let context = |counter, dots: &[u64]| Context {
        vector: VersionVector::from_entries((counter > 0).then_some((ActorId::new(1), counter))),
        dots: dots.iter().map(|&counter| dot(counter)).collect(),
        stamp: Stamp::default(),
        is_typed: false,
        members: None,
    };
    let empty = Context::default();
    for other in [&empty, &context(3, &[]), &context(5, &[]), &context(2, &[4, 5])] {
        assert!(context(5, &[]).includes(other), "{other:?}");
    }
    for other in [&context(6, &[]), &context(3, &[7])] {
        assert!(!context(5, &[]).includes(other), "{other:?}");
    }
    assert!(!empty.includes(&context(1, &[])));
    // Dot 5 alone does not imply that dots 1 to 4 were seen.
    assert!(!context(0, &[5]).includes(&context(5, &[])));
    assert!(context(0, &[5]).includes(&context(0, &[5])));
    let other_actor = Context {
        vector: VersionVector::from_entries([(ActorId::new(2), 1)]),
        ..Context::default()
    };
    assert!(!context(5, &[]).includes(&other_actor));
}

proptest! {
    #[test]
    fn joined_context_includes_both(a in context(), b in context()) {
        let mut joined = a.clone();
        joined.vector.join(&b.vector);
        joined.dots = a.dots.iter().chain(&b.dots).copied().collect();
        joined.dots.sort_unstable();
        joined.dots.dedup();
        prop_assert!(joined.includes(&a) && joined.includes(&b) && joined.includes(&joined));
        prop_assert_eq!(a.includes(&joined), joined.vector == a.vector
            && b.dots.iter().all(|dot| a.covers(*dot)));
    }
}

#[test]
fn dots_are_bounded_and_keep_newest() {
    let actor = ActorId::new(1);
    let state = ObjectState::default();
    let mut context = Context::default();
    for counter in 1..=40 {
        context = context.after_put(Dot { actor, counter }, &state);
        assert!(context.dots.len() <= Context::MAX_DOTS);
        assert!(context.covers(Dot { actor, counter }));
        assert!(context.dots.is_sorted());
    }
}
