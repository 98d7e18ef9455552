//! The levels of tables, and the policy for choosing the next merge.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::{Entries, Entry, Table};

/// Level 0 is merged once it has the minimum number of tables and two thirds of the size of level 1, which the merge rewrites. More
/// tables than the maximum would slow down lookups.
const MIN_L0_TABLES: u64 = 4;
const MAX_L0_TABLES: u64 = 10;
/// Level 0 is merged into itself while level 1 is this many times as large.
const TINY_L0_DIVISOR: u64 = 8;
/// How much larger each level is than the one above.
const GROWTH_FACTOR: u64 = 10;
/// An early merge skips the levels that have less than this fraction of the unmerged entries.
const EARLY_MERGE_DIVISOR: u64 = 8;

type Level = Arc<[Arc<Table>]>;

/// An immutable snapshot of all tables.
#[derive(Clone, Default)]
pub(crate) struct Levels {
    /// Level 0 is ordered newest first. The other levels are sorted by key.
    levels: Vec<Level>,
}

/// The inputs of a merge: tables from one level, and the overlapping tables from the next.
pub(crate) struct MergeJob {
    level: usize,
    pub(crate) output_level: usize,
    upper: Level,
    lower: Level,
    /// Whether deletions can be dropped, because no deeper table can hold an older entry.
    pub(crate) drops_deletions: bool,
    /// Keys at which to split the output, so that each new table overlaps few tables in the level below and
    /// its next merge is small.
    pub(crate) split_keys: Vec<Bytes>,
}

impl MergeJob {
    /// Rewrites adjacent tables without moving them to another level.
    fn within(level: usize, upper: Level) -> Self {
        let lower = Level::default();
        Self {
            level,
            output_level: level,
            upper,
            lower,
            drops_deletions: false,
            split_keys: Vec::new(),
        }
    }

    pub(crate) fn inputs(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.upper.iter().chain(&*self.lower)
    }

    /// Returns iterators over the input tables, newest first.
    pub(crate) fn entries(&self) -> Vec<Entries> {
        let mut sources = if self.level == 0 {
            self.upper.iter().map(Table::all_entries).collect()
        } else {
            vec![chain_all_entries(&self.upper)]
        };
        sources.push(chain_all_entries(&self.lower));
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

    /// The newest table whose filter allows the key.
    pub(crate) fn first_candidate(&self, key: &[u8]) -> Option<&Arc<Table>> {
        self.candidates(key).find(|table| table.may_contain(key))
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

    /// Like [`Self::get`], but passes over the blocks that were lost together with their filter.
    pub(crate) fn get_remaining(&self, key: &[u8]) -> io::Result<Option<Entry>> {
        let mut entries = self.candidates(key).map(|table| table.get_remaining(key));
        entries.find_map(Result::transpose).transpose()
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

    /// Like [`Self::entries`], but for all keys, and with large reads.
    pub(crate) fn all_entries(&self) -> Vec<Entries> {
        let Some((level0, deeper)) = self.levels.split_first() else { return Vec::new() };
        level0.iter().map(Table::all_entries).chain(deeper.iter().map(chain_all_entries)).collect()
    }

    /// Like [`Self::entries`], but skips unreadable blocks. An entry may thus be outdated, and may precede `from`.
    pub(crate) fn readable_entries(&self, from: &Bytes) -> Vec<Entries> {
        let Some((level0, deeper)) = self.levels.split_first() else { return Vec::new() };
        let deeper = deeper.iter().map(|level| -> Entries {
            let tables = lower_bound(level, from)..level.len();
            let level = Arc::clone(level);
            let from = from.clone();
            Box::new(tables.flat_map(move |index| level[index].readable_entries(&from, |_| true)))
        });
        level0.iter().map(|table| table.readable_entries(from, |_| true)).chain(deeper).collect()
    }

    pub(crate) fn tables(&self) -> impl Iterator<Item = &Arc<Table>> {
        self.levels.iter().flat_map(|level| level.iter())
    }

    /// The tables of each level.
    pub(crate) fn levels(&self) -> impl Iterator<Item = &[Arc<Table>]> {
        self.levels.iter().map(|level| &**level)
    }

    pub(crate) fn entry_count(&self) -> u64 {
        self.tables().map(|table| table.entry_count()).sum()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.levels().map(total_bytes).sum()
    }

    /// An upper bound on the extra disk space that a merge needs, in bytes.
    pub(crate) fn max_merge_bytes(&self, first_level: u64) -> u64 {
        let largest = self.tables().map(|table| table.bytes).max().unwrap_or(0);
        self.bytes().min((2 * first_level + self.level_bytes(0)).max((GROWTH_FACTOR + 2) * largest))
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

    fn level_bytes(&self, level: usize) -> u64 {
        self.levels().nth(level).map_or(0, total_bytes)
    }

    /// The size of a level, as a percentage of its target. `first_level` is the target size of level 1, in bytes.
    fn fill_percent(&self, level: usize, first_level: u64) -> u64 {
        let bytes = self.level_bytes(level);
        if let Some(exponent) = level.checked_sub(1) {
            return 100 * bytes / (first_level * GROWTH_FACTOR.pow(exponent as u32));
        }
        let count = self.level0_count() as u64;
        let by_size = 150 * bytes / self.level_bytes(1).max(1);
        by_size.clamp(100 * count / MAX_L0_TABLES, 100 * count / MIN_L0_TABLES)
    }

    /// The next merge that keeps the levels in shape, or `None` if all are within their target sizes.
    pub(crate) fn next_merge(&self, first_level: u64, table_bytes: u64) -> Option<MergeJob> {
        // A flush of large values makes a tiny table, which is no reason to rewrite the small objects of level 1.
        let tiny_bytes = table_bytes.min(self.level_bytes(1) / TINY_L0_DIVISOR);
        if self.level0_count() as u64 >= MIN_L0_TABLES && self.level_bytes(0) <= tiny_bytes {
            return Some(MergeJob::within(0, Arc::clone(&self.levels[0])));
        }
        let fill_percent = |level: &usize| self.fill_percent(*level, first_level);
        let fullest = (0..self.levels.len()).max_by_key(fill_percent)?;
        (fill_percent(&fullest) >= 100).then(|| self.merge_down(fullest))
    }

    /// The number of entries in each level that may shadow others: level 0, and all above the deepest one.
    fn unmerged_entries(&self) -> impl Iterator<Item = u64> {
        let deepest = self.levels.iter().rposition(|level| !level.is_empty()).unwrap_or(0);
        let entries = |level: &[Arc<Table>]| level.iter().map(|table| table.entry_count()).sum();
        self.levels().take(deepest.max(1)).map(entries)
    }

    /// Each unmerged entry shadows at most one other, and may be a deletion itself.
    pub(crate) fn max_dead_entries(&self) -> u64 {
        2 * self.unmerged_entries().sum::<u64>()
    }

    /// The next merge towards a single level, which has no dead entries.
    pub(crate) fn early_merge(&self) -> Option<MergeJob> {
        let min_entries = self.unmerged_entries().sum::<u64>() / EARLY_MERGE_DIVISOR;
        let level = self.unmerged_entries().position(|entries| entries >= min_entries.max(1))?;
        Some(self.merge_down(level))
    }

    /// One job for each table that must be written again.
    pub(crate) fn rewrites(
        &self,
        is_wanted: impl Fn(&Table) -> bool,
    ) -> impl Iterator<Item = MergeJob> {
        let tables = self
            .levels()
            .enumerate()
            .flat_map(|(level, tables)| tables.iter().map(move |table| (level, table)));
        let wanted = tables.filter(move |(_, table)| is_wanted(table));
        wanted.map(|(level, table)| MergeJob::within(level, [Arc::clone(table)].into()))
    }

    fn merge_down(&self, level: usize) -> MergeJob {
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
        let split_keys = split_keys.collect();
        MergeJob { level, output_level: level + 1, upper, lower, drops_deletions, split_keys }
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
        levels.resize_with(levels.len().max(job.output_level + 1), Level::default);
        let is_kept = |table: &&Arc<Table>| job.inputs().all(|input| input.number != table.number);
        let mut kept: Vec<_> = levels[job.level].iter().filter(is_kept).cloned().collect();
        if job.output_level == 0 {
            let age = levels[0].iter().take_while(is_kept).count();
            kept.splice(age..age, outputs);
            levels[0] = kept.into();
            return Self { levels };
        }
        levels[job.level] = kept.into();
        outputs.extend(levels[job.output_level].iter().filter(is_kept).cloned());
        outputs.sort_by(|a, b| a.first_key.cmp(&b.first_key));
        debug_assert!(
            outputs.is_sorted_by(|a, b| *a.last_key() < b.first_key),
            "tables below level 0 don't overlap"
        );
        levels[job.output_level] = outputs.into();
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

fn chain_all_entries(level: &Level) -> Entries {
    let level = Arc::clone(level);
    Box::new((0..level.len()).flat_map(move |index| level[index].all_entries()))
}
