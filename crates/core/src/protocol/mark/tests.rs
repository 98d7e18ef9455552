use super::*;

fn mark(boot: u64, syncs: u64) -> Mark {
    Mark { boot: BootNumber(boot), syncs }
}

#[test]
fn is_behind_considers_only_own_earlier_runs() {
    let runs = RunHistory(
        [(4, 10), (6, 20), (7, 0)].map(|(boot, syncs)| (BootNumber(boot), syncs)).into(),
    );
    let is_behind = |boot, syncs| runs.is_behind(BootNumber(7), mark(boot, syncs));
    assert!(!is_behind(6, 20) && !is_behind(4, 9));
    assert!(is_behind(6, 21), "a snapshot of the last run");
    assert!(is_behind(4, 11), "a snapshot that has run since, without this witness");
    assert!(is_behind(5, 1) && is_behind(8, 1), "runs that the copy has missed");
    assert!(!is_behind(3, 99), "the store that this one has replaced");
    assert!(!is_behind(7, 99), "the current run");
    assert!(!is_behind(0, 0), "a peer that has seen nothing");
}

#[test]
fn saving_peer_marks_does_not_advance_own_mark() {
    let (mut own, mut witnessed, mut data) = (mark(1, 5), Batch::new(), Batch::new());
    save_witnessed(&mut witnessed, 0, NodeId::new(2), mark(3, 4));
    data.delete(Keyspace::Objects, Bytes::from_static(b"key"));
    own.advance(&mut [witnessed.clone()]);
    assert_eq!(own, mark(1, 5));
    let mut group = [data, witnessed];
    own.advance(&mut group);
    assert_eq!((own, group[1].ops().len()), (mark(1, 6), 2));
}
