//! Streams: their entries, and the consumer groups, which are passed over.

use std::io::Read;

use super::error::Why;
use super::input::Input;
use super::packed::listpack;
use super::value::Values;

/// An entry of a stream.
#[derive(Debug, PartialEq)]
pub(crate) struct StreamEntry {
    /// As commands name it, such as `1700000000000-0`.
    pub(super) id: String,
    /// Fields and their values in turn.
    pub(super) fields: Vec<Vec<u8>>,
}

impl<R: Read> Values<R> {
    /// The entries of a stream. Later types say more of it.
    pub(super) fn stream(&mut self, kind: u8) -> Result<Vec<StreamEntry>, Why> {
        let entries = self.many(|values| {
            let first = values.input.string()?;
            let items = values.unpack(listpack)?;
            let entries = block(&first, items, &mut values.input);
            if values.input.is_over_budget() { Ok(Vec::new()) } else { entries }
        })?;
        // The length, the last id, the first id, the last one deleted, and how many there ever were.
        self.skip_counts(if kind >= 19 { 8 } else { 3 })?;
        for _ in 0..self.input.count()? {
            self.skip_group(kind)?;
        }
        if kind >= 26 {
            // What producers have sent, so that nothing is added twice.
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

    fn skip_counts(&mut self, count: u32) -> Result<(), Why> {
        (0..count).try_for_each(|_| self.input.count().map(drop))
    }

    fn skip_group(&mut self, kind: u8) -> Result<(), Why> {
        // Its name, its last id, and how many entries it has read.
        self.input.string()?;
        self.skip_counts(if kind >= 19 { 3 } else { 2 })?;
        // Entries that nobody has acknowledged: id, time and number of deliveries.
        for _ in 0..self.input.count()? {
            self.input.exact::<24>()?;
            self.input.count()?;
        }
        // Consumers: name, last attempt, last success, and the ids that they have.
        for _ in 0..self.input.count()? {
            self.input.string()?;
            self.input.exact::<8>()?;
            if kind >= 21 {
                self.input.exact::<8>()?;
            }
            self.skip_ids()?;
        }
        // Entries that a consumer has given back.
        if kind >= 27 { self.skip_ids() } else { Ok(()) }
    }

    fn skip_ids(&mut self) -> Result<(), Why> {
        for _ in 0..self.input.count()? {
            self.input.exact::<16>()?;
        }
        Ok(())
    }
}

/// The entries of one block. It begins with the fields that most of them have; ids are relative to the first one.
fn block(
    first: &[u8],
    items: Vec<Vec<u8>>,
    input: &mut Input<impl Read>,
) -> Result<Vec<StreamEntry>, Why> {
    let entries = <[u8; 16]>::try_from(first).ok().and_then(|first| {
        let [time, number] = [&first[..8], &first[8..]]
            .map(|half| half.iter().fold(0, |sum, &byte| sum << 8 | u64::from(byte)));
        of_block((time, number), items, input)
    });
    entries.ok_or(Why::Damaged("there is no valid stream"))
}

fn of_block(
    (time, number): (u64, u64),
    items: Vec<Vec<u8>>,
    input: &mut Input<impl Read>,
) -> Option<Vec<StreamEntry>> {
    const DELETED: i64 = 1;
    const SAME_FIELDS: i64 = 2;
    let mut items = items.into_iter();
    let number_of = |item: Option<Vec<u8>>| std::str::from_utf8(&item?).ok()?.parse::<i64>().ok();
    // How many entries there are, and how many are deleted.
    let (there, deleted) = (number_of(items.next())?, number_of(items.next())?);
    let shared = usize::try_from(number_of(items.next())?).ok()?;
    let shared: Vec<Vec<u8>> = items.by_ref().take(shared).collect();
    items.next()?;
    let mut entries = Vec::new();
    for _ in 0..there.checked_add(deleted)? {
        let flags = number_of(items.next())?;
        let id = (
            time.checked_add_signed(number_of(items.next())?)?,
            number.checked_add_signed(number_of(items.next())?)?,
        );
        let fields: Vec<Vec<u8>> = if flags & SAME_FIELDS == 0 {
            let count = usize::try_from(number_of(items.next())?).ok()?.checked_mul(2)?;
            let fields: Vec<_> = items.by_ref().take(count).collect();
            (fields.len() == count).then_some(fields)?
        } else {
            let mut fields = Vec::with_capacity(2 * shared.len());
            for field in &shared {
                // Each entry gets a copy of the names.
                input.charge(field.len() as u64).then_some(())?;
                fields.extend([field.clone(), items.next()?]);
            }
            fields
        };
        // The number of items of this entry, for reading backwards.
        items.next()?;
        if flags & DELETED == 0 {
            entries.push(StreamEntry { id: format!("{}-{}", id.0, id.1), fields });
        }
    }
    Some(entries)
}
