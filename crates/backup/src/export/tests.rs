use super::*;

#[test]
fn bucket_dir_names_are_escaped() {
    for (bucket, dir) in [
        (&b"carts"[..], "carts"),
        (b"redis.0", "redis.0"),
        (b"a b", "a b"),
        (b"..", "%2E."),
        (b"a/../b", "a%2F..%2Fb"),
        (b"50%", "50%25"),
        (b"\xff", "%FF"),
    ] {
        assert_eq!(bucket_dir_name(bucket), dir);
    }
}
