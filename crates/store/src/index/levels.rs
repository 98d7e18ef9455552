//! The levels of tables, and the policy for choosing the next merge.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::{Entries, Entry, Table};

/// Level 0 is merged once it has this many tables. More would slow down lookups, and fewer would rewrite
/// level 1 more often.
const L0_MERGE_THRESHOLD: usize = 4;
/// How much larger each level is than the one above.
const GROWTH_FACTOR: u64 = 10;
/// An overwritten value stays on disk until a merge finds it. So the upper levels are merged early if they exceed these
/// fractions of the deepest one, in the log bytes that they point at or in their own size. Merging is cheap for the former.
const MAX_UNMERGED_LOG_DIVISOR: u64 = 8;
const MAX_UNMERGED_TABLE_DIVISOR: u64 = 2;

type Level = Arc<[Arc<Table>]>;

/// An immutable snapshot of all tables.
#[derive(Clone, Default)]
pub(crate) struct Levels {
    /// Level 0 is ordered newest first. The other levels are sorted by key.
    levels: Vec<Level>,
}

/// The inputs of a merge: tables from one level, and the overlapping tables from the next.
pub(crate) struct MergeJob {
    pub(crate) level: usize,
    upper: Level,
    lower: Level,
    /// Whether deletions can be dropped, because no deeper table can hold an older entry.
    pub(crate) drops_deletions: bool,
    /// Keys at which to split the output, so that each new table overlaps few tables in the level below and
    /// its next merge is small.
    pub(crate) split_keys: Vec<Bytes>,
}

impl MergeJob {
    pub(crate) fn inputs(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.upper.iter().chain(&*self.lower)
    }

    /// Returns iterators over the input tables, newest first.
    pub(crate) fn entries(&self) -> Vec<Entries> {
        let chain = |level: &Level| -> Entries {
            let level = Arc::clone(level);
            Box::new((0..level.len()).flat_map(move |index| level[index].all_entries()))
        };
        let mut sources = if self.level == 0 {
            self.upper.iter().map(Table::all_entries).collect()
        } else {
            vec![chain(&self.upper)]
        };
        sources.push(chain(&self.lower));
        sources
    }
}

impl Levels {
    pub(crate) const fn new(levels: Vec<Level>) -> Self {
        Self { levels }
    }

    /// The tables whose range may have the key, newest first.
    fn candidates(&self, key: &[u8]) -> impl Iterator<Item = &Arc<Table>> {
        let deeper =
            self.levels.iter().skip(1).filter_map(|level| level.get(lower_bound(level, key)));
        self.levels.first().into_iter().flat_map(|level0| level0.iter()).chain(deeper)
    }

    /// Starts the first read of a lookup, and returns its size.
    pub(crate) fn prefetch(&self, key: &[u8]) -> usize {
        self.candidates(key).find_map(|table| table.prefetch(key)).unwrap_or(0)
    }

    pub(crate) fn get(&self, key: &[u8]) -> io::Result<Option<Entry>> {
        for table in self.candidates(key) {
            if let Some(entry) = table.get(key)? {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }

    /// Returns one iterator per sorted run, starting at `from`, newest first.
    pub(crate) fn entries(&self, from: &[u8]) -> Vec<Entries> {
        let Some((level0, deeper)) = self.levels.split_first() else { return Vec::new() };
        let deeper = deeper.iter().map(|level| chain_entries(level, from));
        level0.iter().map(|table| table.entries(from)).chain(deeper).collect()
    }

    /// Like [`Self::entries`], but descending, and without `end` itself.
    pub(crate) fn entries_before(&self, end: &Bytes) -> Vec<Entries> {
        let Some((level0, deeper)) = self.levels.split_first() else { return Vec::new() };
        let deeper = deeper.iter().map(|level| -> Entries {
            let tables = 0..level.partition_point(|table| table.first_key < *end);
            let (level, end) = (Arc::clone(level), end.clone());
            Box::new(tables.rev().flat_map(move |index| level[index].entries_before(&end)))
        });
        level0.iter().map(|table| table.entries_before(end)).chain(deeper).collect()
    }

    pub(crate) fn tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.levels.iter().flat_map(|level| level.iter())
    }

    /// An upper bound on the extra disk space that a merge needs, in bytes.
    pub(crate) fn max_merge_bytes(&self, first_level: u64) -> u64 {
        let total = self.tables().map(|table| table.bytes).sum::<u64>();
        let level0 = self.levels.first().map_or(0, |level0| total_bytes(level0));
        let largest = self.tables().map(|table| table.bytes).max().unwrap_or(0);
        total.min((2 * first_level + level0).max((GROWTH_FACTOR + 2) * largest))
    }

    /// The numbers of the tables, level by level.
    pub(crate) fn table_numbers(&self) -> Vec<Vec<u64>> {
        let numbers = |level: &Level| level.iter().map(|table| table.number).collect();
        self.levels.iter().map(numbers).collect()
    }

    /// The number of flushed tables that have not been merged yet.
    pub(crate) fn level0_count(&self) -> usize {
        self.levels.first().map_or(0, |level0| level0.len())
    }

    /// The level that exceeds its target size by the most, if any. `first_level` is the target size of level
    /// 1, in bytes.
    fn fullest_level(&self, first_level: u64) -> Option<usize> {
        let fill_percent = |level: &usize| match level.checked_sub(1) {
            None => 100 * self.levels[0].len() as u64 / L0_MERGE_THRESHOLD as u64,
            Some(exponent) => {
                100 * total_bytes(&self.levels[*level])
                    / (first_level * GROWTH_FACTOR.pow(exponent as u32))
            }
        };
        (0..self.levels.len()).max_by_key(fill_percent).filter(|level| fill_percent(level) >= 100)
    }

    /// The upper level that may hide the most dead data, if all of them together may hide too much. Up to `slack` bytes
    /// don't matter.
    fn level_hiding_garbage(&self, slack: u64) -> Option<usize> {
        let deepest = self.levels.iter().rposition(|level| !level.is_empty())?.max(1);
        let log_bytes: fn(&Table) -> u64 = |table| table.log_bytes;
        let measures = [
            (log_bytes, MAX_UNMERGED_LOG_DIVISOR),
            (|table| table.bytes, MAX_UNMERGED_TABLE_DIVISOR),
        ];
        measures.into_iter().find_map(|(measure, divisor)| {
            let size = |level: &usize| -> u64 {
                self.levels
                    .get(*level)
                    .map_or(0, |level| level.iter().map(|table| measure(table)).sum())
            };
            let unmerged: u64 = (0..deepest).map(|level| size(&level)).sum();
            (0..deepest).max_by_key(size).filter(|_| unmerged > size(&deepest) / divisor + slack)
        })
    }

    /// The first non-empty level that is either level 0 or above the deepest non-empty level.
    fn first_unmerged_level(&self) -> Option<usize> {
        let deepest = self.levels.iter().rposition(|level| !level.is_empty())?;
        (0..deepest.max(1)).find(|level| !self.levels[*level].is_empty())
    }

    /// Picks the next merge, or `None` if all levels are within their target sizes. With `force`, merging
    /// continues until one level is left, so that no table holds overwritten or deleted entries.
    pub(crate) fn next_merge(&self, first_level: u64, force: bool) -> Option<MergeJob> {
        let forced_level = if force { self.first_unmerged_level() } else { None };
        let level = forced_level
            .or_else(|| self.fullest_level(first_level))
            .or_else(|| self.level_hiding_garbage(first_level / 2))?;
        let upper = if level == 0 {
            Arc::clone(&self.levels[0])
        } else {
            // Pick the table with the least overlap relative to its size.
            let cheapest = self.levels[level].iter().min_by_key(|table| {
                total_bytes(self.overlapping(level + 1, std::slice::from_ref(table)))
                    / table.bytes.max(1)
            });
            cheapest.into_iter().cloned().collect()
        };
        let lower: Level = self.overlapping(level + 1, &upper).into();
        let inputs = [&upper[..], &lower].concat();
        let mut deeper = level + 2..self.levels.len();
        let drops_deletions = deeper.all(|level| self.overlapping(level, &inputs).is_empty());
        let grandparents = self.levels.get(level + 2).map_or(&[][..], |grandparents| grandparents);
        let split_keys = grandparents
            .iter()
            .step_by(GROWTH_FACTOR as usize)
            .map(|table| table.first_key.clone());
        Some(MergeJob { level, upper, lower, drops_deletions, split_keys: split_keys.collect() })
    }

    /// The tables in `level` that overlap the key range of `tables`.
    fn overlapping(&self, level: usize, tables: &[Arc<Table>]) -> &[Arc<Table>] {
        let level = self.levels.get(level).map_or(&[][..], |level| level);
        let first = tables.iter().map(|table| &table.first_key).min();
        let last = tables.iter().map(|table| table.last_key()).max();
        let (first, last) = first.zip(last).expect("a merge has an input");
        let level = &level[lower_bound(level, first)..];
        &level[..level.partition_point(|table| table.first_key <= *last)]
    }

    /// Returns a copy with the newly flushed `tables` added to level 0.
    pub(crate) fn with_flushed(&self, tables: Vec<Arc<Table>>) -> Self {
        let mut levels = self.levels.clone();
        levels.resize_with(levels.len().max(1), Level::default);
        levels[0] = tables.into_iter().chain(levels[0].iter().cloned()).collect();
        Self { levels }
    }

    /// Returns a copy with the job's inputs replaced by `outputs`.
    pub(crate) fn with_merged(&self, job: &MergeJob, mut outputs: Vec<Arc<Table>>) -> Self {
        let mut levels = self.levels.clone();
        levels.resize_with(levels.len().max(job.level + 2), Level::default);
        let is_kept = |table: &&Arc<Table>| job.inputs().all(|input| input.number != table.number);
        levels[job.level] = levels[job.level].iter().filter(is_kept).cloned().collect();
        outputs.extend(levels[job.level + 1].iter().filter(is_kept).cloned());
        outputs.sort_by(|a, b| a.first_key.cmp(&b.first_key));
        debug_assert!(
            outputs.is_sorted_by(|a, b| *a.last_key() < b.first_key),
            "tables below level 0 don't overlap"
        );
        levels[job.level + 1] = outputs.into();
        Self { levels }
    }
}

fn total_bytes(tables: &[Arc<Table>]) -> u64 {
    tables.iter().map(|table| table.bytes).sum()
}

/// The index of the first table with a key at or after `key`. `level` must have no overlaps.
fn lower_bound(level: &[Arc<Table>], key: &[u8]) -> usize {
    level.partition_point(|table| &table.last_key()[..] < key)
}

/// Chains the entries of sorted, non-overlapping tables.
fn chain_entries(level: &Level, from: &[u8]) -> Entries {
    let tables = lower_bound(level, from)..level.len();
    let (level, from) = (Arc::clone(level), Bytes::copy_from_slice(from));
    Box::new(tables.flat_map(move |index| level[index].entries(&from)))
}
