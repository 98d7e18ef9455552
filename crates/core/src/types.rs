//! Typed objects: counters, sets, maps and other values that merge automatically (safety rule 24, types;
//! Shapiro et al., "Conflict-free Replicated Data Types", 2011).
//!
//! A typed object is stored in **rows**, each an ordinary state with [entries](crate::object::Entry). The
//! **head** is the row under the object's key. It either holds the value or marks the object as a set or map.
//! Each member of a set or map has its own row next to the head. A command writes its rows together, but
//! they are hashed and repaired independently.
//!
//! ```text
//! document   values and updates as clients see them, and what an update means without concurrency
//! row        computes a row's value from its entries
//! expiry     which of a head's expiries applies
//! head_rank  when a set or map wins over a concurrent put or another type
//! runs       the ids of a counter's runs, and which of them a delete remembers
//! score      the order of a sorted set
//! change     applies a write to a row, at the minting replica
//! command    applies the writes to several rows of one object, all or none
//! removal    plans a delete that removes only the members that it has read
//! yielding   keeps a restore or an import from replacing a client's write
//! compact    compacts a row in a collection round
//! ```

mod change;
mod command;
mod compact;
mod counter_base;
mod document;
mod expiry;
mod head_rank;
mod removal;
mod row;
mod runs;
mod score;
mod tallies;
mod yielding;

use std::time::Duration;

pub use change::{Change, Deletion, Edit, Minter, Seen, without_expired};
pub use command::{Basis, Command, CommandMinter, Receipt, RowReceipt};
pub use compact::{compact_row, is_past_retention, retention_end, without_deleted};
pub(crate) use counter_base::{CounterExpiry, counter_base};
pub use document::{Document, Kind, Tally, TypeError, Update, parse_score};
pub(crate) use expiry::ExpiryMarks;
pub use head_rank::{has_rival_heads, member_rank, rank_to_confirm, was_confirmed, was_emptied};
pub use removal::{
    Coverage, Removal, RemovalPlan, last_exact_delete, list_members, unlist_changed,
};
pub use row::{Head, member_value};
pub(crate) use runs::{created_at as counter_created_at, deleted as deleted_runs};
pub use score::{
    Aggregate, Positions, Rank, Rescoring, Score, ScoreRange, format_score, parse_bound,
};
pub use tallies::check_tallies;
pub(crate) use tallies::{check_overwrite, continues_unseen_run};
pub use yielding::UNFINISHED;
pub(crate) use yielding::{exclusive_stamp, yielding_stamp};

/// How long a client may retry an increment.
pub const RETRY_WINDOW: Duration = Duration::from_mins(10);
/// How long a row remembers client increments and deletes. Exceeds [`RETRY_WINDOW`] even with clock skew.
pub const DEDUP_RETENTION: Duration = Duration::from_mins(12);
/// The maximum number of entries in a row: a counter's client ids, or the members of a nested set or map.
pub const MAX_ENTRIES: usize = 1000;
/// The most members that a small collection has, and that one command writes. Larger updates are split, so that they
/// don't hold up their shard.
pub const MAX_SMALL_MEMBERS: usize = 256;
/// The size of the names and values above which an update is split.
pub const MAX_COMMAND_BYTES: usize = 1 << 20;

#[cfg(test)]
mod tests;
