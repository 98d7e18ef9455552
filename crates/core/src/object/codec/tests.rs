use bytes::BytesMut;

use super::*;
use crate::object::{Metadata, Value};
use crate::version::VersionVector;
use proptest::prelude::*;

fn decode_number(bytes: &[u8]) -> Result<u64, DecodeError> {
    let mut reader = Reader::new(Bytes::copy_from_slice(bytes));
    let number = reader.number()?;
    reader.end()?;
    Ok(number)
}

fn encode_number(value: u64) -> Bytes {
    let mut out = BytesMut::new();
    put_number(&mut out, value);
    out.freeze()
}

proptest! {
    #[test]
    fn numbers_round_trip_in_shortest_form(value: u64, shift in 0_u32..64) {
        let value = value >> shift;
        let encoded = encode_number(value);
        prop_assert_eq!(decode_number(&encoded), Ok(value));
        let bits = (64 - value.leading_zeros()).max(1) as usize;
        prop_assert_eq!(encoded.len(), bits.div_ceil(7));
    }

    /// The buffer is allocated once, so it must be large enough for typical states without wasting much
    /// space.
    #[test]
    fn size_hint_is_tight_upper_bound(
        counters in prop::collection::vec(1_u64.., 1..20),
        sizes in prop::collection::vec(prop::option::of(0_usize..3000), 0..6),
        content_type in 0_usize..40,
    ) {
        let entries = counters.iter().zip(1..).map(|(&counter, actor)| (ActorId::new(actor), counter));
        let vector = VersionVector::from_entries(entries);
        let dots = vector.entries().iter().map(|&(actor, counter)| Dot { actor, counter });
        let siblings: Vec<Sibling> = dots
            .zip(&sizes)
            .map(|(dot, size)| {
                let content = size.map_or(Content::Tombstone, |size| {
                    let content_type = Bytes::from(vec![b'a'; content_type]);
                    let metadata = Metadata { content_type, ..Metadata::default() };
                    Content::Value(Value { bytes: Bytes::from(vec![7; size]), metadata })
                });
                Sibling::new(dot, Stamp::default(), content)
            })
            .collect();
        let (entries, count) = (vector.len(), siblings.len());
        let state = ObjectState { rule: ConflictRule::Siblings, siblings, vector, entries: Vec::new() };
        let (hint, len) = (state.encoded_size_hint(), state.encode().len());
        prop_assert!(hint >= len, "a hint of {hint} for {len} bytes");
        prop_assert!(hint <= len + 16 + 9 * entries + 48 * count, "a hint of {hint} for {len} bytes");
    }
}

#[test]
fn rejects_number_above_u64_max() {
    let largest = encode_number(u64::MAX);
    assert_eq!(decode_number(&largest), Ok(u64::MAX));
    let mut larger = largest.to_vec();
    *larger.last_mut().expect("ten bytes") = 2;
    assert_eq!(decode_number(&larger), Err(DecodeError::NotCanonical("a number is too large")));
}

#[test]
fn rejects_overlong_number() {
    let expected = DecodeError::NotCanonical("a number is not in its shortest form");
    assert_eq!(decode_number(&[0x80, 0x00]), Err(expected));
    assert_eq!(decode_number(&[0xff, 0x80, 0x00]), Err(expected));
    assert_eq!(decode_number(&[0x00]), Ok(0));
}

#[test]
fn count_is_bounded_by_remaining_bytes() {
    let count = |declared: u8, remaining: usize, min_item_len: usize| {
        let mut bytes = vec![declared];
        bytes.resize(1 + remaining, 0);
        Reader::new(Bytes::from(bytes)).count(min_item_len)
    };
    assert_eq!(count(2, 18, 9), Ok(2));
    assert_eq!(count(2, 17, 9), Err(DecodeError::Truncated));
    assert_eq!(count(1, 0, 1), Err(DecodeError::Truncated));
}

fn state(rule: ConflictRule, dots: &[(u64, u64)], counters: &[(u64, u64)]) -> ObjectState {
    let dot = |&(actor, counter): &(u64, u64)| Dot { actor: ActorId::new(actor), counter };
    let sibling = |pair| Sibling::new(dot(pair), Stamp::default(), Content::Tombstone);
    let entries = counters.iter().map(|&(actor, counter)| (ActorId::new(actor), counter));
    let vector = VersionVector::from_entries(entries);
    ObjectState { rule, siblings: dots.iter().map(sibling).collect(), vector, entries: Vec::new() }
}

#[test]
fn conflict_rules_round_trip() {
    for rule in [ConflictRule::Siblings, ConflictRule::LastWriteWins] {
        let state = state(rule, &[(1, 2)], &[(1, 2), (3, 1)]);
        assert_eq!(ObjectState::decode(&state.encode()), Ok(state));
    }
}

/// Accepting any of these would give two different states the same digest, or break a merge invariant.
#[test]
fn rejects_impossible_states() {
    use ConflictRule::{LastWriteWins, Siblings};
    let is_refused = |state: ObjectState| ObjectState::decode(&state.encode()).is_err();
    assert!(!is_refused(state(Siblings, &[(1, 2), (1, 3), (2, 1)], &[(1, 3), (2, 1)])));
    assert!(is_refused(state(Siblings, &[(1, 2)], &[(1, 1)])), "a sibling it has not seen");
    assert!(is_refused(state(Siblings, &[(1, 2)], &[])), "a sibling of an unknown actor");
    assert!(is_refused(state(Siblings, &[(1, 0)], &[(1, 1)])), "a dot with counter 0");
    assert!(is_refused(state(Siblings, &[(1, 2), (1, 2)], &[(1, 2)])), "a sibling twice");
    assert!(is_refused(state(Siblings, &[(2, 1), (1, 2)], &[(1, 2), (2, 1)])), "out of order");
    assert!(
        is_refused(state(LastWriteWins, &[(1, 2), (2, 1)], &[(1, 2), (2, 1)])),
        "lww with siblings"
    );
}

#[test]
fn metadata_round_trips_only_if_sorted() {
    let with_metadata = |names: &[&'static str]| {
        let text = |name: &&'static str| (Bytes::from_static(name.as_bytes()), Bytes::new());
        let user = names.iter().map(text).collect();
        let metadata = Metadata { user, ..Metadata::default() };
        let content = Content::Value(Value { bytes: Bytes::new(), metadata });
        let mut state = state(ConflictRule::Siblings, &[(1, 1)], &[(1, 1)]);
        state.siblings[0].content = content;
        state
    };
    let sorted = with_metadata(&["a", "b", "c"]);
    assert_eq!(ObjectState::decode(&sorted.encode()), Ok(sorted));
    for names in [["b", "a"], ["a", "a"]] {
        let result = ObjectState::decode(&with_metadata(&names).encode());
        assert_eq!(result, Err(DecodeError::NotCanonical("metadata is out of order")));
    }
}
