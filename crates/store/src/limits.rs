//! Size limits for keys and values. They are checked before anything is written, because each engine would
//! otherwise fail in a different way.

use stator_core::protocol::store::{Batch, KeyRange, MAX_STORE_KEY, StoreError, WriteOp};

use crate::record::CHECKSUM_LEN;

/// The maximum batch size. The length, including engine overhead, must fit in 32 bits.
const MAX_BATCH_BYTES: usize = 3 << 30;

/// The maximum value size. The length of its record must fit in 32 bits.
pub(crate) const MAX_VALUE_BYTES: usize = u32::MAX as usize - CHECKSUM_LEN;

pub(crate) fn check_batches(batches: &[Batch]) -> Result<(), StoreError> {
    for batch in batches {
        let mut bytes = 0;
        for op in batch.ops() {
            let (key, value_len) = match op {
                WriteOp::Put { key, value, .. } => (key, value.len()),
                WriteOp::Delete { key, .. } => (key, 0),
            };
            check_key(key)?;
            check_value(value_len)?;
            bytes += key.len() + value_len;
        }
        check_length("a batch", bytes, MAX_BATCH_BYTES)?;
    }
    Ok(())
}

/// Splits `batches` into groups of at most `max_bytes`. A larger batch forms its own group.
pub(crate) fn group_batches(batches: &[Batch], max_bytes: usize) -> impl Iterator<Item = &[Batch]> {
    let mut rest = batches;
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let prefix = rest.iter().take_while(|batch| {
            bytes += batch.bytes();
            bytes <= max_bytes
        });
        let count = prefix.count().clamp(1, rest.len().max(1));
        let (group, tail) = rest.split_at_checked(count)?;
        rest = tail;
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

/// Rejects a range whose bounds are longer than any key. The start may be one byte longer, since a scan
/// resumes at the last key plus a zero byte.
pub(crate) fn check_range(range: &KeyRange) -> Result<(), StoreError> {
    check_length("the start of a range", range.from.len(), MAX_STORE_KEY + 1)?;
    check_length("the end of a range", range.to.len(), MAX_STORE_KEY)
}

fn check_value(length: usize) -> Result<(), StoreError> {
    check_length("a value", length, MAX_VALUE_BYTES)
}

#[inline]
fn check_length(subject: &str, length: usize, max: usize) -> Result<(), StoreError> {
    if length <= max { Ok(()) } else { Err(too_long(subject, length, max)) }
}

#[cold]
fn too_long(subject: &str, length: usize, max: usize) -> StoreError {
    StoreError::Engine(format!("{subject} of {length} bytes is longer than the limit of {max}"))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use stator_core::protocol::store::Keyspace;

    use super::*;

    #[test]
    fn groups_preserve_order_and_respect_limit() {
        let batch = |length: usize| {
            let mut batch = Batch::new();
            batch.put(Keyspace::Objects, Bytes::from_static(b"k"), vec![0; length - 1].into());
            batch
        };
        let batches = [3, 3, 4, 1, 50, 2, 10].map(batch);
        let lengths = |group: &[Batch]| group.iter().map(Batch::bytes).collect::<Vec<_>>();
        let actual: Vec<_> = group_batches(&batches, 10).map(lengths).collect();
        assert_eq!(actual, [vec![3, 3, 4], vec![1], vec![50], vec![2], vec![10]]);
        assert_eq!(group_batches(&[], 10).count(), 0);
    }

    #[test]
    fn oversized_value_is_refused() {
        assert!(check_value(MAX_VALUE_BYTES).is_ok());
        let error = check_value(MAX_VALUE_BYTES + 1).expect_err("too long");
        assert!(error.to_string().contains("4294967292"), "{error}");
    }
}
