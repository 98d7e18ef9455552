//! Parses the entries of streams, and skips their consumer groups.

use std::io::Read;

use super::error::RdbErrorKind;
use super::input::Input;
use super::packed::listpack;
use super::value::ValueReader;

/// An entry of a stream.
#[derive(Debug, PartialEq)]
pub(crate) struct StreamEntry {
    /// The entry id, such as `1700000000000-0`.
    pub(super) id: String,
    /// Alternating field names and values.
    pub(super) fields: Vec<Vec<u8>>,
}

impl<R: Read> ValueReader<R> {
    /// Reads a stream's entries. Newer type codes have more trailing metadata.
    pub(super) fn stream(&mut self, kind: u8) -> Result<Vec<StreamEntry>, RdbErrorKind> {
        let entries = self.read_seq(|reader| {
            let base_id = reader.input.string()?;
            let items = reader.unpack(listpack)?;
            let entries = parse_block(&base_id, items, &mut reader.input);
            if reader.input.is_over_budget() { Ok(Vec::new()) } else { entries }
        })?;
        // The length, the last id, the first id, the highest deleted id, and the count of entries ever added.
        self.skip_counts(if kind >= 19 { 8 } else { 3 })?;
        for _ in 0..self.input.count()? {
            self.skip_group(kind)?;
        }
        if kind >= 26 {
            // Per-producer state for idempotent appends.
            self.skip_counts(2)?;
            for _ in 0..self.input.count()? {
                self.input.string()?;
                for _ in 0..self.input.count()? {
                    self.input.string()?;
                    self.skip_counts(2)?;
                }
            }
            self.skip_counts(2)?;
        }
        Ok(entries)
    }

    fn skip_counts(&mut self, count: u32) -> Result<(), RdbErrorKind> {
        (0..count).try_for_each(|_| self.input.count().map(drop))
    }

    fn skip_group(&mut self, kind: u8) -> Result<(), RdbErrorKind> {
        // The group's name, last id, and count of entries read.
        self.input.string()?;
        self.skip_counts(if kind >= 19 { 3 } else { 2 })?;
        // Pending entries: id, delivery time and delivery count.
        for _ in 0..self.input.count()? {
            self.input.array::<24>()?;
            self.input.count()?;
        }
        // Consumers: name, last attempt, last success, and pending ids.
        for _ in 0..self.input.count()? {
            self.input.string()?;
            self.input.array::<8>()?;
            if kind >= 21 {
                self.input.array::<8>()?;
            }
            self.skip_ids()?;
        }
        // Entries that a consumer has released.
        if kind >= 27 { self.skip_ids() } else { Ok(()) }
    }

    fn skip_ids(&mut self) -> Result<(), RdbErrorKind> {
        for _ in 0..self.input.count()? {
            self.input.array::<16>()?;
        }
        Ok(())
    }
}

/// Parses one block of stream entries. The block starts with their shared field names, and entry ids are
/// relative to `base_id`.
fn parse_block(
    base_id: &[u8],
    items: Vec<Vec<u8>>,
    input: &mut Input<impl Read>,
) -> Result<Vec<StreamEntry>, RdbErrorKind> {
    let entries = <[u8; 16]>::try_from(base_id).ok().and_then(|base_id| {
        let [time, sequence] = [&base_id[..8], &base_id[8..]]
            .map(|half| half.iter().fold(0, |acc, &byte| acc << 8 | u64::from(byte)));
        parse_entries(time, sequence, items, input)
    });
    entries.ok_or(RdbErrorKind::Damaged("there is no valid stream"))
}

fn parse_entries(
    time: u64,
    sequence: u64,
    items: Vec<Vec<u8>>,
    input: &mut Input<impl Read>,
) -> Option<Vec<StreamEntry>> {
    const DELETED: i64 = 1;
    const SAME_FIELDS: i64 = 2;
    let mut items = items.into_iter();
    let parse_int = |item: Option<Vec<u8>>| std::str::from_utf8(&item?).ok()?.parse::<i64>().ok();
    // The counts of live and deleted entries.
    let (live, deleted) = (parse_int(items.next())?, parse_int(items.next())?);
    let shared_count = usize::try_from(parse_int(items.next())?).ok()?;
    let shared_fields: Vec<Vec<u8>> = items.by_ref().take(shared_count).collect();
    items.next()?;
    let mut entries = Vec::new();
    for _ in 0..live.checked_add(deleted)? {
        let flags = parse_int(items.next())?;
        let id = (
            time.checked_add_signed(parse_int(items.next())?)?,
            sequence.checked_add_signed(parse_int(items.next())?)?,
        );
        let fields: Vec<Vec<u8>> = if flags & SAME_FIELDS == 0 {
            let count = usize::try_from(parse_int(items.next())?).ok()?.checked_mul(2)?;
            let fields: Vec<_> = items.by_ref().take(count).collect();
            (fields.len() == count).then_some(fields)?
        } else {
            let mut fields = Vec::with_capacity(2 * shared_fields.len());
            for field in &shared_fields {
                // Charge the shared field names again, since each entry gets its own copy.
                input.charge(field.len() as u64).then_some(())?;
                fields.extend([field.clone(), items.next()?]);
            }
            fields
        };
        // Skip this entry's item count, which is for backward traversal.
        items.next()?;
        if flags & DELETED == 0 {
            entries.push(StreamEntry { id: format!("{}-{}", id.0, id.1), fields });
        }
    }
    Some(entries)
}
