use stator_core::protocol::store::{Keyspace, RowSummary};

use super::*;
use crate::disk::SimulatedDisk;
use crate::index::index_key;
use crate::log::Location;

const ENTRIES: u32 = 5_000;

fn key(number: u32) -> Bytes {
    index_key(Keyspace::Objects, &number.to_be_bytes())
}

fn entry(number: u32) -> Entry {
    match number % 3 {
        0 => Entry::Value(vec![number as u8; number as usize % 500].into()),
        1 => Entry::Location(
            Location { segment: number.into(), offset: 1 << 40, length: number },
            RowSummary::decode(&[(number % 4 / 2) as u8; RowSummary::ENCODED_BYTES]),
        ),
        _ => Entry::Deleted,
    }
}

/// A table with every even key.
fn table(disk: &SimulatedDisk) -> Arc<Table> {
    table_in(disk, TableFormat::Compressed)
}

fn table_in(disk: &SimulatedDisk, format: TableFormat) -> Arc<Table> {
    let mut table = TableWriter::create(disk, 1, format).expect("created");
    for number in (0..ENTRIES).map(|number| 2 * number) {
        table.push(key(number), &entry(number)).expect("written");
    }
    Arc::new(table.finish().expect("written"))
}

#[test]
fn table_returns_exactly_written_entries() {
    let formats = [TableFormat::Plain, TableFormat::Uncompressed, TableFormat::Compressed];
    let tables = formats.map(|format| table_in(&SimulatedDisk::new(), format));
    tables.iter().for_each(check_entries);
    assert!(tables[2].bytes < tables[0].bytes / 2);
}

fn check_entries(table: &Arc<Table>) {
    for number in 0..2 * ENTRIES + 2 {
        let expected = (number % 2 == 0 && number < 2 * ENTRIES).then(|| entry(number));
        assert_eq!(table.get(&key(number)).expect("read"), expected, "{number}");
    }
    for from in [0, 1, 4_999, 5_000, 2 * ENTRIES - 1] {
        let actual: io::Result<Vec<_>> = table.entries(&key(from)).collect();
        let expected = (from..2 * ENTRIES).filter(|number| number % 2 == 0);
        let expected: Vec<_> = expected.map(|number| (key(number), entry(number))).collect();
        assert_eq!(actual.expect("read"), expected);
    }
    let objects = (0..ENTRIES).filter(|number| entry(2 * number) != Entry::Deleted).count();
    assert_eq!(table.objects, objects as u64);
}

#[test]
fn filter_has_few_false_positives() {
    let table = table(&SimulatedDisk::new());
    let missing = (0..ENTRIES).map(|number| 2 * number + 1);
    let false_positives = missing.filter(|number| table.filter.may_contain(&key(*number))).count();
    assert!(false_positives < ENTRIES as usize / 300, "{false_positives} of {ENTRIES}");
}

#[test]
fn corrupt_bytes_are_detected() {
    let disk = SimulatedDisk::new();
    let table = table(&disk);
    let bytes = table.bytes as usize;
    let expected: Vec<_> =
        (0..ENTRIES).map(|number| (key(2 * number), entry(2 * number))).collect();
    for offset in (0..bytes).step_by(997).chain(bytes - FOOTER_BYTES..bytes) {
        disk.flip_bit("1.table", offset);
        let result = Table::open(&disk, 1)
            .and_then(|table| Arc::new(table).entries(&[]).collect::<io::Result<Vec<_>>>());
        let error = result.expect_err("damaged");
        assert!(matches!(error.kind(), io::ErrorKind::InvalidData), "{offset}: {error:?}");
        let result = table.verify(0).and_then(|offset| table.verify(offset));
        assert!(
            result.is_err() || table.is_directory_damaged.swap(false, Ordering::Relaxed),
            "{offset}"
        );
        disk.flip_bit("1.table", offset);
    }
    let entries = Arc::new(Table::open(&disk, 1).expect("intact")).entries(&[]);
    assert_eq!(entries.collect::<io::Result<Vec<_>>>().expect("intact"), expected);
}
