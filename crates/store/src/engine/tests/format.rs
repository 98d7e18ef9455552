//! Format 3: summaries, the conversion from format 2, and the verification of whole files.

use stator_core::encoded::EncodedState;
use stator_core::identity::ActorId;
use stator_core::object::context::Context;
use stator_core::object::{
    BucketName, ConflictRule, Content, Key, Metadata, ObjectKey, ObjectState, Sibling, Value,
};
use stator_core::protocol::store::{FilteredPage, Summarized};
use stator_core::time::Stamp;
use stator_core::version::Dot;

use super::*;

const OBJECTS: u16 = 300;

/// The key and the record of an object with a compressible value.
fn object(number: u16) -> (Bytes, Bytes) {
    let key = Key::new(number.to_string().into()).expect("the key is short");
    let key = ObjectKey::new(BucketName::new("carts".into()).expect("the name is short"), key);
    let value =
        Value { bytes: number.to_be_bytes().repeat(400).into(), metadata: Metadata::default() };
    let dot = Dot { actor: ActorId::new(1), counter: 1 };
    let sibling = Sibling::new(dot, Stamp::default(), Content::Value(value));
    let mut state = ObjectState::default();
    state.write(ConflictRule::Siblings, &Context::default(), sibling);
    (key.store_key().as_bytes().clone(), state.encode())
}

fn fill(engine: &Engine) -> Model {
    for (key, record) in (0..OBJECTS).map(object) {
        let mut batch = Batch::new();
        batch.put(Keyspace::Objects, key, record);
        assert_eq!(engine.commit(&[batch]), Ok(true));
    }
    contents(engine)
}

fn skip_all(engine: &Engine) -> FilteredPage {
    let (range, wants_value) =
        (KeyRange::for_prefix(b""), &|_: &Bytes, summary: Option<&_>| summary.is_none());
    engine
        .scan_filtered(Keyspace::Objects, &range, usize::MAX, usize::MAX, wants_value)
        .expect("scanned")
}

/// Runs a pass, and returns the damaged keys.
fn verify_all(engine: &Engine) -> Result<Vec<Bytes>, StoreError> {
    let (mut cursor, mut damaged) = (VerifyCursor::default(), Vec::new());
    engine.verify(&mut cursor)?;
    loop {
        let step = engine.verify(&mut cursor)?;
        damaged.extend(step.damaged);
        if step.is_pass_finished {
            return Ok(damaged);
        }
    }
}

#[test]
fn conversion_adds_summaries_and_survives_crashes() {
    let (disk, mut random) = (SimulatedDisk::new(), Random::from_seed([2; 32]));
    let (engine, _) = open(&disk).expect("opens");
    let model = fill(&engine);
    while engine.maintain(Enough).expect("done") {}
    assert_eq!(skip_all(&engine).skipped, [], "format 2 has no summaries");
    let plain_bytes = engine.stats().disk_bytes;
    for crashes in 0.. {
        disk.restart(&mut random);
        let (engine, _) = open(&disk).expect("opens");
        engine.upgrade_format();
        assert!(contents(&engine) == model, "after {crashes} crashes");
        if skip_all(&engine).items.is_empty() {
            assert!(crashes > 3 && engine.stats().disk_bytes < plain_bytes / 2, "{crashes}");
            break;
        }
        assert!(crashes < 500, "the conversion doesn't end");
        engine.seal();
        disk.fail_at(disk.calls() + u64::from(random.below(300)), Fault::PowerFailure);
        while engine.maintain(Enough) == Ok(true) {}
    }
    for (key, summary) in skip_all(&open(&disk).expect("opens").0).skipped {
        let record = EncodedState::from_bytes(model[&(Keyspace::Objects, key)].clone());
        assert_eq!(summary.map(|summary| summary.digest), Some(record.digest()));
    }
}

#[test]
fn page_is_limited_by_uncompressed_size() {
    let (engine, _) = open(&SimulatedDisk::new()).expect("opens");
    engine.upgrade_format();
    let mut batch = Batch::new();
    (0..50).for_each(|key| batch.put(Keyspace::Hints, vec![key].into(), vec![0; 10_000].into()));
    assert_eq!(engine.commit(&[batch]), Ok(true));
    let page =
        engine.scan_filtered(Keyspace::Hints, &KeyRange::for_prefix(b""), 50, 25_000, &|_, _| true);
    let page = page.expect("scanned");
    assert_eq!((page.items.len(), page.resume_after), (3, Some(vec![2].into())));
}

#[test]
fn verification_names_damaged_live_values() {
    // The first byte is in the frame's header, so its keys have to be found in the index.
    for (damages_header, is_overwritten) in [(false, false), (true, false), (true, true)] {
        let disk = SimulatedDisk::new();
        let (engine, _) = open(&disk).expect("opens");
        engine.upgrade_format();
        fill(&engine);
        while engine.flush().expect("flushed") {}
        assert_eq!(verify_all(&engine), Ok(Vec::new()));
        let (key, record) = object(7);
        let entry = engine.view().get(&index_key(Keyspace::Objects, &key)).expect("read");
        let location = entry.and_then(|entry| entry.location()).expect("the value is large");
        let name = crate::log::segment_name(location.segment);
        disk.flip_bit(&name, location.end() as usize - 1);
        if damages_header {
            disk.flip_bit(&name, 0);
        }
        if is_overwritten {
            let mut batch = Batch::new();
            batch.put(Keyspace::Objects, key.clone(), record);
            assert_eq!(engine.commit(&[batch]), Ok(true));
        }
        assert!(matches!(engine.get_summarized(&key), Ok(Some(Summarized::Summary(_)))));
        assert_eq!(verify_all(&engine), Ok(Vec::from_iter((!is_overwritten).then_some(key))));
    }
}

#[test]
fn verification_finds_damaged_table() {
    let disk = SimulatedDisk::new();
    let (engine, _) = open(&disk).expect("opens");
    fill(&engine);
    while engine.maintain(Enough).expect("done") {}
    let table = engine.view().tables.tables().last().expect("there are tables").number;
    disk.flip_bit(&crate::index::table_name(table), 10);
    assert!(matches!(verify_all(&engine), Err(StoreError::Damaged(_))));
}
