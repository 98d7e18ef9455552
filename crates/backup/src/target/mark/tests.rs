use super::*;
use crate::store::memory::{Conditions, Memory, Process};
use crate::target::Target;

fn key(bytes: &[u8]) -> Key {
    Key::new("key", bytes).expect("not empty")
}

fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

async fn create(store: Memory, bytes: &[u8]) -> Result<Target, Failure> {
    Target::create_in(Box::new(store), "memory", Some(&key(bytes))).await
}

/// All orders in which two first backups mark a target, with at most two changes between them.
#[tokio::test]
async fn two_first_backups_agree_on_the_cipher_key_or_one_fails() {
    for conditions in [Conditions::Honoured, Conditions::Ignored, Conditions::Unsupported] {
        for (other, turns) in
            [b"key", b"own"].into_iter().flat_map(|key| (0..100).map(move |turns| (key, turns)))
        {
            let store = Memory::new(conditions);
            let mut processes =
                [b"key", other].map(|key| Process::new(&store, |store| create(store, key)));
            let mut results = [None, None];
            for (at, steps) in [(0, turns / 10), (1, turns % 10), (0, 100), (1, 100)] {
                for _ in 0..steps {
                    if results[at].is_none() {
                        results[at] = processes[at].step().await;
                    }
                }
            }
            let mark = Mark::read(&store, "memory").await.expect("readable").expect("written");
            let opened: Vec<Target> = results.into_iter().flatten().flatten().collect();
            let accepted = opened.iter().filter(|target| mark.accepts(&target.seal)).count();
            assert_eq!(accepted, if other == b"key" { 2 } else { 1 }, "{conditions:?}, {turns}");
            assert!(conditions != Conditions::Honoured || opened.len() == accepted, "{turns}");
        }
    }
}

#[tokio::test]
async fn the_salt_is_random_where_conditional_writes_work() {
    let mut salts = Vec::new();
    for store in [Memory::default(), Memory::default()] {
        salts.push(new_salt(&store).await.expect("writable"));
        assert!(store.files().is_empty());
    }
    assert_ne!(salts[0], salts[1]);
}

#[tokio::test]
async fn a_key_opens_its_backups_however_it_is_saved_and_however_it_was_read() {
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
        let as_version_0_1 =
            Key { file: String::new(), readings: vec![saved.trim_ascii().to_vec()] };
        for first in [as_version_0_1, key(saved), key(plain)] {
            let store = Memory::default();
            let seal = Mark::create(&store, Some(&first)).await.expect("writable").expect("new");
            let file = seal.close("a", b"apples").expect("memory");
            for bytes in [saved, *plain] {
                let target = create(store.clone(), bytes).await.expect("the key is right");
                assert_eq!(target.seal.open("a", file.clone()).expect("the same key"), b"apples");
            }
            assert!(create(store, b"other").await.is_err());
        }
    }
    assert!(create(Memory::default(), "\u{feff}\r\n".as_bytes()).await.is_err(), "it is empty");
}
