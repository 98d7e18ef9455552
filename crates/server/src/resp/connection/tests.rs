use super::*;

#[test]
fn shrink_counts_consumed_capacity() {
    let mut buffer = BytesMut::zeroed(1000);
    shrink(&mut buffer, 999);
    assert_eq!(buffer.len(), 1000, "it is not empty");
    buffer.advance(1000);
    shrink(&mut buffer, 999);
    assert!(!buffer.try_reclaim(1), "the allocation is freed");
}
