//! Limits for keys and values, checked before anything is written, since each engine would fail
//! differently.

use stator_core::protocol::store::{Batch, KeyRange, MAX_STORE_KEY, StoreError, WriteOp};

use crate::record::CHECKSUM_LEN;

/// The largest batch in bytes. Its length must fit in 32 bits, with what the engines add.
const MAX_BATCH: usize = 3 << 30;

/// The longest value in bytes: the length of its record must fit in 32 bits.
pub(crate) const MAX_VALUE: usize = u32::MAX as usize - CHECKSUM_LEN;

pub(crate) fn check_batches(batches: &[Batch]) -> Result<(), StoreError> {
    for batch in batches {
        let mut bytes = 0;
        for op in batch.ops() {
            let (key, value) = match op {
                WriteOp::Put { key, value, .. } => (key, value.len()),
                WriteOp::Delete { key, .. } => (key, 0),
            };
            check_key(key)?;
            check_value(value)?;
            bytes += key.len() + value;
        }
        check_length("a batch", bytes, MAX_BATCH)?;
    }
    Ok(())
}

/// Cuts batches into groups of at most `most` bytes, or of one larger batch.
pub(crate) fn groups(batches: &[Batch], most: usize) -> impl Iterator<Item = &[Batch]> {
    let mut rest = batches;
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fits = rest.iter().take_while(|batch| {
            bytes += batch.bytes();
            bytes <= most
        });
        let count = fits.count().clamp(1, rest.len().max(1));
        let (group, others) = rest.split_at_checked(count)?;
        rest = others;
        Some(group)
    })
}

#[inline]
pub(crate) fn check_key(key: &[u8]) -> Result<(), StoreError> {
    if key.is_empty() {
        return Err(StoreError::Engine("a key of 0 bytes can't be stored".into()));
    }
    check_length("a key", key.len(), MAX_STORE_KEY)
}

/// Refuses a range whose bounds no key can reach. The start may be one byte longer than a key, since a
/// scan continues "just after" the last key, which is that key and a zero byte.
pub(crate) fn check_range(range: &KeyRange) -> Result<(), StoreError> {
    check_length("the start of a range", range.from.len(), MAX_STORE_KEY + 1)?;
    check_length("the end of a range", range.to.len(), MAX_STORE_KEY)
}

fn check_value(length: usize) -> Result<(), StoreError> {
    check_length("a value", length, MAX_VALUE)
}

#[inline]
fn check_length(what: &str, length: usize, max: usize) -> Result<(), StoreError> {
    if length <= max { Ok(()) } else { Err(too_long(what, length, max)) }
}

#[cold]
fn too_long(what: &str, length: usize, max: usize) -> StoreError {
    StoreError::Engine(format!("{what} of {length} bytes is longer than the limit of {max}"))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use stator_core::protocol::store::Keyspace;

    use super::*;

    #[test]
    fn groups_have_all_batches_in_their_order_and_are_small() {
        let batch = |length: usize| {
            let mut batch = Batch::new();
            batch.put(Keyspace::Objects, Bytes::from_static(b"k"), vec![0; length - 1].into());
            batch
        };
        let batches = [3, 3, 4, 1, 50, 2, 10].map(batch);
        let lengths = |group: &[Batch]| group.iter().map(Batch::bytes).collect::<Vec<_>>();
        let found: Vec<_> = groups(&batches, 10).map(lengths).collect();
        assert_eq!(found, [vec![3, 3, 4], vec![1], vec![50], vec![2], vec![10]]);
        assert_eq!(groups(&[], 10).count(), 0);
    }

    #[test]
    fn a_value_whose_length_does_not_fit_its_field_is_refused() {
        assert!(check_value(MAX_VALUE).is_ok());
        let error = check_value(MAX_VALUE + 1).expect_err("too long");
        assert!(error.to_string().contains("4294967292"), "{error}");
    }
}
