//! The database layer shared by all APIs. An API parses a request, makes one call to [`Db`], and encodes the
//! result.
//!
//! Only this crate turns requests into shard operations, distinguishes strong buckets from others, and
//! applies size limits and default expiries. Its futures await only their [`Node`], so the simulator runs the
//! same code as the server.
//!
//! ```text
//! db           the handle: timeouts, limits, and single operations
//! budget       the memory and the work of one request
//! objects      get, put and delete with contexts and siblings, as in the paper
//! values       keys with one value, as Redis clients see them
//! collections  sets, maps and other typed values, in any bucket
//! ranks        a sorted set by score and by position
//! strong       read-modify-write of a strong key, on a draft
//! typed        the rows of a typed object in a bucket that is not strong
//! renewal      sets the expiry of a plain or typed value
//! regions      confirms the rows that a request has only read
//! session      read-your-writes and monotonic reads
//! rescue       restores a removed node's rows
//! yielding     writes that lose to recent ones, for a restore
//! scan         a bucket's keys in token order, page by page
//! keys         a bucket's keys in key order, with a prefix
//! bulk_delete  the keys that a flush or a deletion by prefix spares
//! input        keeps the requests of a client that has given up from undoing its later writes
//! context      contexts as text
//! json         the JSON form of typed values, which strong keys also store
//! ```

mod budget;
mod bulk_delete;
mod collections;
pub mod context;
mod db;
mod error;
pub mod input;
pub mod json;
mod keys;
mod node;
mod objects;
mod ranks;
mod regions;
mod renewal;
mod rescue;
mod scan;
mod session;
mod strong;
mod typed;
mod values;
mod yielding;

pub use budget::{
    MEMBER_BYTES, Meter, RequestBudget, Resources, STEPS_PER_YIELD, UNRESERVED_BYTES,
};
pub use bulk_delete::BulkDelete;
pub use collections::{MemberPage, as_string, has_members};
pub use db::{Db, Expiry};
pub use error::{Error, HAS_SIBLINGS, MAX_REQUEST_BYTES, SizeLimit};
pub use keys::KeyScan;
pub use node::{KeyLock, Node};
pub use objects::{Idempotency, Mutation, MutationOutcome, Preconditions, Put};
pub use regions::ConfirmedReads;
pub use rescue::{DoubtfulPolicy, RescueConflict, RescueOutcome, RescuedRow, RowSource, has_value};
pub use scan::{Scan, Throttle, ThrottledScan};
pub use strong::{Draft, Watch};
pub use typed::{MAX_DOCUMENT_BYTES, Rescorings, UpdateOutcome, outline};
pub use values::Lookup;
pub use yielding::Yield;
