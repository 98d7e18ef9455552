use super::*;
use crate::store::memory::{ConditionalWrites, MemoryStore, Process};
use crate::target::Target;

fn key(bytes: &[u8]) -> Key {
    Key::new("key", bytes).expect("not empty")
}

fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

async fn create(store: MemoryStore, bytes: &[u8]) -> Result<Target, Failure> {
    Target::create_in(Box::new(store), "memory", Some(&key(bytes))).await
}

/// Tries every interleaving of two first backups with at most two preemptions.
#[tokio::test]
async fn concurrent_first_backups_agree_on_key_or_one_fails() {
    for conditions in
        [ConditionalWrites::Honoured, ConditionalWrites::Ignored, ConditionalWrites::Unsupported]
    {
        for (other_key, schedule) in [b"key", b"own"]
            .into_iter()
            .flat_map(|key| (0..100).map(move |schedule| (key, schedule)))
        {
            let store = MemoryStore::new(conditions);
            let mut processes =
                [b"key", other_key].map(|key| Process::new(&store, |store| create(store, key)));
            let mut results = [None, None];
            for (i, steps) in [(0, schedule / 10), (1, schedule % 10), (0, 100), (1, 100)] {
                for _ in 0..steps {
                    if results[i].is_none() {
                        results[i] = processes[i].step().await;
                    }
                }
            }
            let marker = Marker::read(&store, "memory").await.expect("readable").expect("written");
            let targets: Vec<Target> = results.into_iter().flatten().flatten().collect();
            let accepted = targets.iter().filter(|target| marker.accepts(&target.seal)).count();
            assert_eq!(
                accepted,
                if other_key == b"key" { 2 } else { 1 },
                "{conditions:?}, {schedule}"
            );
            assert!(
                conditions != ConditionalWrites::Honoured || targets.len() == accepted,
                "{schedule}"
            );
        }
    }
}

#[tokio::test]
async fn salt_is_random_with_conditional_writes() {
    let mut salts = Vec::new();
    for store in [MemoryStore::default(), MemoryStore::default()] {
        salts.push(new_salt(&store).await.expect("writable"));
        assert!(store.files().is_empty());
    }
    assert_ne!(salts[0], salts[1]);
}

#[tokio::test]
async fn key_opens_backups_regardless_of_file_encoding() {
    let binary = [&[0xff, 0xfe, 0, 0xd8, b'\r', b'\n', 0x80][..], &[0xc3, 0x28, b'\r', b'\n', 7]];
    let mut files: Vec<(Vec<u8>, &[u8])> = vec![
        (b"key\r\n".to_vec(), b"key"),
        ("\u{feff}key\r\n".into(), b"key\n"),
        ("\u{feff}one\r\ntwo\r\n".into(), b"one\ntwo\n"),
        (b"one\r\ntwo\r\n".to_vec(), b"one\ntwo"),
        (utf16("\u{feff}key\r\n"), b"key\n"),
        (utf16("\u{feff}key"), b"key\n"),
    ];
    files.extend(binary.map(|bytes| (bytes.to_vec(), bytes)));
    for (saved, plain) in &files {
        let legacy_key = Key { file: String::new(), variants: vec![saved.trim_ascii().to_vec()] };
        for initial_key in [legacy_key, key(saved), key(plain)] {
            let store = MemoryStore::default();
            let seal =
                Marker::create(&store, Some(&initial_key)).await.expect("writable").expect("new");
            let file = seal.seal("a", b"apples").expect("memory");
            for bytes in [saved, *plain] {
                let target = create(store.clone(), bytes).await.expect("the key is right");
                assert_eq!(target.seal.open("a", file.clone()).expect("the same key"), b"apples");
            }
            assert!(create(store, b"other").await.is_err());
        }
    }
    assert!(
        create(MemoryStore::default(), "\u{feff}\r\n".as_bytes()).await.is_err(),
        "it is empty"
    );
}
