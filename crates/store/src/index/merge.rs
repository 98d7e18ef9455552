//! Merges sorted entries into one sequence.

use std::io;

use bytes::Bytes;

use super::{Entries, Entry};

/// Iterates over several sources in key order. For each key, it yields the entry from the newest source and
/// passes the others to `on_shadowed`.
pub(crate) struct MergeIter<F> {
    /// Newest first.
    sources: Vec<Source>,
    on_shadowed: F,
    is_descending: bool,
}

struct Source {
    next: Option<(Bytes, Entry)>,
    rest: Entries,
}

impl Source {
    fn advance(&mut self) -> io::Result<Option<(Bytes, Entry)>> {
        let next = self.rest.next().transpose()?;
        Ok(std::mem::replace(&mut self.next, next))
    }
}

impl<F: FnMut(Entry)> MergeIter<F> {
    /// Merges `sources`, which must be ordered newest first.
    pub(crate) fn new(sources: Vec<Entries>, on_shadowed: F) -> io::Result<Self> {
        let sources = sources.into_iter().map(|rest| {
            let mut source = Source { next: None, rest };
            source.advance()?;
            Ok(source)
        });
        Ok(Self { sources: sources.collect::<io::Result<_>>()?, on_shadowed, is_descending: false })
    }

    /// Like [`Self::new`], for sources in descending key order.
    pub(crate) fn descending(sources: Vec<Entries>, on_shadowed: F) -> io::Result<Self> {
        Ok(Self { is_descending: true, ..Self::new(sources, on_shadowed)? })
    }
}

impl<F: FnMut(Entry)> Iterator for MergeIter<F> {
    type Item = io::Result<(Bytes, Entry)>;

    fn next(&mut self) -> Option<Self::Item> {
        let heads = self.sources.iter().filter_map(|source| Some(&source.next.as_ref()?.0));
        let next_key = if self.is_descending { heads.max() } else { heads.min() }?.clone();
        let mut newest = None;
        for source in &mut self.sources {
            if source.next.as_ref().is_none_or(|(key, _)| *key != next_key) {
                continue;
            }
            match source.advance() {
                Err(error) => return Some(Err(error)),
                Ok(item) if newest.is_none() => newest = item,
                Ok(item) => item.into_iter().for_each(|(_, entry)| (self.on_shadowed)(entry)),
            }
        }
        newest.map(Ok)
    }
}
