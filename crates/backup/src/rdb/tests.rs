//! The fixtures were saved by real servers, and all have the same keys.

use serde_json::json;

use super::*;

const FILES: [(&str, &[u8]); 4] = [
    ("Redis 6.2", include_bytes!("tests/redis-6.2.rdb")),
    ("Redis 7.2", include_bytes!("tests/redis-7.2.rdb")),
    ("Redis 8.8", include_bytes!("tests/redis-8.8.rdb")),
    ("Valkey 9.1", include_bytes!("tests/valkey-9.1.rdb")),
];

fn read(file: &[u8], keep_all: bool) -> Result<Vec<Entry>, RdbError> {
    let mut file = Rdb::open(file, keep_all)?;
    std::iter::from_fn(|| file.next().transpose()).collect()
}

fn value<'a>(entries: &'a [Entry], key: &[u8]) -> &'a Value {
    &entries.iter().find(|entry| entry.key == key).expect("the key is there").value
}

#[test]
fn reads_strings_with_expiry_and_database() {
    for (server, file) in FILES {
        let entries = read(file, false).expect(server);
        let long = "abc".repeat(100);
        for (key, text) in [
            (&b"greeting"[..], &b"hello"[..]),
            (b"number", b"-70000"),
            (b"long", long.as_bytes()),
            (b"\xFF\0", b"\0\xFF"),
            (b"session", b"token"),
        ] {
            assert_eq!(value(&entries, key), &Value::String(text.to_vec()), "{server}: {key:?}");
        }
        for entry in &entries {
            let expected = (entry.key == b"session").then_some(4_102_444_800_000);
            assert_eq!(entry.expires_at, expected, "{server}: {entry:?}");
        }
        let other: Vec<_> = entries.iter().filter(|entry| entry.key == b"other").collect();
        assert!(matches!(&other[..], [entry] if entry.db == 3), "{server}: {other:?}");
    }
}

#[test]
fn reads_sets_and_hashes() {
    let bytes = |text: &str| text.as_bytes().to_vec();
    for (server, file) in FILES {
        let mut entries = read(file, false).expect(server);
        for entry in &mut entries {
            match &mut entry.value {
                Value::Set(members) => members.sort(),
                Value::Hash(fields) => fields.sort(),
                Value::SortedSet(members) => members.sort_by(|a, b| a.0.cmp(&b.0)),
                _ => {}
            }
        }
        let scores = [("alice", 1.0), ("bob", 2.5), ("carol", f64::INFINITY)];
        for (key, expected) in [
            ("ints", Value::Set(["-70000", "1"].map(bytes).into())),
            ("words", Value::Set(["2", "one"].map(bytes).into())),
            ("scores", Value::SortedSet(scores.map(|(name, score)| (bytes(name), score)).into())),
            ("hash", Value::Hash(vec![(bytes("age"), bytes("30")), (bytes("name"), bytes("mia"))])),
        ] {
            assert_eq!(value(&entries, key.as_bytes()), &expected, "{server}");
        }
    }
}

/// The expected documents are the output of `redis-cli --json` for these keys.
#[test]
fn lists_and_streams_match_redis_cli_json() {
    for (server, file) in FILES {
        let entries = read(file, true).expect(server);
        let json = |key: &str| {
            serde_json::to_value(value(&entries, key.as_bytes())).expect("serializable")
        };
        assert_eq!(json("list"), json!(["a", "-3", "70000", "12345678901", "é".repeat(40)]));
        assert_eq!(json("nodes"), json!(["a", "b", "c", "ddddddddd"]), "{server}");
        let entries = json!([["1-1", ["a", "1", "b", "two"]], ["5-0", ["other", "field"]]]);
        assert_eq!(json("stream"), entries, "{server}");
    }
    let newest = read(FILES[2].1, true).expect("Redis 8.8");
    let array = serde_json::to_value(value(&newest, b"array")).expect("serializable");
    assert_eq!(array, json!([[0, "x"], [7, "42"]]));
}

#[test]
fn values_without_json_form_are_refused() {
    for (server, file) in &FILES[2..] {
        let entries = read(file, true).expect(server);
        assert_eq!(value(&entries, b"fields"), &Value::ExpiringHash, "{server}");
        assert!(serde_json::to_vec(value(&entries, b"fields")).is_err(), "{server}");
    }
    assert!(serde_json::to_vec(&Value::List(vec![vec![0xFF]])).is_err());
}

#[test]
fn truncation_and_bit_flips_are_detected() {
    for (server, file) in FILES {
        for keep_all in [false, true] {
            for length in 0..file.len() {
                let error = read(&file[..length], keep_all).expect_err(server);
                let is_truncated =
                    matches!(error.reason, RdbErrorKind::Truncated | RdbErrorKind::BadMagic);
                assert!(is_truncated, "{server}, {length} bytes: {error}");
            }
            // Skip the header, where a flip may give another valid version. An all-zero checksum would
            // disable the check.
            for offset in 9..file.len() {
                for bit in [1, 0x40, 0x80] {
                    let mut damaged = file.to_vec();
                    damaged[offset] ^= bit;
                    assert!(
                        read(&damaged, keep_all).is_err(),
                        "{server}: byte {offset}, bit {bit}"
                    );
                }
            }
        }
    }
}

#[test]
fn huge_declared_length_is_not_preallocated() {
    // A string, a compressed string and a list, each with a declared length of 2^62.
    let huge = [&[0x81, 0x40][..], &[0; 7]].concat();
    for (kind, start) in [(0, &[][..]), (0, &[0xC3, 1][..]), (1, &[])] {
        let file = [&b"REDIS0011"[..], &[kind, 1, b'k'], start, &huge, &[0, b'a']].concat();
        let error = read(&file, true).expect_err("it is damaged");
        assert!(
            matches!(error.reason, RdbErrorKind::Truncated | RdbErrorKind::Damaged(_)),
            "{error}"
        );
    }
}

#[test]
fn parses_dump_payload() {
    // From Redis 7.2: SET k hello, DUMP k.
    let payload = b"\x00\x05hello\x0b\x00\x0a\xadb\x05\x98\xab\xc9\x83";
    assert_eq!(parse_dump(payload).expect("a value"), Value::String(b"hello".to_vec()));
    for length in 0..payload.len() {
        assert!(parse_dump(&payload[..length]).is_err(), "{length} bytes");
    }
}

#[test]
fn is_rdb_accepts_only_rdb_headers() {
    for (server, file) in FILES {
        assert!(is_rdb(&file[..9]), "{server}");
    }
    for start in [&b"REDIS"[..], b"REDISCLI=1", b"{\"key\":1}", b""] {
        assert!(!is_rdb(start), "{start:?}");
        assert!(read(start, false).is_err());
    }
}

/// Encodes an RDB string with a four-byte length.
fn string(bytes: &[u8]) -> Vec<u8> {
    [&[0x80][..], &(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

/// A file without a checksum.
fn rdb_file(content: &[&[u8]]) -> Vec<u8> {
    [&b"REDIS0011"[..], &content.concat(), &[0xFF], &[0; 8]].concat()
}

#[test]
fn annotations_of_redis_enterprise_are_skipped() {
    let file =
        rdb_file(&[b"\x79\x7F\xFF", b"\xFC", &[7, 0, 0, 0, 0, 0, 0, 0], b"\x6B\x05\0\x01k\x01v"]);
    let expected = Entry {
        db: 0,
        key: b"k".to_vec(),
        expires_at: Some(7),
        value: Value::String(b"v".to_vec()),
    };
    assert_eq!(read(&file, false).expect("a valid file"), [expected]);
}

/// A hash keeps the field-expiry encoding even after its last field expiry is removed.
#[test]
fn ttl_hash_without_expiring_field_keeps_fields() {
    let redis = rdb_file(&[b"\x18\x01h", &[0; 8], b"\x01\0\x01f\x01v"]);
    let mut valkey = rdb_file(&[b"\x16\x01h\x01\x01f\x01v", &(-1_i64).to_le_bytes()]);
    valkey[..9].copy_from_slice(b"VALKEY080");
    let values =
        [redis, valkey].map(|file| read(&file, false).expect("a valid file").remove(0).value);
    let hash = || Value::Hash(vec![(b"f".to_vec(), b"v".to_vec())]);
    assert_eq!(values, [hash(), hash()]);
}

/// Builds a listpack from already encoded items.
fn encode_listpack(items: &[&[u8]]) -> Vec<u8> {
    string(&[&[0; 6][..], &items.concat(), &[0xFF]].concat())
}

#[test]
fn backlen_accepts_old_and_new_widths() {
    let hash = |length: usize, size: &[u8]| {
        let long_item =
            [&[0xF0][..], &(length as u32).to_le_bytes(), &vec![b'x'; length], size].concat();
        let items = encode_listpack(&[b"\x81a\x02", &long_item, b"\x81b\x02", b"\x84tail\x05"]);
        read(&rdb_file(&[b"\x10\x01h", &items]), false)
    };
    for (length, size) in [
        (16_378, &b"\x00\xFF\xFF"[..]),
        (16_378, b"\x7F\xFF"),
        (16_379, b"\x01\x80\x80"),
        (2_097_146, b"\x00\xFF\xFF\xFF"),
        (2_097_146, b"\x7F\xFF\xFF"),
    ] {
        let fields = vec![(b"a".to_vec(), vec![b'x'; length]), (b"b".to_vec(), b"tail".to_vec())];
        let entries = hash(length, size).expect("a valid file");
        assert!(entries[0].value == Value::Hash(fields), "{length} bytes, {size:?}");
    }
    assert!(hash(16_378, b"\x7F\xFE").is_err(), "it is not the size of the item");
}

#[test]
fn oversized_values_are_skipped() {
    // One literal byte, then 1,100,000 back-references of 264 bytes each.
    let lzf = [&b"\0a"[..], &b"\xE0\xFF\0".repeat(1_100_000)].concat();
    let sizes = [lzf.len() as u32, 1 + 264 * 1_100_000].map(u32::to_be_bytes);
    let packed = [&[0xC3, 0x80][..], &sizes[0], &[0x80], &sizes[1], &lzf].concat();
    // Each member takes two bytes in the file.
    let members = encode_listpack(&[&vec![1; 10_000_000]]);
    let file = rdb_file(&[
        b"\0\x01a",
        &packed,
        b"\x10\x01b",
        &packed,
        b"\x14\x01c",
        &members,
        b"\x12\x01d\x01\x02",
        &packed,
        b"\0\x01e\x01x",
    ]);
    let values = read(&file, false).expect("a valid file").into_iter().map(|entry| entry.value);
    let expected = ["string", "hash", "set"].map(Value::TooLarge).into_iter();
    assert!(values.eq(expected.chain([Value::List(Vec::new()), Value::String(b"x".to_vec())])));
}

#[test]
fn detects_shards_and_aof_parts() {
    let inspect = |file: &[u8]| {
        let mut file = Rdb::open(file, false).expect("a header");
        while file.next().expect("a valid file").is_some() {}
        (file.origin(), file.has_tail().expect("it is in memory"))
    };
    for (server, file) in FILES {
        assert_eq!(inspect(file), (Origin::default(), false), "{server}");
        assert!(!inspect(&[file, &[b'c'; END_MARK_BYTES]].concat()).1, "{server}");
        assert!(inspect(&[file, b"*2\r\n$3\r\nDEL\r\n$1\r\na\r\n"].concat()).1, "{server}");
        assert!(inspect(&[file, file].concat()).1, "{server}");
    }
    let shard = Origin { aof: None, is_shard: true };
    let aof = |part| Origin { aof: Some(part), is_shard: false };
    for (content, origin) in [
        (&b"\xF4\x4C\xE4\x01\x00"[..], shard),
        (b"\xFA\x09slot-info\x0A3300,1,0,0", shard),
        (b"\xFA\x0Caof-preamble\xC0\x01", aof(AofPart::Preamble)),
        (b"\xFA\x08aof-base\xC0\x01", aof(AofPart::Base)),
    ] {
        assert_eq!(inspect(&rdb_file(&[content])).0, origin);
    }
}
