//! Typed objects: counters, sets, maps and other values that merge themselves (rule 24, types; Shapiro et al.,
//! "Conflict-free Replicated Data Types", 2011).
//!
//! A typed object is stored in **rows**, each an ordinary state with [entries](crate::object::Entry). The **head** is
//! the row under the object's key. It has the value, or says that the object is a set or a map. Then each member has a
//! row of its own beside the head, which is stored, hashed and sent alone.
//!
//! ```text
//! document   values and updates as clients see them, and what an update means without concurrency
//! row        the value that the entries of a row have together
//! runs       the ids of a counter's runs, and which of them a delete remembers
//! score      the order of a sorted set
//! change     what the minting replica does to a row
//! tidy       what a collection round does to a row
//! ```

mod change;
mod document;
mod row;
mod runs;
mod score;
mod tidy;

use std::time::Duration;

pub use change::{Change, Edit, Minter, Seen, without_expired};
pub use document::{Document, Kind, Tally, TypeError, Update, score};
pub(crate) use row::base;
pub use row::{Head, member_value};
pub(crate) use runs::deleted as deleted_runs;
pub use score::{Rank, Score, ScoreRange, parse_bound};
pub use tidy::{is_spent, spent_at, tidied, without_deleted};

/// For how long a client may repeat an increment.
pub const REPEATABLE: Duration = Duration::from_mins(10);
/// For how long a row remembers a client's increments and a delete: longer than that, also by clocks that differ.
pub const REMEMBERED: Duration = Duration::from_mins(12);
/// The most entries in a row: clients that count with ids, or members of a nested set or map.
pub const MOST_ENTRIES: usize = 1000;

#[cfg(test)]
mod tests;
