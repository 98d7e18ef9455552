use super::*;

fn put(key: &'static str, value: &'static str) -> Batch {
    let mut batch = Batch::new();
    batch.put(
        Keyspace::Objects,
        Bytes::from_static(key.as_bytes()),
        Bytes::from_static(value.as_bytes()),
    );
    batch
}

fn value(disk: &Disk, key: &str) -> Option<Bytes> {
    disk.get(Keyspace::Objects, key.as_bytes()).expect("nothing is damaged")
}

fn commit_all(batches: &[(u64, Batch)], disk: &mut Disk) {
    for (ticket, batch) in batches {
        disk.enqueue(0, Ticket(*ticket), batch.clone());
    }
    disk.start_commit();
    disk.commit();
}

#[test]
fn crash_keeps_synced_data_and_prefix_of_unsynced() {
    let mut disk = Disk::default();
    commit_all(&[(1, put("a", "1"))], &mut disk);
    assert_eq!(disk.sync().get(&0), Some(&Ticket(1)));
    commit_all(&[(2, put("a", "2")), (3, put("b", "1")), (4, put("a", "3"))], &mut disk);
    disk.enqueue(0, Ticket(5), put("c", "1"));
    assert_eq!(value(&disk, "a").as_deref(), Some(&b"3"[..]));
    assert_eq!(value(&disk, "c"), None, "pending writes are not visible");
    assert_eq!(disk.crash(CrashPoint { survivors: 2, torn: true }), 2);
    assert_eq!(value(&disk, "a").as_deref(), Some(&b"2"[..]));
    assert_eq!(value(&disk, "b").as_deref(), Some(&b"1"[..]));
    assert!(disk.sync().is_empty(), "nothing of the dead process is reported as synced");
}

#[test]
fn backup_restores_only_durable_data() {
    let mut disk = Disk::default();
    commit_all(&[(1, put("a", "1"))], &mut disk);
    disk.sync();
    commit_all(&[(2, put("a", "2"))], &mut disk);
    let backup = disk.backup();
    assert_eq!(disk.durable(Keyspace::Objects, b"a").as_deref(), Some(&b"1"[..]));
    assert_eq!(disk.durable(Keyspace::Objects, b"b"), None);
    disk.sync();
    assert_eq!(disk.durable(Keyspace::Objects, b"a").as_deref(), Some(&b"2"[..]));
    disk.restore(backup);
    assert_eq!(value(&disk, "a").as_deref(), Some(&b"1"[..]));
    disk.wipe();
    assert_eq!(value(&disk, "a"), None);
}

#[test]
fn corrupt_object_fails_reads_until_rewritten() {
    let mut disk = Disk::default();
    assert_eq!(disk.corrupt(0), None);
    commit_all(&[(1, put("a", "1")), (2, put("b", "1"))], &mut disk);
    assert!(disk.corrupt(3).is_some());
    let range = KeyRange { from: Bytes::from_static(b"a"), to: Bytes::from_static(b"b") };
    let items = disk.scan(Keyspace::Objects, &range, 9).expect("one damaged entry ends no scan");
    assert_eq!(items.iter().map(|item| item.value.is_ok()).collect::<Vec<_>>(), [true, false]);
    assert!(disk.get(Keyspace::Objects, b"b").is_err());
    commit_all(&[(3, put("b", "2"))], &mut disk);
    assert_eq!(value(&disk, "b").as_deref(), Some(&b"2"[..]));
}
