use super::*;

#[test]
fn every_bucket_has_a_folder_of_its_own_below_the_one_that_was_named() {
    for (bucket, folder) in [
        (&b"carts"[..], "carts"),
        (b"redis.0", "redis.0"),
        (b"a b", "a b"),
        (b"..", "%2E."),
        (b"a/../b", "a%2F..%2Fb"),
        (b"50%", "50%25"),
        (b"\xff", "%FF"),
    ] {
        assert_eq!(folder_of(bucket), folder);
    }
}
